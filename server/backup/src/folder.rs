//! Where periodic backups are kept: a directory, or the objects of a bucket under a prefix.

use std::fmt;
use std::io;
use std::path::PathBuf;

use super::object::{self, Object};
use super::place::{ObjectName, Place, SCHEME};
use super::{Error, at};

/// A directory or a part of a bucket.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Folder {
    /// A path.
    Directory(PathBuf),
    /// The objects whose names begin with `name` and a slash; all of the bucket if it is empty.
    Objects(ObjectName),
}

impl Folder {
    /// Parses `DIRECTORY` or `s3://BUCKET/PREFIX`. Of a store, checks also the settings in the
    /// environment. Sends no request.
    pub fn parse(text: &str) -> Result<Self, Error> {
        if text.is_empty() {
            return Err(Error::Usage("the path is empty".to_owned()));
        }
        let Some(rest) = text.strip_prefix(SCHEME) else {
            return Ok(Self::Directory(text.into()));
        };
        let rest = rest.strip_suffix('/').unwrap_or(rest);
        let (bucket, name) = rest.split_once('/').unwrap_or((rest, ""));
        if bucket.is_empty() {
            let text = format!("{text} is not of the form s3://BUCKET or s3://BUCKET/PREFIX");
            return Err(Error::Usage(text));
        }
        let name = ObjectName { bucket: bucket.into(), name: name.into() };
        object::check(&name)?;
        Ok(Self::Objects(name))
    }

    /// Returns why a store cannot be used, as far as that shows without a request.
    pub fn store_problem(&self) -> Option<String> {
        let Self::Objects(folder) = self else { return None };
        object::check(folder).unwrap_or_else(|error| Some(error.to_string()))
    }

    /// Returns the place of a backup with this name.
    pub fn place(&self, name: &str) -> Place {
        match self {
            Self::Directory(path) => Place::File(path.join(name)),
            Self::Objects(folder) => {
                let slash = if folder.name.is_empty() { "" } else { "/" };
                let name = format!("{}{slash}{name}", folder.name);
                Place::Object(ObjectName { bucket: folder.bucket.clone(), name })
            }
        }
    }

    /// Returns the names of the files or objects directly in the folder: at least of those that
    /// begin with `start`.
    pub(super) async fn list(&self, start: &str) -> Result<Vec<String>, Error> {
        match self {
            Self::Directory(path) => {
                let names = std::fs::read_dir(path).and_then(|entries| {
                    // Other programs' files may have any name.
                    let name = |entry: std::fs::DirEntry| entry.file_name().into_string().ok();
                    entries.filter_map(|entry| entry.map(name).transpose()).collect()
                });
                names.map_err(at(path))
            }
            Self::Objects(folder) => object::list(folder, start).await,
        }
    }

    /// Removes a file or an object; it may be gone already.
    pub(super) async fn remove(&self, name: &str) -> Result<(), Error> {
        match self.place(name) {
            Place::File(path) => match std::fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(at(&path)(error)),
                _ => Ok(()),
            },
            Place::Object(name) => Object::open(&name)?.remove().await,
        }
    }
}

impl fmt::Display for Folder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => path.display().fmt(f),
            Self::Objects(folder) => folder.fmt(f),
        }
    }
}

//! A backup as an object of an S3-compatible store.
//!
//! The backup is uploaded in parts under a temporary name, read back and checked, and then copied
//! by the store itself to its final name, on condition that no object has that name. A store that
//! ignores the condition is detected beforehand, and nothing is published there.
//!
//! So concurrent writers cannot overwrite each other: the loser fails. The temporary object, `NAME.RANDOM.new`,
//! is deleted whether or not the copy succeeds. If that fails, the object is named on standard error. The
//! credentials must allow listing the bucket, because stores otherwise report a missing object as "access
//! denied".

use std::fmt::Display;
use std::time::Duration;

use futures_util::TryStreamExt;
use leasehold_core::backup::{Contents, Inspector};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{Error as StoreError, MultipartId, ObjectStoreExt};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::place::{ObjectName, Place};
use super::store::{Store, Unusable};
use super::{Draft, Error, unsound};

/// Size of an uploaded part, which is buffered in memory. Stores accept 10 000 parts of at least 5
/// MiB.
const PART_LEN: usize = 8 * 1024 * 1024;
/// Number of received chunks that may wait for the inspector.
const PIECES_AHEAD: usize = 4;
/// Largest object that stores copy in a single request.
const COPY_MAX: u64 = 5 * 1024 * 1024 * 1024;
/// Maximum number of attempts at a copy, and the pause between them.
const COPY_ATTEMPTS: u32 = 3;
const COPY_PAUSE: Duration = Duration::from_secs(1);

/// Checks the name of a folder and the settings in the environment. Sends no request. Returns what
/// keeps the store from being used, if that is no reason to refuse a node's configuration.
pub(super) fn check(folder: &ObjectName) -> Result<Option<String>, Error> {
    Path::parse(&folder.name).map_err(|error| wrong(folder, &error))?;
    match Store::open(&folder.bucket) {
        Ok(_) => Ok(None),
        Err(Unusable::Requests(why)) => Ok(Some(format!("{folder}: {why}"))),
        Err(Unusable::Settings(error)) => Err(wrong(folder, &error)),
    }
}

fn wrong(name: &ObjectName, error: &dyn Display) -> Error {
    Error::Usage(format!("{name}: {error}"))
}

/// Returns the last parts of the names of the objects directly in `folder`: at least of those that
/// begin with `start`.
pub(super) async fn list(folder: &ObjectName, start: &str) -> Result<Vec<String>, Error> {
    let object = Object::open(folder)?;
    // S3's directory buckets can list only whole folders, so that comes first.
    let names = match object.list("").await {
        // `object_store` fails a listing for any name that is no clean path, such as `a//b`.
        Err(StoreError::InvalidPath { .. }) => object.list(start).await,
        whole => whole,
    };
    names.map_err(object.at())
}

/// An object of a store.
pub(super) struct Object {
    store: Store,
    path: Path,
    name: ObjectName,
}

impl Object {
    /// Checks the name and the settings in the environment. Sends no request.
    pub(super) fn open(name: &ObjectName) -> Result<Self, Error> {
        let path = Path::parse(&name.name).map_err(|error| wrong(name, &error))?;
        let store = Store::open(&name.bucket).map_err(|error| wrong(name, &error))?;
        Ok(Self { store, path, name: name.clone() })
    }

    /// Takes this name for a folder, and returns the names directly in it that begin with `start`.
    async fn list(&self, start: &str) -> Result<Vec<String>, StoreError> {
        let slash = if self.path.as_ref().is_empty() { "" } else { "/" };
        let prefix = format!("{}{slash}{start}", self.path);
        let prefix = Some(prefix.as_str()).filter(|prefix| !prefix.is_empty());
        let (mut names, mut page_token) = (Vec::new(), None);
        loop {
            let delimiter = Some("/".into());
            let options = PaginatedListOptions { delimiter, page_token, ..Default::default() };
            let page = self.store.prompt.list_paginated(prefix, options).await?;
            let found = page.result.objects.iter().filter_map(|it| it.location.filename());
            names.extend(found.map(str::to_owned));
            page_token = page.page_token.filter(|token| !token.is_empty());
            if page_token.is_none() {
                return Ok(names);
            }
        }
    }

    /// Removes the object, if it exists.
    pub(super) async fn remove(&self) -> Result<(), Error> {
        match self.store.prompt.delete(&self.path).await {
            Err(StoreError::NotFound { .. }) => Ok(()),
            other => other.map_err(self.at()),
        }
    }

    /// Checks every byte of the object.
    pub(super) async fn verify(&self) -> Result<Contents, Error> {
        self.inspect(&self.path).await
    }

    /// Runs the inspector on its own thread, since `leasehold pipe` moves its tasks between threads.
    async fn inspect(&self, path: &Path) -> Result<Contents, Error> {
        let answer = self.store.prompt.get(path).await.map_err(self.at())?;
        let (tell, mut told) = mpsc::channel::<Vec<u8>>(PIECES_AHEAD);
        let name = self.name.clone();
        let inspected = spawn_blocking(move || {
            let mut inspector = Inspector::new();
            while let Some(bytes) = told.blocking_recv() {
                inspector.feed(&bytes).map_err(unsound(&name))?;
            }
            inspector.finish().map_err(unsound(&name))
        });
        let mut stream = answer.into_stream();
        while let Some(bytes) = stream.try_next().await.map_err(self.at())? {
            // The inspector stops receiving when it has found an error.
            if tell.send(bytes.into()).await.is_err() {
                break;
            }
        }
        drop(tell);
        inspected.await.map_err(|error| self.failed(&error))?
    }

    /// Writes the whole object to a draft, without checking it.
    pub(super) async fn copy_to(&self, draft: &mut impl Draft) -> Result<(), Error> {
        let answer = self.store.prompt.get(&self.path).await.map_err(self.at())?;
        let mut stream = answer.into_stream();
        while let Some(bytes) = stream.try_next().await.map_err(self.at())? {
            draft.put(&bytes).await?;
        }
        Ok(())
    }

    /// Copies an object unless `to` exists. S3 sends the status 200 before it copies, and reports a
    /// failure in the body, for which `object_store` repeats nothing and has no kind of error.
    async fn copy(&self, from: &Path, to: &Path) -> Result<(), StoreError> {
        for _ in 1..COPY_ATTEMPTS {
            match self.store.patient.copy_if_not_exists(from, to).await {
                Err(StoreError::Generic { .. }) => sleep(COPY_PAUSE).await,
                settled => return settled,
            }
        }
        self.store.patient.copy_if_not_exists(from, to).await
    }

    /// Returns the error for a failure of `copy`.
    fn not_copied(&self, error: StoreError) -> Error {
        let was_repeated = matches!(error, StoreError::Generic { .. });
        let error = self.at()(error);
        if !was_repeated {
            return error;
        }
        Error::Failed(format!("{error}; the store did not copy it in {COPY_ATTEMPTS} attempts"))
    }

    /// Checks that the store refuses to copy to an existing name; the draft itself serves as the
    /// target.
    async fn check_condition(&self, draft: &Path) -> Result<(), Error> {
        match self.copy(draft, draft).await {
            Err(StoreError::AlreadyExists { .. }) => Ok(()),
            Err(error) => Err(self.not_copied(error)),
            Ok(()) => Err(self.failed(
                &"the store would overwrite what has this name (it ignores If-None-Match)",
            )),
        }
    }

    /// Adds the object's name and the first cause to an error.
    fn at(&self) -> impl Fn(StoreError) -> Error {
        |error| {
            // The text alone does not tell a timeout from a refused connection or a bad certificate.
            let first: &dyn std::error::Error = &error;
            let cause = std::iter::successors(Some(first), |it| it.source()).last();
            let cause = cause.map(ToString::to_string).unwrap_or_default();
            match error.to_string() {
                text if text.contains(&cause) => self.failed(&text),
                text => self.failed(&format!("{text}: {cause}")),
            }
        }
    }

    fn failed(&self, error: &dyn Display) -> Error {
        Error::Failed(format!("{}: {error}", self.name))
    }
}

/// An object that is being written. Its temporary object is removed at the end in any case.
pub(super) struct ObjectDraft {
    object: Object,
    draft: Path,
    upload: Option<MultipartId>,
    sent: Vec<PartId>,
    part: Vec<u8>,
    len: u64,
    complete: bool,
}

impl ObjectDraft {
    pub(super) async fn new(object: Object) -> Result<Self, Error> {
        match object.store.prompt.head(&object.path).await {
            Err(StoreError::NotFound { .. }) => {}
            Ok(_) => return Err(Error::Usage(format!("{} exists already", object.name))),
            Err(error) => return Err(object.at()(error)),
        }
        let random = getrandom::u64().map_err(|error| object.failed(&error))?;
        let draft = Path::parse(format!("{}.{random:016x}.new", object.name.name));
        let draft = draft.map_err(|error| wrong(&object.name, &error))?;
        let (sent, part) = (Vec::new(), Vec::new());
        Ok(Self { object, draft, upload: None, sent, part, len: 0, complete: false })
    }

    async fn send_part(&mut self) -> Result<(), Error> {
        let part = std::mem::take(&mut self.part);
        self.len += part.len() as u64;
        let upload = self.upload.as_ref().expect("a draft is begun before it is written");
        let store = &self.object.store.patient;
        let sent = store.put_part(&self.draft, upload, self.sent.len(), part.into()).await;
        self.sent.push(sent.map_err(self.object.at())?);
        Ok(())
    }
}

impl Draft for ObjectDraft {
    async fn begin(&mut self) -> Result<(), Error> {
        self.discard().await?;
        (self.sent, self.part, self.len, self.complete) = (Vec::new(), Vec::new(), 0, false);
        let upload = self.object.store.prompt.create_multipart(&self.draft).await;
        self.upload = Some(upload.map_err(self.object.at())?);
        Ok(())
    }

    async fn put(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        while !bytes.is_empty() {
            let (now, later) = bytes.split_at(bytes.len().min(PART_LEN - self.part.len()));
            self.part.extend_from_slice(now);
            if self.part.len() == PART_LEN {
                self.send_part().await?;
            }
            bytes = later;
        }
        Ok(())
    }

    async fn end(&mut self) -> Result<(), Error> {
        if !self.part.is_empty() {
            self.send_part().await?;
        }
        let upload = self.upload.as_ref().expect("a draft is begun before it is written");
        let (store, parts) = (&self.object.store.patient, std::mem::take(&mut self.sent));
        store.complete_multipart(&self.draft, upload, parts).await.map_err(self.object.at())?;
        self.complete = true;
        Ok(())
    }

    async fn check(&mut self, _: &Place) -> Result<Contents, Error> {
        self.object.inspect(&self.draft).await
    }

    async fn publish(&mut self) -> Result<(), Error> {
        if self.len > COPY_MAX {
            let text = format!("{} bytes are more than a store copies at once", self.len);
            return Err(self.object.failed(&text));
        }
        self.object.check_condition(&self.draft).await?;
        let (from, to) = (&self.draft, &self.object.path);
        self.object.copy(from, to).await.map_err(|error| self.object.not_copied(error))
    }

    async fn discard(&mut self) -> Result<(), Error> {
        let Some(upload) = self.upload.take() else { return Ok(()) };
        let store = &self.object.store.prompt;
        let aborted =
            if self.complete { Ok(()) } else { store.abort_multipart(&self.draft, &upload).await };
        let deleted = match store.delete(&self.draft).await {
            Err(StoreError::NotFound { .. }) => Ok(()),
            other => other,
        };
        let left = |error| Error::Failed(format!("{} may be left: {error}", self.draft));
        aborted.and(deleted).map_err(left)
    }
}

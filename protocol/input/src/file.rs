//! Finds a file, and reads it within a limit.

use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

/// Longest file that is read, in bytes.
pub const LEN_MAX: u64 = 4 << 20;

/// Reads a whole file, which may also be a pipe or a device.
pub fn read(path: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    File::open(expand(path))
        .and_then(|file| file.take(LEN_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| error.to_string())?;
    if bytes.len() as u64 > LEN_MAX {
        let mib = LEN_MAX >> 20;
        return Err(format!("the file is larger than the limit of {mib} MiB ({LEN_MAX} bytes)"));
    }
    Ok(bytes)
}

/// Reads a file with credentials. A node reads them again after it has checked them, and so does the
/// process that renews the lock of `leasehold lock`.
pub(crate) fn read_credentials(path: &Path) -> Result<Vec<u8>, String> {
    let bytes = read(path)?;
    if bytes.is_empty() && expand(path).metadata().is_ok_and(|it| it.file_type().is_fifo()) {
        return Err("the pipe is empty; it may be read more than once, so give a file".to_owned());
    }
    Ok(bytes)
}

/// Replaces a leading `~`, `$HOME` or `${HOME}` by the home directory. No shell does that in a
/// configuration file, or in `--flag=~/file`.
///
/// Earlier releases took these names literally, and made directories of them. So where such a
/// directory exists, the path stays as it is, unless only the expanded one leads anywhere.
pub fn expand(path: &Path) -> PathBuf {
    let split = |name| Some((Path::new(name), path.strip_prefix(name).ok()?));
    let Some((first, rest)) = ["~", "$HOME", "${HOME}"].into_iter().find_map(split) else {
        return path.to_owned();
    };
    let Some(home) = std::env::home_dir().filter(|home| home.is_absolute()) else {
        return path.to_owned();
    };
    let expanded = home.join(rest);
    let exists = |path: &Path| path.symlink_metadata().is_ok();
    if exists(path) || exists(first) && !exists(&expanded) { path.to_owned() } else { expanded }
}

/// Whether a path looks as if somebody expected a shell to expand or to trim it.
pub fn looks_unexpanded(path: &Path) -> bool {
    let text = path.to_string_lossy();
    text.starts_with('~') || text.contains('$') || text.trim() != text
}

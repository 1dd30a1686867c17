//! Host names whose look-ups a test controls. Programs get a `getaddrinfo` (`names.c`) that reads
//! its answers from files and never asks a name server. A name without an answer does not exist.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

const LIBRARY: &str = "names.so";

/// See the module.
#[derive(Debug)]
pub struct Names(TempDir);

impl Names {
    /// Compiles the library.
    pub fn new() -> io::Result<Self> {
        // Beside the programs, because the usual temporary directory may be mounted `noexec`.
        let program = std::env::current_exe()?;
        let dir = tempfile::tempdir_in(program.parent().expect("it is a file"))?;
        fs::write(dir.path().join("names.c"), include_str!("names.c"))?;
        let mut gcc = Command::new("gcc");
        gcc.current_dir(&dir).args(["-shared", "-fPIC", "-o", LIBRARY, "names.c", "-ldl"]);
        let status = gcc.status()?;
        status.success().then_some(Self(dir)).ok_or_else(|| io::Error::other("gcc failed"))
    }

    /// Makes a program use these names.
    pub fn apply<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        command.env("LD_PRELOAD", self.dir().join(LIBRARY)).env("TEST_NAMES_DIR", self.dir())
    }

    /// From now on the name has these addresses.
    pub fn set(&self, name: &str, ips: &[&str]) {
        self.set_slow(name, Duration::ZERO, ips);
    }

    /// The same, and each look-up takes so long.
    pub fn set_slow(&self, name: &str, delay: Duration, ips: &[&str]) {
        self.write(name, &format!("{} {}", delay.as_millis(), ips.join(" ")));
    }

    /// From now on look-ups of the name fail, as they do without any name server.
    pub fn fail(&self, name: &str) {
        self.set(name, &[]);
    }

    /// From now on look-ups of the name do not end until it gets another answer.
    pub fn hang(&self, name: &str) {
        self.write(name, "hang");
    }

    /// Returns the process id for each look-up of the name, once it has read its answer.
    pub fn askers(&self, name: &str) -> Vec<u32> {
        let log = fs::read_to_string(self.file(name, "askers")).unwrap_or_default();
        log.lines().filter_map(|pid| pid.parse().ok()).collect()
    }

    fn write(&self, name: &str, answer: &str) {
        // Made here, so that no look-up waits for a slow disk.
        let askers = fs::File::options().create(true).append(true).open(self.file(name, "askers"));
        askers.expect("the directory is writable");
        let new = self.file(name, "new");
        fs::write(&new, answer).expect("the directory is writable");
        fs::rename(new, self.file(name, "answer")).expect("the directory is writable");
    }

    fn file(&self, name: &str, ending: &str) -> PathBuf {
        self.dir().join(format!("{name}.{ending}"))
    }

    /// Returns the directory of the answers, which programs find in `TEST_NAMES_DIR`.
    pub fn dir(&self) -> &Path {
        self.0.path()
    }
}

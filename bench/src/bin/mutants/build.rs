//! Builds the workspace's tests with planted faults, each build when it is first needed.
//!
//! `RUSTC_WORKSPACE_WRAPPER` names a program through which cargo compiles the workspace's own
//! crates, and only those. The program's path is part of a build's fingerprint, so one small
//! wrapper script per `planted` value keeps the builds apart without building any dependency twice.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::Deserialize;

use crate::programs::Program;

/// Value of `planted` for a build that contains all faults, none of them active.
pub(crate) const ALL: &str = "all";
/// Value of `planted` for a build without any fault.
pub(crate) const NONE: &str = "none";

/// The programs of one build.
pub(crate) struct Build {
    root: PathBuf,
    target: PathBuf,
    planted: &'static str,
    wrapper: OsString,
    /// Each test program and its package's directory, by package and target.
    programs: BTreeMap<(String, String), (PathBuf, PathBuf)>,
    /// Files that the workspace's own crates produced in the target directory.
    files: Vec<PathBuf>,
    has_bins: bool,
}

/// Cargo's JSON message about one build artifact.
#[derive(Deserialize)]
struct Message {
    reason: String,
    #[serde(default)]
    manifest_path: PathBuf,
    target: Option<Target>,
    profile: Option<Profile>,
    #[serde(default)]
    filenames: Vec<PathBuf>,
    executable: Option<PathBuf>,
}

#[derive(Deserialize)]
struct Target {
    name: String,
    kind: Vec<String>,
}

#[derive(Deserialize)]
struct Profile {
    test: bool,
}

impl Build {
    /// Prepares a build without compiling anything.
    pub(crate) fn new(root: &Path, target: &Path, planted: &'static str) -> io::Result<Self> {
        Ok(Self {
            root: root.to_owned(),
            target: target.to_owned(),
            planted,
            wrapper: wrapper(target, planted)?,
            programs: BTreeMap::new(),
            files: Vec::new(),
            has_bins: false,
        })
    }

    /// Returns a test program, built if necessary, and the directory in which cargo would run it.
    pub(crate) fn program(&mut self, program: &Program) -> io::Result<(PathBuf, PathBuf)> {
        let name = (program.package.to_owned(), program.target.to_owned());
        if !self.programs.contains_key(&name) {
            if program.needs_bins() && !self.has_bins {
                self.cargo(&["build", "--workspace", "--bins"])?;
                self.has_bins = true;
            }
            match program.target {
                "lib" => self.cargo(&["test", "--no-run", "--workspace", "--lib"])?,
                test => self.cargo(&["test", "--no-run", "--workspace", "--test", test])?,
            }
        }
        let built = self.programs.get(&name).cloned();
        built.ok_or_else(|| io::Error::other(format!("{program} was not built")))
    }

    /// Returns the directory of the binaries that the tests start.
    pub(crate) fn bin_dir(&self) -> PathBuf {
        self.target.join("debug")
    }

    fn cargo(&mut self, arguments: &[&str]) -> io::Result<()> {
        let output = Command::new(std::env::var_os("CARGO").unwrap_or("cargo".into()))
            .args(arguments)
            .args(["--quiet", "--message-format=json-render-diagnostics"])
            .current_dir(&self.root)
            .env("RUSTC_WORKSPACE_WRAPPER", &self.wrapper)
            .env("CARGO_TARGET_DIR", &self.target)
            // Debug information would not be used.
            .env("CARGO_PROFILE_DEV_DEBUG", "0")
            // Only the build without planted branches is repeated: once for each patch.
            .env("CARGO_INCREMENTAL", if self.planted == NONE { "1" } else { "0" })
            .stderr(Stdio::inherit())
            .output()?;
        if !output.status.success() {
            let text = format!("cargo {} with {} planted", arguments.join(" "), self.planted);
            return Err(io::Error::other(format!("{text} failed")));
        }
        for line in output.stdout.split(|byte| *byte == b'\n') {
            if let Ok(message) = serde_json::from_slice(line) {
                self.add(message);
            }
        }
        Ok(())
    }

    fn add(&mut self, message: Message) {
        let ours = message.manifest_path.starts_with(&self.root);
        let (true, Some(target), "compiler-artifact") = (ours, message.target, &*message.reason)
        else {
            return;
        };
        self.files.extend(message.filenames);
        let is_test = message.profile.is_some_and(|profile| profile.test);
        let (true, Some(executable)) = (is_test, message.executable) else { return };
        let dir = message.manifest_path.parent().unwrap_or(&self.root).to_owned();
        let package = std::fs::read_to_string(&message.manifest_path).unwrap_or_default();
        let package = package.lines().find_map(|line| line.strip_prefix("name = "));
        let package = package.unwrap_or_default().trim_matches('"').to_owned();
        let is_lib = target.kind.iter().any(|kind| kind.ends_with("lib"));
        let name = if is_lib { "lib".to_owned() } else { target.name };
        self.programs.insert((package, name), (executable, dir));
    }

    /// Deletes the build's files to free disk space.
    pub(crate) fn remove(&self) {
        for file in &self.files {
            // A file that is already missing needs no removal.
            let _ = std::fs::remove_file(file);
        }
    }
}

/// Writes the wrapper script that compiles with `planted` and returns its path.
fn wrapper(target: &Path, planted: &str) -> io::Result<OsString> {
    let dir = target.join("wrappers");
    std::fs::create_dir_all(&dir)?;
    let path = dir.join(planted);
    let flags = match planted {
        NONE => String::new(),
        name => format!(" --cfg planted --cfg 'planted=\"{name}\"'"),
    };
    let script = format!("#!/bin/sh\nexec \"$@\"{flags}\n");
    // Cargo checks the script's modification time, so an unchanged script must not be rewritten.
    if std::fs::read_to_string(&path).ok().as_ref() != Some(&script) {
        std::fs::write(&path, script)?;
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755))?;
    }
    Ok(path.into())
}

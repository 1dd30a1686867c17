//! Child processes: finding their binaries, starting them and reliably ending them.
//!
//! Invariants: a child is ended only through its recorded process group, and it dies with the
//! thread that started it, so that no process is left behind even if this one is killed.

use std::ffi::OsStr;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::sync::Once;
use std::time::Duration;

use rustix::process::{
    Pid, Resource, Rlimit, Signal, getrlimit, kill_process_group, set_parent_process_death_signal,
    setrlimit, test_kill_process_group,
};

use crate::clock::Deadline;
use crate::documents::root;
pub use crate::slots::{alone, beside_others};

/// Environment variable that names the directory of the binaries under test. Without it, the
/// running executable's target directory is used.
pub const BIN_DIR_VAR: &str = "LEASEHOLD_BIN_DIR";

/// The variable, with its value, that lets a cluster on empty disks grant without an operator.
pub const DISPOSABLE: (&str, &str) = ("LEASEHOLD_DISPOSABLE", "1");

/// How often the state of another process is checked.
pub const POLL: Duration = Duration::from_millis(10);

/// Raises this process's limit of open files as far as allowed, and makes room for those of many clients.
pub fn raise_open_files() -> io::Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    leasehold_dial::reserve_descriptors(16 * 1024);
    Ok(())
}

/// Returns how many descriptors a process can have before the kernel must grow its table.
pub fn descriptor_slots(pid: u32) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("the process runs");
    let slots = status.lines().find_map(|line| line.strip_prefix("FDSize:"));
    slots.and_then(|slots| slots.trim().parse().ok()).expect("Linux reports the size")
}

/// Returns the path of a binary under test. A missing one is an error that says how to build it: a
/// test must never pass because there was nothing to test.
pub fn binary(name: &str) -> io::Result<PathBuf> {
    match std::env::var_os(BIN_DIR_VAR) {
        Some(dir) => built(Path::new(&dir), name),
        None => built(&target_dir()?, name),
    }
}

/// Returns the path of a program that was built with the running one, whatever is under test.
pub fn tool(name: &str) -> io::Result<PathBuf> {
    static BUILD: Once = Once::new();
    BUILD.call_once(finish_build);
    built(&target_dir()?, name)
}

/// Builds what plain `cargo test` leaves out: the C library and the tools. `make` has built them.
fn finish_build() {
    let is_set = |name| std::env::var_os(name).is_some();
    if is_set("CARGO") && !is_set("MAKELEVEL") && cfg!(debug_assertions) {
        let mut make = Command::new("make");
        // Build scripts that read the variables of the test's package would run again.
        let of_package = |name: &String| {
            ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"].iter().any(|start| name.starts_with(start))
        };
        for name in
            std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()).filter(of_package)
        {
            make.env_remove(name);
        }
        let output = make.arg("-C").arg(root()).arg("build").output().expect("make is installed");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}

fn built(dir: &Path, name: &str) -> io::Result<PathBuf> {
    let path = dir.join(name);
    if path.is_file() {
        return Ok(path);
    }
    let text = format!(
        "{} is missing: build it first (`cargo build --workspace --bins`, or `make build`), \
         or name its directory in {BIN_DIR_VAR}",
        path.display()
    );
    Err(io::Error::new(io::ErrorKind::NotFound, text))
}

/// Returns `target/PROFILE` of the running executable, which may be a test or an example.
fn target_dir() -> io::Result<PathBuf> {
    let exe = std::env::current_exe()?;
    let dir = exe.parent().unwrap_or(&exe);
    let depth = match dir.file_name().and_then(OsStr::to_str) {
        // Tests run in `build/PACKAGE/HASH/out`.
        Some("out") => 4,
        Some("examples") => 1,
        _ => 0,
    };
    Ok(dir.ancestors().nth(depth).unwrap_or(dir).to_owned())
}

/// A child process with its own process group. Dropping it kills the group.
#[derive(Debug)]
pub struct Process {
    child: Child,
    group: Pid,
    status: Option<ExitStatus>,
}

impl Process {
    /// Starts a command. The child receives SIGKILL when the calling thread ends, so keep the
    /// `Process` in the thread that started it.
    pub fn spawn(mut command: Command) -> io::Result<Self> {
        command.process_group(0);
        // SAFETY: between fork and exec only async-signal-safe calls are allowed; this closure
        // makes two system calls and allocates nothing.
        #[expect(unsafe_code, reason = "pre_exec is the only way to set the child's signals")]
        unsafe {
            command.pre_exec(|| {
                // A shell starts its background jobs with SIGINT ignored, and children inherit that.
                libc::signal(libc::SIGINT, libc::SIG_DFL);
                Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
            });
        }
        let child = command.spawn()?;
        let group = Pid::from_child(&child);
        Ok(Self { child, group, status: None })
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the child, for access to its standard streams.
    pub fn child(&mut self) -> &mut Child {
        &mut self.child
    }

    /// Sends a signal to the whole group. Does nothing if the child has ended, because its id may
    /// have been reused.
    pub fn signal(&mut self, signal: Signal) -> io::Result<()> {
        if self.try_wait()?.is_none() {
            kill_process_group(self.group, signal)?;
        }
        Ok(())
    }

    /// Returns the exit status, if the child has ended.
    pub fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        if self.status.is_none() {
            self.status = self.child.try_wait()?;
        }
        Ok(self.status)
    }

    /// Waits until the child has ended.
    pub fn wait(&mut self, limit: Duration) -> io::Result<ExitStatus> {
        let deadline = Deadline::after(limit);
        loop {
            if let Some(status) = self.try_wait()? {
                return Ok(status);
            }
            if deadline.passed() {
                let text = format!("process {} did not end within {limit:?}", self.pid());
                return Err(io::Error::new(io::ErrorKind::TimedOut, text));
            }
            std::thread::sleep(POLL);
        }
    }

    /// Sends SIGKILL to the whole group and waits until the child has ended.
    pub fn kill(&mut self) -> io::Result<ExitStatus> {
        // The group outlives its leader if a grandchild is still running. As long as the leader has
        // not been waited for, the group's id cannot be reused.
        if self.status.is_none() && test_kill_process_group(self.group).is_ok() {
            kill_process_group(self.group, Signal::KILL)?;
        }
        self.wait(Duration::from_secs(10))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Err(error) = self.kill() {
            eprintln!("process {} could not be ended: {error}", self.child.id());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    #[test]
    fn a_dropped_process_is_gone() {
        let mut command = Command::new("sleep");
        command.arg("1000");
        let process = Process::spawn(command).expect("sleep exists");
        let group = process.group;
        drop(process);
        assert!(test_kill_process_group(group).is_err());
    }

    #[test]
    fn a_stopped_process_can_be_killed() {
        let mut command = Command::new("sleep");
        command.arg("1000");
        let mut process = Process::spawn(command).expect("sleep exists");
        process.signal(Signal::STOP).expect("stopped");
        assert_eq!(process.kill().expect("killed").signal(), Some(9));
    }

    #[test]
    fn a_missing_binary_is_an_error_that_says_what_to_do() {
        let error = binary("no-such-binary").expect_err("there is none");
        assert!(error.to_string().contains("build it first"), "{error}");
    }
}

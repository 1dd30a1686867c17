//! Keeps a running process in a control group for a while.
//!
//! Invariant: the limit is lifted even if this process is killed. A process that waits for a
//! throttled disk cannot be killed, so a shell waits for the end of a pipe and then cleans up.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};

use super::Group;

/// Lifts the limit first, because moving a process does not release the writes that already wait.
/// A process that is exiting cannot be moved, so the removal may need several attempts.
const CLEAN_UP: &str = r#"
read -r _
echo "$UNLIMITED" >"$GROUP/$LIMIT"
for _ in $(seq 100); do
    for pid in $(cat "$GROUP/cgroup.procs"); do echo "$pid" >"$ORIGIN/cgroup.procs"; done
    rmdir "$GROUP" && exit
    sleep 0.1
done"#;

/// Dropping it lifts the limit, moves the process back and removes the group.
#[derive(Debug)]
#[must_use]
pub struct Confinement {
    shell: Child,
    _group: Group,
}

impl Group {
    /// Moves a child of this process into the group until the result is dropped.
    pub fn confine(self, pid: u32) -> io::Result<Confinement> {
        let mut shell = Command::new("sh");
        shell.args(["-c", CLEAN_UP]).env("GROUP", &self.path).env("ORIGIN", &self.origin);
        shell.env("LIMIT", self.limit_file).env("UNLIMITED", &self.unlimited);
        // In its own process group, Ctrl-C does not reach it.
        shell.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let shell = shell.spawn()?;
        let added = self.add(pid);
        let confinement = Confinement { shell, _group: self };
        added.map(|()| confinement)
    }
}

impl Drop for Confinement {
    fn drop(&mut self) {
        // This closes the pipe first.
        let _ = self.shell.wait();
    }
}

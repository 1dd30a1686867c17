//! Control groups: limits that real processes run under. Needs root, and the controller in the
//! kernel.
//!
//! Invariant: a group is removed when it is dropped. Its processes must have ended by then.

mod confinement;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

pub use confinement::Confinement;

const ROOT: &str = "/sys/fs/cgroup";

/// A limit, as one version of the control groups expresses it.
#[derive(Debug)]
pub(crate) struct Setting<'a> {
    pub(crate) controller: &'a str,
    pub(crate) file: &'static str,
    pub(crate) value: String,
    /// The value that lifts the limit.
    pub(crate) unlimited: String,
}

/// One control group.
#[derive(Debug)]
pub struct Group {
    path: PathBuf,
    /// The group of this process, in which its children start.
    origin: PathBuf,
    limit_file: &'static str,
    unlimited: String,
}

impl Group {
    /// Creates a group whose processes may use so much memory together. What they read and write
    /// through the page cache counts, but is given up when there is no room.
    pub fn with_memory(bytes: u64) -> io::Result<Self> {
        let setting = |file, unlimited: &str| Setting {
            controller: "memory",
            file,
            value: bytes.to_string(),
            unlimited: unlimited.to_owned(),
        };
        Self::new(&setting("memory.limit_in_bytes", "-1"), &setting("memory.max", "max"))
    }

    /// Creates a group whose processes may use this share of one processor together, in periods of
    /// 100 ms, as with a container's CPU limit.
    pub fn with_cpu(percent: u32) -> io::Result<Self> {
        let setting = |file, unlimited: &str| Setting {
            controller: "cpu",
            file,
            value: format!("{percent}000"),
            unlimited: unlimited.to_owned(),
        };
        Self::new(&setting("cpu.cfs_quota_us", "-1"), &setting("cpu.max", "max"))
    }

    /// Returns in how many periods the group has used up its share of the processor.
    pub fn throttled_periods(&self) -> io::Result<u64> {
        let stat = fs::read_to_string(self.path.join("cpu.stat"))?;
        let count = stat.lines().find_map(|line| line.strip_prefix("nr_throttled ")?.parse().ok());
        count.ok_or_else(|| io::Error::other("cpu.stat has no nr_throttled"))
    }

    /// Creates a group with a limit: `old` for the first version of control groups, `new` for the
    /// second.
    pub(crate) fn new(old: &Setting<'_>, new: &Setting<'_>) -> io::Result<Self> {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let name = format!("leasehold-test-{}-{number}", std::process::id());
        let hierarchy = Path::new(ROOT).join(old.controller);
        let (parent, origin, setting) = if hierarchy.exists() {
            let own = own_group(&hierarchy, old.controller)?;
            (own.clone(), own, old)
        } else {
            let enabled = format!("+{}", new.controller);
            fs::write(Path::new(ROOT).join("cgroup.subtree_control"), enabled)?;
            (ROOT.into(), own_group(Path::new(ROOT), "")?, new)
        };
        let path = parent.join(name);
        fs::create_dir(&path)?;
        let group =
            Self { path, origin, limit_file: setting.file, unlimited: setting.unlimited.clone() };
        fs::write(group.path.join(setting.file), &setting.value)?;
        Ok(group)
    }

    /// Moves a running process into the group.
    pub fn add(&self, pid: u32) -> io::Result<()> {
        fs::write(self.path.join("cgroup.procs"), pid.to_string())
    }

    /// Returns a command that starts the same program in the group.
    #[must_use]
    pub fn start(&self, command: &Command) -> Command {
        let mut inside = Command::new("sh");
        inside.arg("-c").arg("echo $$ >\"$0\" && exec \"$@\"").arg(self.path.join("cgroup.procs"));
        inside.arg(command.get_program()).args(command.get_args());
        inside.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
        inside
    }
}

/// Returns the group of this process in a hierarchy; that of the second version has the controller "".
/// What limits this process also limits those in the groups below.
fn own_group(hierarchy: &Path, controller: &str) -> io::Result<PathBuf> {
    let groups = fs::read_to_string("/proc/self/cgroup")?;
    let own = groups.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let is_it = controllers.split(',').any(|other| other == controller);
        is_it.then(|| hierarchy.join(path.trim_start_matches('/')))
    });
    // In a container the path may be one of the machine, and only the top directory be there.
    Ok(own.filter(|own| own.exists()).unwrap_or_else(|| hierarchy.to_owned()))
}

impl Drop for Group {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.path)
            && error.kind() != io::ErrorKind::NotFound
        {
            eprintln!("{} remains: {error}", self.path.display());
        }
    }
}

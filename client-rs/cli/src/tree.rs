//! The descendants of this process, whatever groups and sessions they make.
//!
//! This process becomes a *subreaper*: the kernel makes it the parent of each descendant whose own
//! parent ends. So nothing leaves the tree, and the tree is empty when this process has no child.
//! That needs no privileges. The module finds, signals and reaps; its users decide whom, and when.
//!
//! It must never signal a process outside the tree, although process ids are reused. The id of a
//! child is safe until it is reaped. Any other process is recognised by its start time, and
//! signalled through a descriptor that stays with it.
//!
//! A look at the tree is not atomic, and `/proc` may hide processes or be missing. But children of
//! this process are always found, and killing them makes children of the next generation. So
//! whoever repeats [`Tree::kill`] until it finds nothing has ended all that it may signal.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CStr;
use std::fs;
use std::io;
use std::path::Path;

use rustix::io::Errno;
use rustix::process::{
    Pid, PidfdFlags, Signal, WaitId, WaitIdOptions, WaitOptions, WaitStatus, getpid, kill_process,
    kill_process_group, pidfd_open, pidfd_send_signal, set_child_subreaper, test_kill_process,
    wait, waitid,
};

/// The highest process id that Linux can be configured to use.
const PID_MAX: i32 = 1 << 22;
/// The highest that it uses by default.
const PID_MAX_DEFAULT: i32 = 1 << 15;
/// A process starts its first children within this many ids after its own.
const PIDS_NEARBY: i32 = 1024;

/// A process group and its session. An id is 0 if it belongs to an outer PID namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Group {
    pub(super) id: i32,
    session: i32,
}

impl Group {
    /// Returns `None` if there is no such process.
    pub(super) fn of(process: Pid) -> Option<Self> {
        let pid = process.as_raw_pid();
        // SAFETY: both take and return plain numbers. Those of rustix cannot return 0.
        let (id, session) = unsafe { (libc::getpgid(pid), libc::getsid(pid)) };
        (id >= 0 && session >= 0).then_some(Self { id, session })
    }
}

/// Whether this process is the leader of its session.
pub(super) fn leads_session() -> bool {
    Group::of(getpid()).is_some_and(|own| own.session == getpid().as_raw_pid())
}

/// A descendant, as it was when it was found.
#[derive(Clone, Copy, Debug)]
pub(super) struct Member {
    pub(super) pid: Pid,
    pub(super) group: Group,
    is_child: bool,
    /// `None` if `/proc` does not show the process.
    stat: Option<Stat>,
}

impl Member {
    /// Whether this process is permitted to signal it.
    pub(super) fn is_in_reach(&self) -> bool {
        test_kill_process(self.pid) != Err(Errno::PERM)
    }

    /// Whether `ps` shows it under this name.
    pub(super) fn is_named(&self, name: &CStr) -> bool {
        let line = fs::read(format!("/proc/{}/comm", self.pid.as_raw_pid()));
        line.is_ok_and(|line| line.strip_suffix(b"\n") == Some(name.to_bytes()))
    }

    fn wake(&self) {
        if self.stat.is_none_or(|stat| stat.is_stopped) {
            self.signal(Signal::CONT);
        }
    }

    /// Errors mean that it has ended or is out of reach, and the next look shows either.
    fn signal(&self, signal: Signal) {
        if self.is_child {
            let _ = kill_process(self.pid, signal);
            return;
        }
        // Some sandboxes forbid these descriptors. Then a moment remains in which the id can pass on.
        let descriptor = pidfd_open(self.pid, PidfdFlags::empty());
        if self.is_unchanged() && descriptor.and_then(|fd| pidfd_send_signal(fd, signal)).is_err() {
            let _ = self.is_unchanged().then(|| kill_process(self.pid, signal));
        }
    }

    /// Whether its id still belongs to the process that was found.
    fn is_unchanged(&self) -> bool {
        match (self.stat, Stat::of(self.pid)) {
            (Some(then), Some(now)) => then.started == now.started,
            _ => Group::of(self.pid) == Some(self.group),
        }
    }
}

/// What `/proc/PID/stat` says about a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stat {
    parent: i32,
    started: u64,
    is_stopped: bool,
    has_ended: bool,
}

impl Stat {
    fn of(process: Pid) -> Option<Self> {
        let line = fs::read(format!("/proc/{}/stat", process.as_raw_pid())).ok()?;
        // The name before these fields may contain any bytes, also brackets.
        let fields = str::from_utf8(line.rsplit(|byte| *byte == b')').next()?).ok()?;
        let fields: Vec<&str> = fields.split_whitespace().collect();
        let (state, threads) = (*fields.first()?, *fields.get(17)?);
        Some(Self {
            parent: fields[1].parse().ok()?,
            started: fields.get(19)?.parse().ok()?,
            is_stopped: state == "T",
            // A process whose first thread has ended looks like a zombie while the others work.
            has_ended: matches!(state, "Z" | "X") && matches!(threads, "0" | "1"),
        })
    }
}

/// How the children of a process are found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    /// `/proc` lists them for each thread.
    Lists,
    /// The kernel was built without those lists; `/proc` names the parent of each process.
    Parents,
    /// `/proc` is missing or belongs to another PID namespace. Only our own children are found.
    Probes,
}

impl Source {
    fn available() -> Self {
        let own = getpid().as_raw_pid().to_string();
        if !fs::read_link("/proc/self").is_ok_and(|link| link == Path::new(&own)) {
            Self::Probes
        } else if Path::new("/proc/thread-self/children").exists() {
            Self::Lists
        } else {
            Self::Parents
        }
    }
}

/// See the module. A process has one at most.
#[derive(Debug)]
pub(super) struct Tree {
    source: Source,
    /// Where this process was at the start. It shares that with processes outside the tree.
    home: Group,
    /// Children that do not count, nor do their descendants.
    excluded: Vec<Pid>,
    /// The process for which the tree is kept.
    root: Option<Pid>,
}

impl Tree {
    /// Begins an empty tree. Children that the process already has, from the program that it was
    /// before, are no part of it.
    pub(super) fn new() -> io::Result<Self> {
        set_child_subreaper(Some(getpid()))?;
        let home = Group::of(getpid()).ok_or_else(io::Error::last_os_error)?;
        let mut tree = Self { source: Source::available(), home, excluded: Vec::new(), root: None };
        let children = tree.members().into_iter().filter(|member| member.is_child);
        tree.excluded = children.map(|child| child.pid).collect();
        Ok(tree)
    }

    /// Names the child for which the tree is kept. Its group may outlive it.
    pub(super) const fn set_root(&mut self, child: Pid) {
        self.root = Some(child);
    }

    /// Leaves a child out of the tree.
    pub(super) fn exclude(&mut self, child: Pid) {
        self.excluded.push(child);
    }

    /// Stops excluding a child, for example because the caller has reaped it.
    pub(super) fn forget(&mut self, child: Pid) {
        self.excluded.retain(|excluded| *excluded != child);
    }

    /// Whether the kernel confirms that no descendant is left. Unlike `members`, it misses none.
    pub(super) fn is_empty(&self) -> bool {
        let are_excluded = |children: Vec<Pid>| {
            !children.is_empty() && children.iter().all(|child| self.excluded.contains(child))
        };
        !has_child(WaitId::All)
            || self.source == Source::Lists && are_excluded(listed_children(getpid()))
    }

    /// Whether it is in the process group in which the tree began.
    pub(super) const fn is_at_home(&self, member: &Member) -> bool {
        member.group.id == self.home.id
    }

    /// Whether it, or one of its ancestors, has started a session of its own.
    pub(super) const fn is_daemon(&self, member: &Member) -> bool {
        member.group.session != self.home.session
    }

    /// Returns a child that has ended, stopped or continued, without waiting. Call it until it
    /// returns `None` after each SIGCHLD: adopted processes remain as zombies otherwise.
    pub(super) fn reap(&mut self) -> Option<(Pid, WaitStatus)> {
        let options = WaitOptions::NOHANG | WaitOptions::UNTRACED | WaitOptions::CONTINUED;
        let (child, status) = wait(options).ok()??;
        if status.exited() || status.signaled() {
            self.forget(child);
        }
        Some((child, status))
    }

    /// Returns the descendants, parents first. A child counts until it is reaped: it may have
    /// started another process just before its end.
    pub(super) fn members(&self) -> Vec<Member> {
        let mut members = Vec::new();
        self.walk(|member| members.push(member));
        members
    }

    /// Sends a signal to each of these once. If one of a process group is among them, all must be.
    pub(super) fn signal(&self, members: &[Member], signal: Signal) {
        let groups: BTreeSet<i32> = members
            .iter()
            .filter(|member| self.signals_whole_group(member))
            .map(|member| member.group.id)
            .collect();
        for group in groups.iter().copied().filter_map(Pid::from_raw) {
            let _ = kill_process_group(group, signal);
        }
        for member in members.iter().filter(|member| !groups.contains(&member.group.id)) {
            member.signal(signal);
        }
    }

    /// Sends KILL to the chosen descendants, each as soon as it is found, and returns them.
    pub(super) fn kill(&self, is_chosen: impl Fn(&Member) -> bool) -> Vec<Member> {
        let (mut found, mut groups) = (Vec::new(), BTreeSet::new());
        self.walk(|member| {
            if !is_chosen(&member) {
                return;
            }
            let group = member.group.id;
            if !groups.contains(&group) && self.signals_whole_group(&member) {
                groups.insert(group);
                let _ = Pid::from_raw(group).map(|id| kill_process_group(id, Signal::KILL));
            }
            // A child may have left its group meanwhile, and is cheap to signal.
            if member.is_child || !groups.contains(&group) {
                member.signal(Signal::KILL);
            }
            found.push(member);
        });
        found
    }

    /// Whether the member's group was made within the tree. No fork escapes a signal to a group.
    fn signals_whole_group(&self, member: &Member) -> bool {
        let id = member.group.id;
        let is_led_by = |process: Pid| process.as_raw_pid() == id;
        let is_inside =
            is_led_by(member.pid) || self.root.is_some_and(is_led_by) || self.is_daemon(member);
        // To the kernel, group 1 means every process.
        is_inside && id > 1 && id != self.home.id && (member.is_child || member.is_unchanged())
    }

    /// Visits each process after its children were listed, so that a visitor may kill it.
    fn walk(&self, mut visit: impl FnMut(Member)) {
        if !has_child(WaitId::All) {
            return;
        }
        let own = getpid();
        let mut table = if self.source == Source::Parents { by_parent() } else { BTreeMap::new() };
        let mut children_of = |parent: Pid| match self.source {
            Source::Lists => listed_children(parent),
            Source::Parents => table.remove(&parent.as_raw_pid()).unwrap_or_default(),
            Source::Probes => Vec::new(),
        };
        let mut children = children_of(own);
        if children.is_empty() {
            children = probed_children();
        }
        children.retain(|child| !self.excluded.contains(child));
        // The youngest come first: they are the ones that are about to fork.
        let mut due: Vec<(Pid, Pid)> = children.into_iter().map(|child| (own, child)).collect();
        let mut seen = BTreeSet::new();
        while let Some((parent, pid)) = due.pop() {
            let stat = if self.source == Source::Probes { None } else { Stat::of(pid) };
            let is_child =
                parent == own || stat.is_some_and(|stat| stat.parent == own.as_raw_pid());
            // If it has another parent by now, its id may have passed on.
            let is_gone = stat.is_some_and(|it| it.has_ended || it.parent != parent.as_raw_pid());
            if (is_gone && !is_child) || !seen.insert(pid.as_raw_pid()) {
                continue;
            }
            let Some(group) = Group::of(pid) else { continue };
            due.extend(children_of(pid).into_iter().map(|child| (pid, child)));
            visit(Member { pid, group, is_child, stat });
        }
    }
}

/// Continues those that are stopped, so that they can act on what `signal` sends. It does so
/// before, because the kernel sends HUP to a stopped group whose parent ends, and again after,
/// because a process that reads a terminal from the background stops again at once.
pub(super) fn awake(members: &[Member], signal: impl FnOnce()) {
    members.iter().for_each(Member::wake);
    signal();
    members.iter().for_each(Member::wake);
}

fn has_child(which: WaitId<'_>) -> bool {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    waitid(which, options).is_ok()
}

fn parse_pid(text: &str) -> Option<Pid> {
    Pid::from_raw(text.parse::<u32>().ok()?.try_into().ok()?)
}

/// A child belongs to the thread that started it.
fn listed_children(parent: Pid) -> Vec<Pid> {
    let threads = fs::read_dir(format!("/proc/{}/task", parent.as_raw_pid()));
    let lists = threads.into_iter().flatten().flatten();
    let lists = lists.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok());
    lists.collect::<String>().split_whitespace().filter_map(parse_pid).collect()
}

/// Returns all visible processes, by the id of their parent.
fn by_parent() -> BTreeMap<i32, Vec<Pid>> {
    let mut table = BTreeMap::<_, Vec<_>>::new();
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    for pid in entries.filter_map(|entry| parse_pid(entry.file_name().to_str()?)) {
        if let Some(stat) = Stat::of(pid) {
            table.entry(stat.parent).or_default().push(pid);
        }
    }
    table
}

/// Asks the kernel for one id after the other whether it is that of a child. Trying all takes
/// about a second, so that is done only if there is no child among the likely ones.
fn probed_children() -> Vec<Pid> {
    let among = |ids: &mut dyn Iterator<Item = i32>| -> Vec<Pid> {
        ids.filter_map(Pid::from_raw).filter(|pid| has_child(WaitId::Pid(*pid))).collect()
    };
    let own = getpid().as_raw_pid();
    // Threads and processes get their ids from one counter.
    let thread = std::thread::Builder::new().spawn(|| rustix::thread::gettid().as_raw_pid());
    let newest = thread.ok().and_then(|thread| thread.join().ok()).unwrap_or(own);
    let recent = own.max(PID_MAX_DEFAULT + 1)..=newest.max(own + PIDS_NEARBY);
    let likely = among(&mut (1..=PID_MAX_DEFAULT).chain(recent));
    if likely.is_empty() { among(&mut (1..=PID_MAX)) } else { likely }
}

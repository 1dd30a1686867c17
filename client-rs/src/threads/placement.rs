//! Decides where a new thread of the library runs. Nothing here asks or changes the system.
//!
//! A new thread inherits its creator's CPUs and policy. That is wrong if the creator is pinned, has a
//! real-time policy, or runs on an isolated CPU, from which the kernel never moves a thread: once the
//! creator spins, the new thread would not run, and no lease would be renewed.
//!
//! The creator places the thread, which might otherwise never run. The other rules have these reasons:
//!
//! - The creator's CPU is not excluded. The creator may be a housekeeping thread, and the kernel finds the free
//!   CPU by itself.
//! - Isolated CPUs come last, even if that means leaving the list of `taskset`. The kernel moves no thread
//!   between them, and nothing shows where a thread will spin later.
//! - A priority is raised only on a process's only CPU. Raising it always would be safest for locks, but would
//!   run TLS handshakes and DNS look-ups at a real-time priority that nobody asked for.
//! - Under seccomp, scheduling calls are avoided, unless the program has survived or requested one, or the
//!   thread would starve. A filter cannot be read, and testing it needs a fork, which a library must not do.
//! - No second thread rescues a starving one. It would mistake a paused machine for starvation, and could move
//!   a healthy thread onto the hot CPU.
//!
//! Some programs differ only in the threads that they start after connecting. Those in the last column must
//! name CPUs or a priority:
//!
//! | connecting thread | the default suits | but not |
//! |---|---|---|
//! | `SCHED_FIFO`, with free CPUs | a CPU that stays free, or the kernel's reserve | see after the table |
//! | `SCHED_RR` | the same priority on every CPU | a higher priority on every CPU |
//! | pinned, in a control group of isolated CPUs | that thread becoming the hot one | a hot thread on the other CPU |
//!
//! With `SCHED_FIFO`, the default fails if lower real-time priorities take every CPU, and there is no reserve.

use std::collections::BTreeSet;

pub(crate) type Cpus = BTreeSet<usize>;

/// The highest real-time priority of Linux.
pub(crate) const PRIORITY_MAX: u8 = 99;

/// A scheduling policy, with its priority.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Policy {
    #[default]
    Ordinary,
    Batch,
    Idle,
    Fifo(u8),
    RoundRobin(u8),
    Deadline,
}

impl Policy {
    pub(super) const fn is_real_time(self) -> bool {
        !matches!(self, Self::Ordinary | Self::Batch | Self::Idle)
    }

    /// Returns whether a thread that spins with this policy keeps `other` from its CPU.
    const fn starves(self, other: Self) -> bool {
        match (self, other) {
            (Self::Fifo(own), Self::Fifo(other) | Self::RoundRobin(other)) => own >= other,
            (Self::RoundRobin(own), Self::Fifo(other) | Self::RoundRobin(other)) => own > other,
            _ => self.is_real_time(),
        }
    }
}

/// How a thread is scheduled.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Place {
    pub(super) cpus: Cpus,
    pub(super) policy: Policy,
}

/// What the program has asked for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Settings {
    pub(crate) cpus: Option<Cpus>,
    pub(crate) priority: Option<u8>,
    /// Whatever the other two leave open is inherited.
    pub(crate) inherits: bool,
}

/// The machine and the process, at the moment when a thread is created.
#[derive(Clone, Debug, Default)]
pub(super) struct Layout {
    /// What the process started with.
    pub(super) start: Place,
    pub(super) creator: Place,
    /// Whether the creator has `SCHED_RESET_ON_FORK`, and so passes no real-time policy on.
    pub(super) resets_policy: bool,
    /// The CPUs of `isolcpus`.
    pub(super) isolated: Cpus,
    /// The machine's other CPUs.
    pub(super) housekeeping: Cpus,
    /// The CPUs on which other real-time threads of the process are running.
    pub(super) taken: Cpus,
    /// Whether a seccomp filter is in force.
    pub(super) is_sandboxed: bool,
}

/// What to try for a new thread. Of each list, the first entry that the kernel accepts is used. If there
/// is none, the thread keeps what it has inherited.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    /// Set for a moment before the others, to get the thread off its creator's CPU. The thread need not
    /// run there. A control group can turn load balancing off, and then nothing else would move it.
    pub(super) detour: Option<Cpus>,
    pub(super) cpus: Vec<Cpus>,
    pub(super) policies: Vec<Policy>,
}

impl Layout {
    /// A filter may kill the process for a scheduling call. A creator that is scheduled otherwise than
    /// the process was at its start has survived such a call. Where inheriting is certain to starve the
    /// thread, the call is risked anyway.
    fn may_choose(&self, settings: &Settings) -> bool {
        let would_starve =
            matches!(self.creator.policy, Policy::Fifo(_)) && self.creator.cpus.len() == 1;
        !settings.inherits && (!self.is_sandboxed || self.creator != self.start || would_starve)
    }

    fn inherited_policy(&self) -> Policy {
        let policy = self.creator.policy;
        if self.resets_policy && policy.is_real_time() { Policy::Ordinary } else { policy }
    }

    /// Returns sets of CPUs, the best first.
    fn quiet_cpus(&self) -> Vec<Cpus> {
        let start = &self.start.cpus;
        if start.is_disjoint(&self.isolated) {
            // The kernel moves the thread to whichever is free.
            return vec![start.clone()];
        }
        let free = start - &self.taken;
        let choices = [
            start - &self.isolated,
            // `taskset` does not forbid these. A control group does, and then the kernel refuses them.
            self.housekeeping.clone(),
            &free - &self.creator.cpus,
            free,
        ];
        choices.into_iter().filter(|cpus| !cpus.is_subset(&self.taken)).collect()
    }

    /// Returns policies, the best first.
    fn safe_policies(&self, shares_only_cpu: bool) -> Vec<Policy> {
        let own = self.creator.policy;
        let keeps_own = match own {
            // Such threads take turns, and would give an ordinary thread none.
            Policy::RoundRobin(_) => true,
            // Real-time threads run on every CPU, and the creator has got ahead of them.
            Policy::Fifo(_) => self.start.cpus.is_subset(&self.taken),
            Policy::Deadline => false,
            // What the whole process was given starves no thread of it.
            _ => own == self.start.policy,
        };
        let usual = if keeps_own { own } else { Policy::Ordinary };
        match own {
            Policy::Fifo(priority) if shares_only_cpu && priority < PRIORITY_MAX => {
                vec![Policy::Fifo(priority + 1), usual]
            }
            _ => vec![usual],
        }
    }
}

/// Decides for a thread that works for a client.
pub(super) fn plan(layout: &Layout, settings: &Settings) -> Plan {
    let (creator, may_choose) = (&layout.creator, layout.may_choose(settings));
    let cpus = match &settings.cpus {
        Some(named) => vec![named.clone()],
        None if may_choose => layout.quiet_cpus(),
        None => vec![],
    };
    let cpus = before(cpus, &creator.cpus);
    let may_stay = cpus.is_empty() || creator.cpus == layout.start.cpus;
    let shares_only_cpu = settings.cpus.is_none() && may_stay && creator.cpus.len() == 1;
    let policies = match settings.priority {
        Some(priority) => vec![Policy::Fifo(priority)],
        None if may_choose => layout.safe_policies(shares_only_cpu),
        None => vec![],
    };
    let detour = cpus.first().filter(|_| creator.policy.is_real_time()).and_then(|best| {
        let others = &(best - &creator.cpus) - &layout.taken;
        (!others.is_empty() && !best.is_disjoint(&creator.cpus)).then_some(others)
    });
    Plan { detour, cpus, policies: before(policies, &layout.inherited_policy()) }
}

/// Decides for a thread that must run whenever its creator can.
pub(super) fn plan_beside_creator(layout: &Layout, settings: &Settings) -> Plan {
    let policies = match layout.creator.policy {
        Policy::Fifo(priority) if layout.may_choose(settings) && priority < PRIORITY_MAX => {
            vec![Policy::Fifo(priority + 1)]
        }
        policy @ Policy::RoundRobin(_) if layout.may_choose(settings) => vec![policy],
        _ => vec![],
    };
    Plan { policies: before(policies, &layout.inherited_policy()), ..Plan::default() }
}

/// Decides for a thread that is to run like `model`.
pub(super) fn plan_like(model: Place, thread: &Place) -> Plan {
    let cpus = before(vec![model.cpus], &thread.cpus);
    Plan { detour: None, cpus, policies: before(vec![model.policy], &thread.policy) }
}

/// Returns the choices that are better than what a thread has anyway, which takes no system call.
fn before<T: PartialEq>(choices: Vec<T>, present: &T) -> Vec<T> {
    choices.into_iter().take_while(|choice| choice != present).collect()
}

/// Returns whether `spinner` can keep `thread` from running. Each has only the CPUs that it can reach.
pub(super) fn can_starve(spinner: &Place, thread: &Place) -> bool {
    spinner.policy.starves(thread.policy)
        && thread.cpus.len() == 1
        && thread.cpus.is_subset(&spinner.cpus)
}

/// Returns those of its CPUs to which the kernel moves a thread that has last run on `last`.
pub(super) fn reachable(allowed: Cpus, last: Option<usize>, isolated: &Cpus) -> Cpus {
    match last.filter(|last| allowed.contains(last)) {
        Some(last) if isolated.contains(&last) => Cpus::from([last]),
        Some(_) => &allowed - isolated,
        None => allowed,
    }
}

#[cfg(test)]
mod tests;

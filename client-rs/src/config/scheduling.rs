//! The settings for the library's threads. Most have a variable, which applies unless the program sets them.

use leasehold_input::show;

use super::environment::variable;
use super::{Config, cpus};
use crate::error::{Error, invalid_config};
use crate::threads::{Cpus, PRIORITY_MAX, Settings};

const CPUS: &str = "LEASEHOLD_CPUS";
const PRIORITY: &str = "LEASEHOLD_THREAD_PRIORITY";
const SCHEDULING: &str = "LEASEHOLD_SCHEDULING";

/// What the program has set.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scheduling {
    cpus: Option<Cpus>,
    priority: Option<u8>,
    inherits: Option<bool>,
    /// It has no variable, because every child process would then keep a CPU busy too.
    pub(crate) polls: bool,
}

impl Config {
    /// The CPUs on which the library's threads run, on Linux. The default is the variable
    /// `LEASEHOLD_CPUS`, such as `0,2-3`, or else the CPUs with which the process started, avoiding
    /// isolated ones. This does not affect the threads of a tokio runtime.
    ///
    /// These cases differ from the default:
    ///
    /// - If the process starts on CPUs of `isolcpus`, the threads use the other CPUs, even outside the list of
    ///   `taskset`. If a control group allows only isolated CPUs, name one.
    /// - If the main thread is pinned before it loads the library, its CPUs count as those of the process. Name others.
    /// - If the connecting thread has `SCHED_FIFO` and the process only one CPU, the threads get the next higher
    ///   priority, if permitted. If every CPU already runs real-time threads, they keep its priority.
    /// - They keep `SCHED_RR` of the connecting thread, and `SCHED_BATCH` or `SCHED_IDLE` of the process.
    /// - A seccomp filter might kill the process for `sched_setaffinity` or `sched_setscheduler`. So under a filter
    ///   they inherit everything, unless the connecting thread's scheduling has changed since the start, or it has
    ///   `SCHED_FIFO` and one CPU. `inherit_scheduling` rules these calls out.
    #[must_use]
    pub fn cpus(mut self, cpus: impl IntoIterator<Item = usize>) -> Self {
        self.scheduling.cpus = Some(cpus.into_iter().collect());
        self
    }

    /// Makes the library's thread poll its sockets instead of sleeping, which saves a wake-up for each
    /// reply and keeps one CPU busy. This implies `own_thread`.
    ///
    /// The thread sleeps as usual while others need its CPU. With a real-time policy it would starve
    /// them, so it then never polls. A thread with a CPU of its own needs no priority.
    #[must_use]
    pub const fn poll(mut self) -> Self {
        self.scheduling.polls = true;
        self
    }

    /// Gives the library's threads the real-time policy `SCHED_FIFO` with this priority, 1 to 99, on
    /// Linux. Connecting fails if the process may not use it. The default is the variable
    /// `LEASEHOLD_THREAD_PRIORITY`.
    #[must_use]
    pub const fn thread_priority(mut self, priority: u8) -> Self {
        self.scheduling.priority = Some(priority);
        self
    }

    /// Lets the library's threads inherit the CPUs and the policy of the thread that connects, unless
    /// `cpus` or `thread_priority` is set. The library then changes no thread's scheduling.
    /// `LEASEHOLD_SCHEDULING=inherit` does the same.
    #[must_use]
    pub const fn inherit_scheduling(mut self) -> Self {
        self.scheduling.inherits = Some(true);
        self
    }
}

impl Scheduling {
    /// Applies the option `cpus`, `poll`, `thread-priority` or `scheduling` of an address.
    pub(super) fn set(&mut self, name: &str, value: &str) -> Result<(), Error> {
        match name {
            "cpus" => self.cpus = Some(parse_cpus(name, value)?),
            "poll" => self.polls = parse_switch(name, value)?,
            "thread-priority" => self.priority = Some(parse_priority(name, value)?),
            _ => self.inherits = Some(parse_inherits(name, value)?),
        }
        Ok(())
    }

    pub(crate) fn settings(&self) -> Result<Settings, Error> {
        if let Some(priority) = self.priority {
            parse_priority(self.name_of_priority(), &priority.to_string())?;
        }
        Ok(Settings {
            cpus: or_variable(self.cpus.clone(), CPUS, parse_cpus)?,
            priority: or_variable(self.priority, PRIORITY, parse_priority)?,
            inherits: or_variable(self.inherits, SCHEDULING, parse_inherits)?.unwrap_or(false),
        })
    }

    /// Returns where the CPUs were named, for an error.
    pub(crate) const fn name_of_cpus(&self) -> &'static str {
        if self.cpus.is_some() { "cpus" } else { CPUS }
    }

    /// The same for the priority.
    pub(crate) const fn name_of_priority(&self) -> &'static str {
        if self.priority.is_some() { "thread-priority" } else { PRIORITY }
    }
}

fn or_variable<T>(
    set: Option<T>,
    name: &str,
    parse: fn(&str, &str) -> Result<T, Error>,
) -> Result<Option<T>, Error> {
    if set.is_some() {
        return Ok(set);
    }
    variable(name)?.map(|value| parse(name, &value)).transpose()
}

fn parse_cpus(name: &str, value: &str) -> Result<Cpus, Error> {
    cpus::parse(name, value).map(Cpus::from_iter)
}

fn parse_priority(name: &str, value: &str) -> Result<u8, Error> {
    let priority = value.trim().parse().ok().filter(|it| (1..=PRIORITY_MAX).contains(it));
    priority.ok_or_else(|| expected(name, value, "a priority from 1 to 99"))
}

fn parse_inherits(name: &str, value: &str) -> Result<bool, Error> {
    match value.trim().to_ascii_lowercase().as_str() {
        "inherit" => Ok(true),
        "auto" => Ok(false),
        _ => Err(expected(name, value, "auto or inherit")),
    }
}

fn parse_switch(name: &str, value: &str) -> Result<bool, Error> {
    match value.trim().to_ascii_lowercase().as_str() {
        "true" | "on" | "yes" | "1" => Ok(true),
        "false" | "off" | "no" | "0" => Ok(false),
        _ => Err(expected(name, value, "true or false")),
    }
}

fn expected(name: &str, value: &str, what: &str) -> Error {
    invalid_config(show::brief(&format!("{name} {value:?}: expected {what}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(options: &str) -> Result<Settings, Error> {
        Config::new(&format!("a:1?{options}"))?.scheduling.settings()
    }

    #[test]
    fn options_are_read_or_named_in_the_error() {
        let all = Settings { cpus: Some([0, 2].into()), priority: Some(99), inherits: true };
        assert_eq!(settings("cpus=0,2&thread-priority=99&scheduling=Inherit").unwrap(), all);
        for bad in ["thread-priority=0", "thread-priority=100", "scheduling=fifo", "poll=often"] {
            let (error, (name, _)) = (settings(bad).unwrap_err(), bad.split_once('=').unwrap());
            assert!(error.message().starts_with(name), "{error}");
        }
        Config::new("a:1").unwrap().thread_priority(0).scheduling.settings().unwrap_err();
    }
}

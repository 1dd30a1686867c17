//! Checks of what the machine grants the process, of its clock, and of the node's certificates.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use super::{CONFIG, Check, Finding};
use crate::config::{Config, Problem};
use crate::env::Clock;
use crate::identity::build_unix_ms;
use crate::node;
use crate::rt::clock::OsClock;
use crate::rt::executor::probe;
use crate::rt::runtime::Io;
use crate::tls::Expiry;

const IO: Check = Check("io");
const LIMITS: Check = Check("limits");
const CLOCK: Check = Check("clock");
const CERTIFICATES: Check = Check("certificates");

const MEMORY_MIB_MIN: u64 = 512;
const DAY_S: i64 = 24 * 3_600;

/// root can read everything, and the service cannot. Its user is the data directory's owner.
pub(super) fn readable_files(config: &Config, file: Option<&Path>) -> Option<Finding> {
    let service = fs::metadata(&config.process.data_dir).ok()?;
    let (user, group) = (service.uid(), service.gid());
    if user == 0 || !rustix::process::geteuid().is_root() {
        return None;
    }
    let groups = [groups_of(user), vec![group]].concat();
    let is_closed = |path: &Path| {
        fs::metadata(path).is_ok_and(|it| {
            let shift =
                if it.uid() == user { 6 } else { 3 * u32::from(groups.contains(&it.gid())) };
            (it.mode() >> shift) & if it.is_dir() { 1 } else { 4 } == 0
        })
    };
    let paths = config.files().chain(file).flat_map(Path::ancestors);
    let closed: BTreeSet<&Path> = paths.filter(|path| is_closed(path)).collect();
    let closed: Vec<_> = closed.iter().map(|path| path.display().to_string()).collect();
    let what = format!("user {user}, who owns data-dir, cannot read {}", closed.join(" "));
    let remedy = format!("run `chgrp {group}` and `chmod g+rX` on these");
    (!closed.is_empty()).then(|| CONFIG.failure(what, remedy))
}

/// Returns a sentence about the files that root can read and the service cannot, with the remedy.
pub fn unreadable_files(config: &Config) -> Option<String> {
    let Finding { what, remedy, .. } = readable_files(config, None)?;
    Some(format!("{what}; {}", remedy?))
}

/// Returns the groups of a user; none if they cannot be found out.
pub(super) fn groups_of(user: u32) -> Vec<u32> {
    let listed = Command::new("id").arg("-G").arg(user.to_string()).output();
    let listed = listed.map_or_default(|output| output.stdout);
    String::from_utf8_lossy(&listed).split_whitespace().flat_map(str::parse).collect()
}

pub(super) fn io(config: &Config) -> Finding {
    let wanted = config.process.io;
    if wanted == Some(Io::Epoll) {
        return IO.ok("epoll, as configured");
    }
    let Err(error) = probe(config.process.cores as usize) else { return IO.ok("io_uring") };
    if wanted == Some(Io::Uring) {
        return IO.failure("io is uring, and io_uring cannot be used", error);
    }
    IO.warning(
        "io_uring cannot be used, so the node runs on epoll",
        format_args!("{error}; or accept that with io = \"epoll\""),
    )
}

pub(super) fn polling(config: &Config) -> Option<Finding> {
    if !config.process.poll {
        return None;
    }
    let cores = config.process.cores as usize;
    let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let (problem, remedy) = if node::has_cpu_quota() {
        ("uses up the CPU quota, after which the kernel pauses the node", "remove the quota")
    } else if crate::rt::polling::is_real_time() {
        ("is ignored under a real-time scheduling policy", "use the ordinary policy")
    } else if cpus <= cores {
        ("leaves no CPU for syncs and the node's other threads", "allow more CPUs than cores")
    } else {
        return Some(IO.ok(format_args!("polling keeps {cores} of {cpus} CPUs busy")));
    };
    Some(IO.warning(format_args!("polling {problem}"), format_args!("{remedy}, or turn poll off")))
}

pub(super) fn limits(config: &Config) -> [Finding; 2] {
    let wanted = config.process.client_connections_max;
    let remedy = "raise `ulimit -n` or LimitNOFILE, or lower client-connections-max";
    let files = match node::client_connections_max(config) {
        Err(error) => LIMITS.failure(error, remedy),
        Ok(room) if room < wanted => {
            LIMITS.warning(format_args!("open files for {room} of {wanted} clients"), remedy)
        }
        Ok(room) => LIMITS.ok(format_args!("open files for {room} clients")),
    };
    let mib = node::available_memory() >> 20;
    let what = format!("{mib} MiB of memory");
    if mib < MEMORY_MIB_MIN {
        return [files, LIMITS.warning(what, format_args!("give it {MEMORY_MIB_MIN} MiB or more"))];
    }
    [files, LIMITS.ok(what)]
}

/// Clocks need not agree. But the tokens of a new cluster start at the time of day.
pub(super) fn clock(config: &Config) -> Finding {
    let (now_ms, built_ms) = (OsClock.wall_ms(), build_unix_ms());
    if now_ms >= built_ms {
        return CLOCK.ok(format_args!("it is {}", time((now_ms / 1_000) as i64)));
    }
    let [now, built] = [now_ms, built_ms].map(|ms| time((ms / 1_000) as i64));
    let what = format!("it is {now}, but this program was built on {built}");
    let level = if config.cluster.token_floor > 0 { Check::warning } else { Check::failure };
    level(CLOCK, what, "set the clock, and run a time service such as chrony")
}

pub(super) fn certificates(config: &Config, problems: &[&Problem]) -> Vec<Finding> {
    let remedy = "replace the file: docs/operate/certificates.md";
    let Ok(tls) = config.tls() else {
        return problems.iter().map(|problem| CERTIFICATES.failure(problem, remedy)).collect();
    };
    let Some(tls) = tls else { return vec![CERTIFICATES.ok("none: nothing is encrypted")] };
    let Expiry { at, key, subject } = tls.expiry();
    let left_s = at - (OsClock.wall_ms() / 1_000) as i64;
    let (verb, end) = (if left_s < 0 { "has expired" } else { "expires" }, time(at));
    let what = format!("{key}: \"{subject}\" {verb} on {end}");
    // Handshakes accept a CA that has expired, so the node keeps working then.
    let is_soon = left_s < Expiry::SOON_DAYS * DAY_S;
    vec![if is_soon { CERTIFICATES.warning(what, remedy) } else { CERTIFICATES.ok(what) }]
}

fn time(unix_s: i64) -> String {
    let time = x509_parser::time::ASN1Time::from_timestamp(unix_s).map(|time| time.to_datetime());
    time.map_or_else(
        |_| format!("{unix_s} s after 1970"),
        |time| format!("{} {:02}:{:02} UTC", time.date(), time.hour(), time.minute()),
    )
}

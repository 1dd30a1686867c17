//! Real programs under a simulated time service (`clocks.c`). Its corrections are far larger than
//! real ones, so that no result depends on the speed of this machine.

use std::fs::{File, remove_dir_all};
use std::os::unix::fs::FileExt as _;

use leasehold_harness::bare::{self, exclusive};
use leasehold_harness::clock::now_ns;
use leasehold_harness::cluster::{self, Cluster, Spec};
use leasehold_harness::command::Run as _;
use leasehold_harness::process::{Process, binary};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::Freshness;

use super::supervision::keeper_of;
use super::*;

/// The clocks of the processes that it is applied to. Their raw clock is the one that is right.
struct TimeService {
    dir: tempfile::TempDir,
    setting: File,
}

impl TimeService {
    /// The corrected clock runs `times` as fast as the raw one.
    fn speeding_up(times: u8) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let mut cc = Command::new("cc");
        cc.args(["-shared", "-fPIC", "-Wall", "-Werror", "-o"]).arg(dir.path().join("clocks.so"));
        cc.args([concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/clocks.c"), "-ldl"]);
        cc.succeeds();
        let mut setting = File::create(dir.path().join("setting")).expect("a file");
        setting.write_all(&[100 / times, 0]).expect("written");
        Self { dir, setting }
    }

    fn idle() -> Self {
        Self::speeding_up(1)
    }

    /// Lets time pass that the corrected clock does not show, up to this total.
    fn hold_back(&self, minutes: u8) {
        self.setting.write_all_at(&[minutes], 1).expect("written");
    }

    fn apply(&self, mut command: Command) -> Command {
        command.env("LD_PRELOAD", self.dir.path().join("clocks.so"));
        command.env("SIMULATED_CLOCK", self.dir.path().join("setting"));
        command
    }

    fn client(&self, server: &TestServer, arguments: &[&str]) -> Command {
        let mut command = self.apply(Command::new(binary("leasehold").expect("built")));
        command.env("LEASEHOLD_ENDPOINTS", server.endpoint()).args(arguments);
        command
    }

    fn start(&self, cluster: &mut Cluster) {
        for id in cluster.ids() {
            let command = self.apply(cluster.command(id).expect("a command"));
            cluster.spawn_as(id, command).expect("it starts");
        }
    }

    fn cluster(&self, nodes: u64) -> Cluster {
        let mut cluster = Cluster::prepare(Spec { nodes, ..Spec::default() }).expect("prepared");
        self.start(&mut cluster);
        cluster.wait_ready(cluster::PATIENCE).expect("ready");
        cluster
    }
}

/// Returns the milliseconds that a machine whose corrected clock runs twice as fast has really seen.
fn real_ms_since(began_ns: u64) -> u64 {
    (now_ns() - began_ns) / 2_000_000
}

#[test]
fn a_client_counts_the_time_that_its_clock_was_held_back() {
    let (service, server) = (TimeService::idle(), TestServer::start());
    let mut pipe = Pipe::spawn(service.client(&server, &["pipe", "--ttl", "10m"]));
    pipe.done(json!({"op": "acquire", "key": "k"}));
    silence(&server);
    let mut remaining = || pipe.ask(json!({"op": "remaining", "key": "k"}));
    service.hold_back(4);
    eventually("four minutes are gone", || {
        remaining()["remaining_ms"].as_u64().expect("it is held") <= 6 * 60_000
    });
    service.hold_back(10);
    eventually("nothing is left", || remaining()["remaining_ms"].as_u64().unwrap_or(0) == 0);
    assert_eq!(pipe.news("lost")["cause"], "expired");
}

#[test]
fn the_supervisor_counts_that_time_without_its_keeper() {
    let (service, server) = (TimeService::idle(), TestServer::start());
    // Without children, so that nothing outlives the supervisor if this test fails.
    let file = service.dir.path().join("pid");
    let script = format!("echo $$ > {0}.tmp; mv {0}.tmp {0}; exec sleep 1000", file.display());
    let lock = service.client(&server, &["lock", "k", "--ttl", "10m", "--", "sh", "-c", &script]);
    let mut lock = Process::spawn(lock).expect("it starts");
    let pids = pids(&file);
    let keeper = Pid::from_raw(keeper_of(lock.pid())).expect("not 0");
    kill_process(keeper, Signal::STOP).expect("it runs");
    service.hold_back(10);
    eventually("the command is gone", || pids.iter().all(|pid| !is_running(*pid)));
    assert_eq!(lock.wait(PATIENCE).expect("it ends").code(), Some(121));
}

#[test]
fn a_command_keeps_its_exit_code_if_the_lock_ends_while_its_leftovers_are_ended() {
    let (service, server) = (TimeService::idle(), TestServer::start());
    let script =
        "sh -c 'trap \"touch $0/asked\" TERM; touch $0/ready; while :; do sleep 0.1; done' $0 &
        until [ -e $0/ready ]; do sleep 0.1; done; exit 7";
    let dir = service.dir.path();
    let arguments = ["lock", "k", "--ttl", "10m", "--grace", "2m", "--", "sh", "-c", script];
    let mut lock = service.client(&server, &arguments);
    lock.arg(dir);
    let mut lock = Process::spawn(lock).expect("it starts");
    eventually("the leftover has got TERM", || dir.join("asked").exists());
    silence(&server);
    service.hold_back(10);
    assert_eq!(lock.wait(PATIENCE).expect("it ends").code(), Some(7));
}

#[test]
fn a_leader_whose_clock_is_sped_up_passes_no_key_on_early() {
    let service = TimeService::speeding_up(2);
    let cluster = service.cluster(1);
    let wire = &mut bare::connect(cluster.endpoint(1));
    let mut take = |key, ttl_ms, delay_ms| {
        let (began_ns, lease) = (now_ns(), bare::open_lease(wire, ttl_ms));
        let outcome = bare::outcome(wire, &lease.acquire_all(1, &[exclusive(key)], (0, delay_ms)));
        assert!(matches!(outcome, Outcome::Granted(_)), "{outcome:?}");
        ((key, began_ns, u64::from(ttl_ms + delay_ms)), lease)
    };
    let (expired, delayed) = (take("expired", 2_000, 0).0, take("delayed", 2_000, 1_000).0);
    let (forced, living) = take("forced", 2_000, 0);
    let mut force = cluster.command_line().expect("built");
    let output = force.args(["force-release", "forced", "--reason", "test"]).output();
    let is_held = !bare::key(wire, "forced").holders.is_empty();
    assert!(output.expect("it runs").status.success() || !is_held);

    let mut taken = vec![expired, delayed, forced];
    let mut early = Vec::new();
    until_within(cluster::PATIENCE, "all keys are free", || {
        bare::call(wire, &living.renew());
        taken.retain(|&(key, began_ns, at_least_ms)| {
            let info = bare::key(wire, key);
            let is_free = info.holders.is_empty() && info.delays.is_empty();
            let real_ms = real_ms_since(began_ns);
            early.extend((is_free && real_ms < at_least_ms).then_some((key, real_ms)));
            !is_free
        });
        taken.is_empty()
    });
    assert_eq!(early, []);
}

#[test]
fn a_leader_whose_clock_is_sped_up_keeps_the_whole_quarantine() {
    let service = TimeService::speeding_up(2);
    let mut cluster = service.cluster(1);
    let backup = cluster.path().join("backup");
    cluster.command_line().expect("built").args(["backup", "create"]).arg(&backup).succeeds();
    cluster.kill_all().expect("killed");
    remove_dir_all(cluster.data_dir(1)).expect("removed");
    let start = cluster.command(1).expect("a command");
    let mut restore = Command::new(start.get_program());
    restore.args(["restore", "--longest-ttl", "2s", "--from"]).arg(&backup);
    restore.args(start.get_args().skip(1)).succeeds();

    let began_ns = now_ns();
    service.start(&mut cluster);
    let wire = &mut bare::connect(cluster.endpoint(1));
    let lease = bare::open_lease(wire, 600_000);
    bare::grant(wire, &lease, 1, "k");
    let real_ms = real_ms_since(began_ns);
    assert!(real_ms >= 2_000, "granted after {real_ms} ms");
}

#[test]
fn the_age_of_a_stale_read_includes_the_time_that_the_clock_was_held_back() {
    let service = TimeService::idle();
    let mut cluster = service.cluster(3);
    let wire = &mut bare::connect(cluster.endpoint(1));
    let mut age_ms = || match bare::call(wire, &bare::get("k", Freshness::Stale)) {
        Reply::Keys(keys) => keys.age_ms,
        reply => panic!("{reply:?}"),
    };
    eventually("the age is known", || age_ms().is_some());
    for id in [2, 3] {
        cluster.kill(id).expect("killed");
    }
    service.hold_back(5);
    let age_ms = age_ms();
    assert!(age_ms >= Some(5 * 60_000), "{age_ms:?}");
}

//! What becomes of a lock and a wait when the servers or the program fail.

use std::fs;
use std::process::Stdio;
use std::thread::sleep;
use std::time::Duration;

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{PATIENCE, Spec, token_hash};
use leasehold_harness::process::Process;
use rustix::process::Signal;

use super::scene::{SHORT_TTL, Scene, User, one_node};
use super::servers::Servers;

/// A TTL that leaves time for a failover on a starved machine.
const FAILOVER_TTL: Duration = Duration::from_secs(10);

fn assert_survived(mut scene: Scene, fault: impl FnOnce(&mut Servers)) {
    let users = scene.users(FAILOVER_TTL, "");
    fault(&mut scene.servers);
    // After this time, only a renewal after the fault can have kept the locks.
    sleep(FAILOVER_TTL);
    for user in users {
        user.take_over(&scene.rival);
        user.assert_holds(&scene.rival);
    }
}

fn freeze_leader(servers: &mut Servers) {
    servers.cluster.signal(servers.leader(), Signal::STOP).expect("it runs");
}

#[test]
#[ignore = "external"]
fn locks_and_waits_survive_a_killed_leader() {
    let scene = Scene::new(Spec::default());
    assert_survived(scene, |servers| servers.cluster.kill(servers.leader()).unwrap());
}

#[test]
#[ignore = "external"]
fn locks_and_waits_survive_a_frozen_leader() {
    assert_survived(Scene::new(Spec::default()), freeze_leader);
}

#[test]
#[ignore = "external"]
fn locks_and_waits_survive_a_frozen_gateway_and_leader() {
    let mut scene = Scene::new(Spec::default());
    // Go has to begin at the gateway that will freeze.
    scene.servers.signal_gateway(1, Signal::KILL);
    assert_survived(scene, |servers| {
        servers.revive_gateway(1);
        freeze_leader(servers);
        servers.signal_gateway(0, Signal::STOP);
    });
}

#[test]
#[ignore = "external"]
fn locks_and_waits_survive_a_rolling_replacement_of_all_servers() {
    assert_survived(Scene::new(Spec::default()), |servers| {
        servers.roll_nodes();
        servers.roll_gateways();
    });
}

#[test]
#[ignore = "external"]
fn an_outage_stops_the_work_but_not_the_wait() {
    let mut scene = Scene::new(one_node());
    let users = scene.users(SHORT_TTL, "");
    scene.servers.signal_nodes(Signal::STOP);
    for user in &users {
        user.work.gives(&["lost"]);
    }
    scene.servers.signal_nodes(Signal::CONT);
    scene.servers.cluster.wait_ready(PATIENCE).unwrap();
    for user in &users {
        assert!(user.client.lock(&user.held_key, "").number() > user.lock.number());
        user.lock.ask("check").gives(&["lost"]);
        user.take_over(&scene.rival);
    }
}

#[test]
#[ignore = "external"]
fn a_paused_holder_sees_the_loss_at_its_first_check() {
    let scene = Scene::new(one_node());
    let users = scene.users(SHORT_TTL, "");
    let paused = scene.pause_programs();
    // The checks are ready to run before the libraries' own threads wake up.
    let succeed = |user: &User| (scene.rival.lock(&user.held_key), user.lock.ask("check"));
    let successions: Vec<_> = users.iter().map(succeed).collect();
    drop(paused);
    for (user, (successor, check)) in users.iter().zip(successions) {
        check.gives(&["lost"]);
        user.work.gives(&["lost"]);
        user.lock.ask("release").gives(&["lost"]);
        assert!(successor > user.lock.number());
        assert_eq!(scene.rival.holder(&user.held_key), Some(successor));
        user.take_over(&scene.rival);
    }
}

#[test]
#[ignore = "external"]
fn a_refused_identity_is_not_mistaken_for_an_outage() {
    const KNOWN: &str = "the-access-token-of-the-jobs-tenant";
    let mut spec = one_node().secure().unwrap();
    let (keys, without_tenant) = (spec.keys.clone().unwrap(), spec.permissions.clone().unwrap());
    let tenant = format!("[jobs]\nlock = ['jobs/*']\ntoken-sha256 = '{}'", token_hash(KNOWN));
    spec.permissions = Some(format!("{without_tenant}\n{tenant}"));
    let [known, unknown] = [KNOWN, "an-access-token-that-nobody-has-issued"].map(|token| {
        let (file, ca) = (keys.path(token), keys.path("ca.pem"));
        fs::write(&file, token).unwrap();
        format!("access-token-file={} ca={}", file.display(), ca.display())
    });
    let mut scene = Scene::new(spec);
    for driver in &scene.drivers {
        let addresses = scene.servers.addresses(driver.language);
        driver.connect(&addresses, SHORT_TTL, &unknown).gives(&["identity_refused"]);
    }
    let users = scene.users(SHORT_TTL, &known);
    for user in &users {
        user.client.lock("payroll/monthly", "").gives(&["permission_denied"]);
    }
    scene.servers.cluster.write_permissions(&without_tenant).unwrap();
    scene.servers.signal_nodes(Signal::HUP);
    for user in &users {
        user.work.gives(&["lost"]);
        user.wait.gives(&["identity_refused"]);
    }
}

#[test]
#[ignore = "external"]
fn locks_and_waits_survive_the_rotation_of_their_access_token() {
    const OLD: &str = "the-old-access-token-of-the-jobs-tenant";
    const NEW: &str = "the-new-access-token-of-the-jobs-tenant";
    let mut spec = Spec::default().secure().unwrap();
    let (keys, others) = (spec.keys.clone().unwrap(), spec.permissions.clone().unwrap());
    let permissions = |tokens: &[&str]| {
        let hashes: Vec<_> = tokens.iter().map(|token| token_hash(token)).collect();
        format!("{others}\nadmin = true\n[jobs]\nlock = ['jobs/*']\ntoken-sha256 = {hashes:?}")
    };
    let allow = |servers: &Servers, tokens: &[&str]| {
        let (policy, edition) = (keys.path("policy.toml"), keys.path("edition"));
        fs::write(&policy, permissions(tokens)).unwrap();
        let mut apply = servers.cluster.command_line().unwrap();
        apply.args(["policy", "apply", "--permissions"]).arg(policy);
        let output = apply.arg("--edition-file").arg(edition).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    spec.permissions = Some(permissions(&[OLD]));
    let (file, ca) = (keys.path("token"), keys.path("ca.pem"));
    fs::write(&file, OLD).unwrap();
    let scene = Scene::new(spec);
    let files = format!("access-token-file={} ca={}", file.display(), ca.display());
    let users = scene.users(FAILOVER_TTL, &files);
    let mut shell = scene.servers.cluster.command_line().unwrap();
    shell.env_remove("LEASEHOLD_CERT").env_remove("LEASEHOLD_CERT_KEY");
    shell.env("LEASEHOLD_ACCESS_TOKEN_FILE", &file).stdin(Stdio::piped());
    shell.args(["lock", "--ttl", "10s", "jobs/shell", "--", "cat"]);
    let mut shell = Process::spawn(shell).unwrap();
    until("the shell has its lock", || scene.rival.holder("jobs/shell").is_some());

    // The old token goes before most clients have noticed the new file.
    allow(&scene.servers, &[OLD, NEW]);
    fs::write(&file, NEW).unwrap();
    allow(&scene.servers, &[NEW]);
    sleep(FAILOVER_TTL);
    for user in users {
        user.take_over(&scene.rival);
        user.assert_holds(&scene.rival);
    }
    drop(shell.child().stdin.take());
    assert!(shell.wait(PATIENCE).unwrap().success());
}

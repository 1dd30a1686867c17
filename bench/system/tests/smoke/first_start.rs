//! Nodes that have lost all their disks grant nothing while the old locks may be valid.

use std::fs::{self, File};
use std::os::fd::AsRawFd as _;

use leasehold_harness::bare::until;
use leasehold_harness::process::beside_others;

use crate::init::ended;
use crate::revocation::assert_has;
use crate::site::Site;

const LOCK: &str = "lock ci/job --try -- true";

fn lose_all_disks(site: &mut Site, nodes: usize) {
    (1..=nodes).for_each(|id| site.kill(id));
    for id in 1..=nodes {
        fs::remove_dir_all(site.path(&format!("hosts/{}/data", site.node(id)))).expect("removed");
        site.revive(id);
    }
}

fn await_quarantine(site: &Site) {
    until("it waits", || site.ask("leaked", LOCK).1.contains("run `leasehold end-quarantine`"));
}

#[test]
#[ignore = "slow"]
fn slow_only_the_first_cluster_with_the_same_files_grants_at_once() {
    let _slot = beside_others();
    let mut site = Site::start(3);
    assert_eq!(site.ask("leaked", LOCK).0, 0);
    assert_has(&site.operate("end-quarantine"), "grants locks already");
    lose_all_disks(&mut site, 3);
    await_quarantine(&site);
    let (code, status) = site.ask("prod/clients/ops", "status --json");
    assert!(code == 122 && status.contains("quarantined"), "{status}");
    let remedy = "run `leasehold end-quarantine`";
    for line in ["status", "why ci/job"] {
        until(line, || site.ask("leaked", line).1.contains(remedy));
    }
    assert_has(&ended(site.on_host(2, "doctor")).1, remedy);
    assert_has(&site.ask("leaked", "end-quarantine").1, "needs admin");
    assert_has(&site.operate("end-quarantine"), "from now on");
    assert_eq!(site.ask("leaked", LOCK).0, 0);
}

#[test]
#[ignore = "slow"]
fn slow_a_file_that_the_node_cannot_delete_expires_and_a_restore_keeps_its_quarantine() {
    let _slot = beside_others();
    let mut site = Site::start(1);
    let own = site.path(&format!("hosts/{}", site.node(1)));
    site.operate(&format!("backup create {}", site.path("backup").display()));
    // Not even root can delete a file under the name that `/proc` has for its descriptor.
    let unused = site.path(&format!("prod/{}/first-start", site.node(1)));
    let open = File::open(&unused).expect("readable");
    let undeletable = format!("/proc/{}/fd/{}", std::process::id(), open.as_raw_fd());
    let text = fs::read_to_string(own.join("config.toml")).expect("text");
    let key = format!("first-start-file = '{undeletable}'\n# ");
    fs::write(own.join("config.toml"), text.replace("first-start-file", &key)).expect("written");
    lose_all_disks(&mut site, 1);
    site.await_health();
    assert_eq!(site.ask("leaked", LOCK).0, 0);
    assert!(unused.exists() && fs::remove_file(&undeletable).is_err());

    // Its hour has passed.
    fs::write(unused, "1700000000\n").expect("written");
    lose_all_disks(&mut site, 1);
    await_quarantine(&site);

    site.kill(1);
    fs::remove_dir_all(own.join("data")).expect("removed");
    assert_eq!(ended(site.on_host(1, "restore --from backup")).0, 0);
    site.revive(1);
    assert_has(&site.ask("prod/clients/ops", "end-quarantine --timeout 1m").1, "cannot be ended");
    assert_has(&site.ask("leaked", LOCK).1, "restored from a backup");
}

#[test]
#[ignore = "slow"]
fn slow_doctor_says_how_to_protect_an_older_configuration() {
    let _slot = beside_others();
    let site = Site::start(1);
    let advice = "set first-start-file";
    assert!(!ended(site.on_host(1, "doctor")).1.contains(advice));
    let config = site.path(&format!("hosts/{}/config.toml", site.node(1)));
    let text = fs::read_to_string(&config).expect("text");
    fs::write(config, text.replace("first-start-file", "# ")).expect("written");
    assert_has(&ended(site.on_host(1, "doctor")).1, advice);
}

#[test]
#[ignore = "slow"]
fn slow_a_token_floor_ahead_of_the_clock_gives_no_token_twice() {
    let _slot = beside_others();
    let mut site = Site::start(1);
    let config = site.path(&format!("hosts/{}/config.toml", site.node(1)));
    let text = fs::read_to_string(&config).expect("text").replace("first-start-file", "# ");
    fs::write(&config, format!("{text}token-floor = {}\n", 1_u64 << 60)).expect("written");
    let tokens = [(); 2].map(|()| {
        lose_all_disks(&mut site, 1);
        site.await_health();
        site.operate("lock k -- printenv LEASEHOLD_TOKEN").trim().parse::<u64>().expect("a token")
    });
    assert!(1 << 60 < tokens[0] && tokens[0] < tokens[1], "{tokens:?}");
    let advice = "the tokens are ahead of the clock";
    assert!(!ended(site.on_host(1, "doctor")).1.contains(advice));
    fs::write(config, text).expect("written");
    assert_has(&ended(site.on_host(1, "doctor")).1, advice);
}

#[test]
#[ignore = "slow"]
fn slow_the_warning_of_other_peers_ends_when_the_file_is_right() {
    let _slot = beside_others();
    let mut site = Site::start(3);
    let config = site.path(&format!("hosts/{}/config.toml", site.node(1)));
    let text = fs::read_to_string(&config).expect("text");
    assert_has(&text, "3=");
    site.stop(1);
    fs::write(&config, text.replace("3=", "4=")).expect("written");
    site.revive(1);
    let warns = || site.ask("prod/clients/ops", "status").1.contains("has other peers");
    until("status warns", warns);
    // `doctor` may report the view of a peer, which hears the warning one probe later.
    let remedy = "correct the setting that the warning names";
    until("doctor gives the remedy", || ended(site.on_host(2, "doctor")).1.contains(remedy));
    fs::write(&config, text).expect("written");
    until("the warning ends without a reload", || !warns());
}

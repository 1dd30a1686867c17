//! Nodes of `init --storage memory` lose their data, and no operator acts.

#![expect(clippy::disallowed_methods, reason = "real nodes run in real time")]

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use leasehold_harness::bare::until;
use leasehold_harness::pipe::Pipe;
use leasehold_harness::process::beside_others;
use leasehold_harness::stall;
use leasehold_server::identity::Heritage;
use serde_json::json;

use crate::init::ended;
use crate::revocation::assert_has;
use crate::site::Site;

const OPERATOR: &str = "prod/clients/ops";

fn in_memory(nodes: usize) -> Site {
    Site::start_in(tempfile::tempdir_in("/dev/shm").expect("a tmpfs"), nodes, " --storage memory")
}

fn data(site: &Site, id: usize) -> std::path::PathBuf {
    site.path(&format!("hosts/{}/data", site.node(id)))
}

fn empty(site: &mut Site, ids: &[usize]) {
    for id in ids {
        site.kill(*id);
    }
    for id in ids {
        fs::remove_dir_all(data(site, *id)).expect("removed");
        site.revive(*id);
    }
}

fn configure(site: &Site, id: usize, old: &str, new: &str) {
    let config = site.path(&format!("hosts/{}/config.toml", site.node(id)));
    let text = fs::read_to_string(&config).expect("text");
    assert_has(&text, old);
    fs::write(config, text.replace(old, new)).expect("written");
}

fn await_ready(site: &Site, ids: &[usize]) {
    until("they are ready", || ids.iter().all(|id| site.is_ready(*id)));
}

/// Runs `losses` while one client holds a lock with a TTL of 3 s, and another one takes locks in a loop.
fn beside_clients(nodes: usize, losses: impl Fn(&mut Site)) {
    let _slot = beside_others();
    stall::unless_stalled(stall::DEFAULT_ELECTION, || {
        let (mut site, is_over) = (in_memory(nodes), AtomicBool::new(false));
        let mut holder = Pipe::spawn(site.command("leaked", "pipe --ttl 3s"));
        holder.done(json!({ "op": "acquire", "key": "ci/held" }));
        let mut worker = Pipe::spawn(site.command("leaked", "pipe --timeout 30s"));
        let work = || {
            let mut last = 0;
            while !is_over.load(Ordering::Relaxed) {
                let token = token(&worker.done(json!({ "op": "acquire", "key": "ci/busy" })));
                assert!(token > std::mem::replace(&mut last, token));
                worker.done(json!({ "op": "release", "key": "ci/busy" }));
            }
        };
        std::thread::scope(|scope| {
            scope.spawn(work);
            let result =
                std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| losses(&mut site)));
            is_over.store(true, Ordering::Relaxed);
            result.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        });
        assert_ne!(holder.done(json!({ "op": "remaining", "key": "ci/held" }))["state"], "lost");
        site.await_health();
    });
}

fn token(reply: &serde_json::Value) -> u64 {
    reply["token"].to_string().trim_matches('"').parse().expect("a token")
}

#[test]
#[ignore = "slow"]
fn slow_thirty_nodes_in_turn_come_back_empty() {
    beside_clients(3, |site| {
        let mut times = Vec::new();
        for id in (1..=3).cycle().take(30) {
            empty(site, &[id]);
            let began = Instant::now();
            await_ready(site, &[id]);
            times.push(began.elapsed());
        }
        times.sort();
        println!("ready after {:?} at the median, and {:?} at most", times[15], times[29]);
        assert_has(&site.operate("member list"), "10003");
        assert!(!site.log(1).contains("empty: none; missing: node 2, 3"), "a false alarm");
        // The operator may still use the configured id.
        site.operate("transfer-leader --to 2");
        assert_has(&site.operate("status --wait-healthy"), "node 10002 leads");
        assert_has(&ended(site.on_host(3, "doctor")).1, "node 10003 is a member");
    });
}

#[test]
#[ignore = "slow"]
fn slow_two_of_five_come_back_empty_and_one_again_while_it_joins() {
    beside_clients(5, |site| {
        for pair in [[1, 2], [3, 5]] {
            empty(site, &pair);
            await_ready(site, &pair);
        }
        for _ in 0..3 {
            empty(site, &[4]);
            until("it is admitted", || data(site, 4).join("birth").exists());
        }
        await_ready(site, &[4]);
    });
}

#[test]
#[ignore = "slow"]
fn slow_a_removed_node_stays_out_and_a_lost_majority_is_named() {
    let _slot = beside_others();
    let mut site = in_memory(5);
    empty(&mut site, &[5]);
    await_ready(&site, &[5]);
    site.operate("member remove 5 --yes");
    empty(&mut site, &[5]);
    until("it is refused", || site.log(5).contains("was removed"));
    assert!(!site.is_ready(5) && !site.operate("member list").contains("2005"));

    empty(&mut site, &[1, 2]);
    until("the next step", || {
        site.ask(OPERATOR, "status").1.contains("restart node 3, 4 with an empty data-dir")
    });
}

#[test]
#[ignore = "slow"]
fn slow_all_nodes_lose_their_data_and_keep_every_guarantee() {
    const TTL: Duration = Duration::from_secs(12);
    let _slot = beside_others();
    let mut site = in_memory(3);
    site.run("tenant apply --dir prod");
    site.copy("prod", "stale");
    site.run("tenant revoke ci --dir prod");
    let mut follower = Pipe::spawn(site.command(OPERATOR, "pipe --ttl 2s --timeout 1m"));
    follower.done(json!({ "op": "acquire", "key": "first" }));
    let mut holder = Pipe::spawn(site.command(OPERATOR, "pipe --ttl 12s"));
    let valid_until = Instant::now() + TTL;
    let old = token(&holder.done(json!({ "op": "acquire", "key": "k" })));

    // They return with a lower limit of the TTL, and the founder has lost its keep-dir too.
    site.copy(&format!("hosts/{}/data", site.node(2)), "earlier");
    fs::remove_dir_all(data(&site, 1).with_file_name("keep")).expect("removed");
    (1..=3).for_each(|id| configure(&site, id, "ttl-max-s = 30", "ttl-max-s = 5"));
    empty(&mut site, &[1, 2, 3]);
    until("it waits", || site.ask(OPERATOR, "status").1.contains("in quarantine"));
    assert_has(&site.ask(OPERATOR, "end-quarantine --yes").1, "cannot be ended");
    let (code, text) = site.ask(OPERATOR, "lock k --ttl 5s --wait 1m -- printenv LEASEHOLD_TOKEN");
    assert!(code == 0 && Instant::now() > valid_until, "{text}");
    assert_has(&text, "in quarantine");
    let new = text.lines().find_map(|line| line.parse::<u64>().ok()).expect("a token");
    assert!(new > old && !site.admits("leaked"));
    // A client that selects the cluster by its name follows it.
    until("it follows", || follower.ask(json!({ "op": "acquire", "key": "second" }))["ok"] == true);

    // A node that dies before it has stored the end of the quarantine passes the whole length on.
    let kept_ttl_ms = |id| {
        let kept = Heritage::load(&data(&site, id).with_file_name("keep")).expect("readable");
        kept.map(|kept| kept.ttl_ms.max(kept.quarantine_ms / 1_000 * 1_000))
    };
    until("all keep the lower limit", || (1..=3).all(|id| kept_ttl_ms(id) == Some(5_000)));

    site.kill(2);
    fs::remove_dir_all(data(&site, 2)).expect("removed");
    fs::rename(site.path("earlier"), data(&site, 2)).expect("moved");
    let refusal = ended(site.on_host(2, "start --rejoin=false --ephemeral=false")).1;
    assert_has(&refusal, "its fencing tokens are too low");

    // The longer TTL has ended with the quarantine, and a copy of `prod` is only out of date.
    site.revive(2);
    await_ready(&site, &[2]);
    empty(&mut site, &[1, 2, 3]);
    await_ready(&site, &[1, 2, 3]);
    site.operate("lock k --ttl 5s --wait 20s -- true");
    site.run("tenant add late --dir stale --apply");
    assert!(!site.admits("leaked"));
}

#[test]
#[ignore = "slow"]
fn slow_a_revocation_works_beside_a_broken_keep_dir_and_is_stored_later() {
    let _slot = beside_others();
    let mut site = in_memory(3);
    site.run("tenant apply --dir prod");
    let drafts = [1, 2, 3].map(|id| data(&site, id).with_file_name("keep").join("policy.new"));
    let copies = || drafts.each_ref().map(|it| fs::read(it.with_extension("")).expect("a copy"));
    let before = copies();
    for draft in &drafts {
        fs::create_dir(draft).expect("it is in the way");
    }
    site.run("tenant revoke ci --dir prod");
    assert!(!site.admits("leaked") && site.admits(OPERATOR) && copies() == before);
    until("a warning", || site.ask(OPERATOR, "status").1.contains("cannot store"));
    for draft in &drafts {
        fs::remove_dir(draft).expect("removed");
    }
    until("the copies follow", || copies().iter().zip(&before).all(|(now, old)| now != old));

    // Its keep-dir belongs to an earlier cluster when node 3 comes back the second time.
    site.copy(&format!("hosts/{}/keep", site.node(3)), "earlier");
    (1..=3).for_each(|id| site.kill(id));
    for id in 1..=3 {
        fs::remove_dir_all(data(&site, id).with_file_name("keep")).expect("removed");
        fs::remove_dir_all(data(&site, id)).expect("removed");
        site.revive(id);
    }
    await_ready(&site, &[1, 2, 3]);
    let keep = data(&site, 3).with_file_name("keep");
    fs::remove_dir_all(&keep).expect("removed");
    fs::rename(site.path("earlier"), &keep).expect("moved");
    empty(&mut site, &[3]);
    await_ready(&site, &[3]);
    assert!(!keep.join("policy").exists() && !data(&site, 3).join("policy").exists());
}

#[test]
#[ignore = "extended"]
fn a_restored_policy_outranks_a_higher_edition_of_another_line() {
    let _slot = beside_others();
    let mut site = in_memory(3);
    let keep = |site: &Site, id| data(site, id).with_file_name("keep");
    let back_up =
        |site: &Site, name| site.operate(&format!("backup create {}", site.path(name).display()));
    // Each restore moves to the other one of two sites, which have their own `keep-dir`.
    let restore = |site: &mut Site, name: &str| {
        for id in 1..=3 {
            site.kill(id);
            fs::remove_dir_all(data(site, id)).expect("removed");
            fs::rename(keep(site, id), keep(site, id).with_extension(name)).expect("moved");
            if name == "b" {
                fs::rename(keep(site, id).with_extension("a"), keep(site, id)).expect("moved");
            }
        }
        crate::init::succeeds(site.on_host(1, &format!("restore --from {name} --longest-ttl 1s")));
        (1..=3).for_each(|id| site.revive(id));
        site.await_health();
    };
    site.run("tenant apply --dir prod");
    back_up(&site, "a");
    site.copy("prod", "other");
    for tenant in ["one", "two", "three"] {
        site.run(&format!("tenant add {tenant} --dir prod --apply"));
    }
    restore(&mut site, "a");
    site.run("tenant revoke ci --dir other");
    back_up(&site, "b");
    restore(&mut site, "b");
    assert!(!site.admits("leaked") && !site.admits("prod/clients/three"));
}

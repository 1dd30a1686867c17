//! The bytes with which a node finds its cluster: the typed questions on lane 4, every variant of
//! their answers, and the files that record what was decided.
//!
//! Within an example, fields of one type differ, so that a change of their order shows.

use std::fmt::Debug;
use std::fs;
use std::path::Path;

use data_encoding::HEXLOWER;
use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::process::beside_others;
use leasehold_harness::proxy::Recording;
use leasehold_protocol::birth::{BirthMember, BirthRecord, Plan, Restored};
use leasehold_protocol::codec::{self, Body};
use leasehold_protocol::health::{HealthReply, Problem};
use leasehold_protocol::ids::{ClusterId, DiskId, NodeId};
use leasehold_protocol::peer::{self, PeerHello};
use leasehold_server::admin::Setting;
use leasehold_server::config::{self, Config};
use leasehold_server::identity::{
    DataDir, Edition, Heritage, Offer, PendingRestore, Report, RestorePlan, Roster, Settings, Stage,
};
use leasehold_server::raft::peers::{Findings, Question, Statement, Verdict};

use crate::listing::Listing;
use crate::rejoin::{frames, hex, recordings};
use crate::run::spec;

const LANE: u8 = 4;
const DISK: DiskId = DiskId([3; 16]);
const RESTORED: Restored =
    Restored { from: ClusterId([6; 16]), lease_base: 11, revision_base: 12, quarantine_ms: 13_000 };

/// Lists the bytes of a value, which must also be read as that value.
fn add<T: Body + Debug + PartialEq>(listing: &mut Listing, subject: &str, value: &T) {
    assert_eq!(&codec::decode::<T>(&codec::encode(value)).expect(subject), value);
    listing.add(subject, hex(value));
}

fn member() -> BirthMember {
    BirthMember {
        node: NodeId(1003),
        disk: DISK,
        peer_addr: "c.example:7401".into(),
        client_addr: "c:7400".into(),
    }
}

fn record() -> BirthRecord {
    BirthRecord {
        cluster: ClusterId([7; 16]),
        name: "golden".into(),
        members: vec![member()],
        shards: 2,
        key_hash: 1,
        token_base: 1 << 60,
        restored: Some(RESTORED),
    }
}

fn heritage() -> Heritage {
    let plan = RestorePlan { token_floor: 1 << 62, restored: RESTORED };
    Heritage {
        name: "golden".into(),
        cluster: ClusterId([7; 16]),
        token_base: 1 << 60,
        ancestors: vec![(ClusterId([6; 16]), 4), (ClusterId([5; 16]), 2)],
        roster: Some(Roster {
            version: 9,
            voters: vec![(NodeId(1), "a.example:7401".into())],
            next: vec![(NodeId(2), "b:7401".into())],
        }),
        token_bound: 1 << 61,
        dated_ms: 1_700_000_000_000,
        ttl_ms: 30_000,
        quarantine_ms: 31_000,
        policy: Edition { number: 5, upload: 77 },
        restore: Some(PendingRestore { plan, ttl_ms: 32_000 }),
        restored_floor: 1 << 59,
    }
}

fn empty_report() -> Report {
    Report {
        member: member(),
        plan: Plan { name: "golden".into(), nodes: vec![NodeId(3)], shards: 2, key_hash: 1 },
        settings: None,
        stage: Stage::Empty,
        lacks_vote: false,
        has_quorum: false,
        heritage: Heritage::none("golden"),
        fault: None,
        has_consent: false,
        offer: Offer::default(),
    }
}

fn add_reports(listing: &mut Listing) {
    let settings = Settings { ttl_ms_max: 30_000, token_floor: 1 << 58, ..Settings::default() };
    for (name, settings) in [
        ("join", Settings { join: true, ..settings }),
        ("rejoin", Settings { rejoin: true, ..settings }),
        ("keep-dir", Settings { has_keep_dir: true, ..settings }),
        ("ephemeral", Settings { is_ephemeral: true, ..settings }),
    ] {
        add(listing, &format!("settings with {name}"), &settings);
    }
    let member = Report {
        settings: Some(settings),
        stage: Stage::Member(Some(record())),
        has_quorum: true,
        heritage: heritage(),
        fault: Some("the disk is full".into()),
        offer: Offer { id: Some(NodeId(2002)), refusal: Some("another change runs".into()) },
        ..empty_report()
    };
    for (name, report) in [
        ("an empty node", empty_report()),
        (
            "a founder",
            Report { stage: Stage::Promised(record()), has_consent: true, ..empty_report() },
        ),
        (
            "a member without a record",
            Report { stage: Stage::Member(None), lacks_vote: true, ..empty_report() },
        ),
        ("a member", member),
    ] {
        add(listing, &format!("report of {name}"), &Statement::Start(Box::new(report)));
    }
}

fn add_findings(listing: &mut Listing) {
    for (name, verdict) in [
        ("no cluster", Verdict::NoCluster),
        ("untold", Verdict::Untold),
        ("unknown", Verdict::Unknown),
        ("member", Verdict::Member),
        ("other disk", Verdict::OtherDisk),
        ("removed", Verdict::Removed),
    ] {
        let findings = Findings { verdict, health: None, tls: Vec::new(), reason: None };
        add(listing, &format!("findings: {name}"), &Statement::Doctor(findings));
    }
    let problems = vec![Problem {
        kind: "unreachable".into(),
        nodes: vec![NodeId(2)],
        degrades: true,
        text: "node 2 is silent".into(),
    }];
    let findings = Findings {
        verdict: Verdict::Member,
        health: Some(HealthReply { may_fail: 2, is_confirmed: true, problems, nodes: Vec::new() }),
        tls: vec![Setting {
            name: "tls-crl".into(),
            digest: 21,
            version: (22, 23),
            shown: "two certificates".into(),
            guards_access: true,
        }],
        reason: Some("it waits for node 2".into()),
    };
    add(listing, "findings with every field", &Statement::Doctor(findings));
}

#[test]
fn questions_and_statements_keep_their_bytes() {
    let mut listing = Listing::default();
    for (name, question) in [
        ("start", Question::Start((NodeId(1003), DISK), 30_000)),
        ("policy", Question::Policy),
        ("doctor", Question::Doctor((NodeId(1003), DISK))),
    ] {
        add(&mut listing, &format!("question: {name}"), &question);
    }
    add(&mut listing, "statement: policy", &Statement::Policy(b"a policy".to_vec()));
    add_reports(&mut listing);
    add_findings(&mut listing);
    listing.check("inquiries");
}

#[test]
fn founders_send_those_bodies_on_lane_4() {
    let _slot = beside_others();
    let cluster = Cluster::start_with(Spec { proxied_peers: true, ..spec(3) }, |cluster| {
        cluster.links().peers().for_each(|(_, proxy)| proxy.record());
        Ok(())
    });
    let cluster = cluster.expect("a cluster");
    let first = recordings(&cluster).find_map(|recording| inquiry(&recording));
    assert!(matches!(first, Some((Question::Start(..), Statement::Start(_)))), "{first:?}");
}

/// Returns the connection's question and its answer, if it has both.
fn inquiry(recording: &Recording) -> Option<(Question, Statement)> {
    let (_, hello) = frames(&recording.to_server, peer::HELLO).pop()?;
    if codec::decode::<PeerHello>(&hello).expect("a hello").lane != LANE {
        return None;
    }
    let (_, question) = frames(&recording.to_server, peer::ENVELOPE).pop()?;
    let (_, answer) = frames(&recording.to_client, peer::REPLY).pop()?;
    Some((
        codec::decode(&question).expect("a question"),
        codec::decode(&answer).expect("an answer"),
    ))
}

fn config_with_data_in(dir: &Path) -> Config {
    let mut settings = config::Settings::new();
    settings.add_flag("node-id", "3");
    settings.add_flag("data-dir", dir.to_str().expect("a path in UTF-8"));
    Config::resolve(&settings).expect("valid settings")
}

/// No captured directory has the two marks or a pending restore, because a start consumes them.
#[test]
fn files_for_the_next_start_keep_their_bytes() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let config = config_with_data_in(dir.path());
    DataDir::give_consent(&config).expect("writable");
    DataDir::discard(&config, NodeId(1003)).expect("writable");
    heritage().store(dir.path()).expect("writable");
    let mut listing = Listing::default();
    for name in ["consent", "discarded", "heritage"] {
        listing.add(name, HEXLOWER.encode(&fs::read(dir.path().join(name)).expect(name)));
    }
    listing.check("start-files");
}

/// Release 0.8.0 leaves this empty file. A node that overlooked it would serve a replaced cluster.
#[test]
fn the_mark_of_a_superseded_node_keeps_its_name() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let config = config_with_data_in(dir.path());
    let data_dir = DataDir::open(&config).expect("writable");
    assert!(!data_dir.is_superseded().expect("readable"));
    fs::write(dir.path().join("superseded"), "").expect("writable");
    assert!(data_dir.is_superseded().expect("readable"));
}

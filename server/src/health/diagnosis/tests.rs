use super::*;
use crate::health::reports::samples::{change_links, healthy, steady};

const MARGIN: Duration = Duration::from_millis(6);

fn of(reports: &[NodeHealth], nodes: u64) -> Diagnosis {
    diagnose(reports.to_vec(), &[(1..=nodes).map(NodeId).collect()], &[], MARGIN)
}

fn may_stop(reports: &[NodeHealth], nodes: u64, me: u64) -> bool {
    let voters = [(1..=nodes).map(NodeId).collect()];
    quorum::can_spare(&voters, &[NodeId(me)], &of(reports, nodes).doubts).is_ok()
}

/// Returns how many nodes may fail, and the problems.
fn summary(reports: &[NodeHealth], nodes: u64) -> (u32, String) {
    let reply = of(reports, nodes).reply;
    let texts: Vec<_> =
        reply.problems.iter().map(|it| format!("{}: {}", it.kind, it.text)).collect();
    (reply.may_fail, texts.join("\n"))
}

fn silence(link: &mut LinkHealth) {
    (link.silent_ms, link.round_trip_us) = (9_000, steady(9_000_000));
}

#[test]
fn a_healthy_cluster_may_lose_a_minority() {
    for (nodes, may_fail) in [(1, 0), (2, 0), (3, 1), (4, 1), (5, 2)] {
        assert_eq!(summary(&healthy(nodes), nodes), (may_fail, String::new()));
        assert!(of(&healthy(nodes), nodes).reply.is_confirmed);
        assert_eq!(may_stop(&healthy(nodes), nodes, 1), nodes > 2);
    }
}

#[test]
fn a_broken_link_between_followers_makes_the_third_node_indispensable() {
    let mut reports = healthy(3);
    silence(&mut reports[2].links[1]);
    let text = "broken_link: the link between nodes 2 and 3 is broken";
    assert_eq!(summary(&reports, 3), (0, text.to_owned()));
    assert_eq!([1, 2, 3].map(|me| may_stop(&reports, 3, me)), [false, true, true]);
    let mut reports = healthy(5);
    change_links(&mut reports, 2, &[3], silence);
    assert_eq!(summary(&reports, 5), (1, text.to_owned()));
}

#[test]
fn what_is_overdue_forbids_a_restart_before_it_is_a_problem() {
    let (mut silent, mut syncing, mut unmet) = (healthy(3), healthy(3), healthy(3));
    silent[1].links[1].silent_ms = millis(OVERDUE);
    syncing[1].unfinished_sync_ms = millis(OVERDUE);
    unmet[1].links[1].baseline_us = None;
    for reports in [silent, syncing, unmet] {
        assert_eq!(summary(&reports, 3), (1, String::new()));
        assert!(!of(&reports, 3).reply.is_confirmed && !may_stop(&reports, 3, 1));
        assert!(answer_client(&of(&reports, 3), false).problems[0].text.contains(" 2 "));
    }
}

#[test]
fn nodes_that_have_closed_their_connections_do_not_count_whatever_they_have_reported() {
    let voters = [(1..=5).map(NodeId).collect()];
    let diagnosis = diagnose(healthy(5), &voters, &[NodeId(4), NodeId(5)], MARGIN);
    assert_eq!(diagnosis.doubts, [4, 5].map(NodeId).map(Flaw::Silent));
    assert_eq!(diagnosis.reply.may_fail, 0);
}

#[test]
fn the_worst_shard_decides() {
    let voters = [3, 4].map(|nodes| (1..=nodes).map(NodeId).collect());
    let diagnosis = diagnose(healthy(3), &voters, &[], MARGIN);
    assert_eq!((diagnosis.reply.is_confirmed, diagnosis.reply.may_fail), (false, 0));
}

#[test]
fn the_links_of_a_dead_or_just_restarted_node_are_not_broken() {
    let mut reports = healthy(3);
    change_links(&mut reports, 3, &[1, 2], silence);
    assert_eq!(summary(&reports[..2], 3), (0, String::new()));
    reports[2].uptime_ms = 100;
    assert_eq!(summary(&reports, 3).1, "");
}

#[test]
fn a_node_of_an_earlier_release_works_as_long_as_it_answers() {
    let mut reports = healthy(3);
    reports.pop();
    assert_eq!(summary(&reports, 3), (1, String::new()));
    assert!(of(&reports, 3).reply.is_confirmed);
    change_links(&mut reports, 2, &[3], silence);
    assert_eq!(summary(&reports, 3).1, "broken_link: the link between nodes 2 and 3 is broken");
}

#[test]
fn a_node_with_a_hung_disk_does_not_count() {
    let mut reports = healthy(3);
    (reports[1].unfinished_sync_ms, reports[1].sync_us) = (7_200, steady(6_000_000));
    let text = "hung_disk: the disk of node 2 hangs: a sync has taken 7 s so far";
    assert_eq!(summary(&reports, 3), (0, text.to_owned()));
    assert_eq!([1, 2].map(|me| may_stop(&reports, 3, me)), [false, true]);
}

#[test]
fn slowness_is_named_with_its_cause() {
    let slow = |link: &mut LinkHealth| link.round_trip_us = steady(30_000);
    let with = |change: &dyn Fn(&mut [NodeHealth])| {
        let mut reports = healthy(3);
        change(&mut reports);
        summary(&reports, 3).1
    };
    assert_eq!(
        with(&|reports| change_links(reports, 2, &[3], slow)),
        "slow_link: the link between nodes 2 and 3 is slow: a round trip takes 30ms"
    );
    assert_eq!(
        with(&|reports| change_links(reports, 2, &[1, 3], slow)),
        "slow_network: the network of node 2 is slow: a round trip takes 30ms"
    );
    assert_eq!(
        with(&|reports| {
            change_links(reports, 2, &[1, 3], slow);
            change_links(reports, 2, &[1, 3], |link| link.loss_permille = steady(100));
        }),
        "lossy_network: the network of node 2 is lossy: 10 % of the packets are lost"
    );
    assert_eq!(
        with(&|reports| {
            change_links(reports, 2, &[1, 3], slow);
            reports[1].pause_us = steady(45_000);
        }),
        "pauses: node 2 pauses: requests wait 45ms for it on average"
    );
    assert_eq!(
        with(&|reports| reports[2].sync_us = steady(100_000)),
        "slow_disk: the disk of node 3 is slow: a sync takes 100ms"
    );
}

#[test]
fn distance_and_equal_slowness_are_no_problems() {
    let mut far = healthy(3);
    change_links(&mut far, 3, &[1, 2], |link| {
        (link.round_trip_us, link.baseline_us) = (steady(42_000), Some(40_000));
    });
    let mut slow = healthy(3);
    for report in &mut slow {
        (report.pause_us, report.sync_us) = (steady(40_000), steady(100_000));
        report.links.iter_mut().for_each(|link| link.round_trip_us = steady(120_000));
    }
    assert_eq!([summary(&far, 3), summary(&slow, 3)], [(1, String::new()), (1, String::new())]);
}

#[test]
fn a_zone_is_a_risk_if_the_other_zones_have_no_quorum() {
    let in_zones = |zones: &str| {
        let mut reports = healthy(5);
        for (report, zone) in reports.iter_mut().zip(zones.chars()) {
            report.zone = zone.to_string();
        }
        reports
    };
    let risk = |zone| format!("zone_risk: losing zone {zone} would lose the quorum");
    assert_eq!(summary(&in_zones("aabbc"), 5), (2, String::new()));
    assert_eq!(summary(&in_zones("aaabc"), 5), (2, risk("a")));
    assert!(!of(&in_zones("aaabc"), 5).reply.problems[0].degrades);
    let mut reports = in_zones("aabbc");
    reports[4].is_ready = false;
    assert_eq!(summary(&reports, 5), (1, [risk("a"), risk("b")].join("\n")));
}

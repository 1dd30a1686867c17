use std::fs::File;
use std::io::{BufRead as _, BufReader, Lines, PipeReader};
use std::time::Duration;

use leasehold_core::{Change, KeyCounts};
use leasehold_protocol::ids::{ClusterId, Mode, NodeId, Revision, ShardId, Token};
use leasehold_protocol::limits::{AUDIT_QUEUE_LEN_MAX, AUDIT_ROWS_MAX};
use serde_json::Value;

use super::*;
use crate::admin::GroupRow;

fn audited(prefixes: &str) -> (Audited, &'static Log, Lines<BufReader<PipeReader>>) {
    let (reader, writer) = std::io::pipe().unwrap();
    let log = Box::leak(Box::new(Log::new(writer)));
    (writing_to(log, prefixes), log, BufReader::new(reader).lines())
}

fn writing_to(log: &'static Log, prefixes: &str) -> Audited {
    let source =
        Source { cluster: ClusterId([1; 16]), node: NodeId(1), shard: ShardId(0), shards: 1 };
    let prefixes = Prefixes::parse(prefixes).unwrap();
    Audited::new(prefixes.clone(), prefixes, source, log)
}

fn grant(audited: &mut Audited, key: &str, number: u64) {
    let (key, lease, token) = (key.as_bytes().into(), LeaseId(1), Token(number));
    let what = What::Locked { key, lease, mode: Mode::EXCLUSIVE, token };
    let label = Some("a\n\u{202e}\"b".as_bytes().into());
    let list = vec![Change { revision: Revision(number), what, label, value: None }];
    let changes = Changes { list, ended_holds: Vec::new() };
    audited.applied(&State::new(ShardId(0)), &changes, true, |_| None);
}

#[test]
fn a_gap_begins_where_the_lines_for_a_slow_reader_end() {
    let (mut audited, log, mut lines) = audited("a/");
    let count = AUDIT_QUEUE_LEN_MAX as u64 + 5_000;
    (1..=count).for_each(|number| grant(&mut audited, "a/k", number));
    let reader = std::thread::spawn(move || {
        for number in 1.. {
            let text = lines.next().unwrap().unwrap();
            assert!(text.is_ascii(), "{text}");
            let line: Value = serde_json::from_str(&text).unwrap();
            if line["event"] == "gap" {
                return (number - 1, line);
            }
            assert_eq!(line["revision"], number);
            assert_eq!(line["holder"], "a\n\u{202e}\"b");
        }
        unreachable!()
    });
    log.wait(Duration::MAX);
    grant(&mut audited, "a/k", count + 1);
    audited.record.end_gap(Revision(count + 1), 0);
    let (written, gap) = reader.join().unwrap();
    assert!((AUDIT_QUEUE_LEN_MAX as u64..count).contains(&written), "{written}");
    assert_eq!((&gap["cause"], &gap["after"]), (&"slow_reader".into(), &written.into()));
    assert_eq!(gap["revision"], count + 1);
}

#[test]
fn lines_that_the_output_refuses_are_a_gap() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("pipe");
    rustix::fs::mkfifoat(rustix::fs::CWD, &path, rustix::fs::Mode::RWXU).unwrap();
    let open = || BufReader::new(File::options().read(true).write(true).open(&path).unwrap());
    let reader = open();
    let log = &*Box::leak(Box::new(Log::new(File::options().write(true).open(&path).unwrap())));
    let mut audited = writing_to(log, "a/");
    let mut step = |number| {
        grant(&mut audited, "a/k", number);
        log.wait(Duration::MAX);
        audited.record.end_gap(Revision(number), 0);
        log.wait(Duration::MAX);
    };
    step(1);
    drop(reader);
    (2..=3).for_each(&mut step);
    let reader = open();
    (4..=6).for_each(&mut step);
    let lines = reader.lines().filter_map(|line| serde_json::from_str(&line.unwrap()).ok());
    let lines: Vec<Value> = lines.take(3).collect();
    assert_eq!(lines.iter().map(|line| &line["revision"]).collect::<Vec<_>>(), [1, 5, 6]);
    assert_eq!((&lines[1]["cause"], &lines[1]["after"]), (&"failed_write".into(), &1.into()));
}

#[test]
fn each_prefix_has_its_own_rows() {
    let ((mut audited, _, _lines), state) = (audited("a/,b/"), State::new(ShardId(0)));
    grant(&mut audited, "b/retired", 1);
    assert!(audited.rows(&state)[1].keys.is_empty(), "an old entry makes no row");
    for number in 1..=2 * AUDIT_ROWS_MAX as u64 {
        grant(&mut audited, &format!("a/{number}"), number);
    }
    for key in ["b/leader", "c/secret", "b/leader"] {
        grant(&mut audited, key, 1);
    }
    let rows = audited.rows(&state);
    assert_eq!([0, 1].map(|place| rows[place].keys.len()), [AUDIT_ROWS_MAX, 1]);
    assert_eq!((&*rows[1].keys[0].0, rows[1].keys[0].1.grants), ("b/leader", 2));
}

#[test]
fn a_group_has_one_row_that_outlasts_its_workers() {
    let mut table = Table::new(&Prefixes::parse("g,h/{group}/1").unwrap());
    let mut update = |place, key: &str, holders, limit| {
        table.update(place, key, KeyCounts { holders, waiters: 0, limit }, false);
        table.rows(0)
    };
    update(0, "g/{group}/size", 1, 3);
    update(0, "g/{group}/worker-00000000000000ff", 1, 0);
    update(0, "g/{group}/7", 1, 0);
    let rows = update(0, "g/{group}/2", 1, 0);
    assert_eq!(
        (rows[0].keys.len(), rows[0].groups[0].1),
        (0, GroupRow { partitions: 3, idle: 2, failing: 0 })
    );
    update(0, "g/{group}/2", 0, 0);
    assert_eq!(update(0, "g/{group}/size", 0, 0)[0].groups[0].1.idle, 3);
    let rows = update(1, "h/{group}/1", 1, 0);
    assert_eq!((rows[1].keys.len(), rows[1].groups.len()), (1, 0), "a part is no group");
}

#[test]
fn a_partition_fails_only_if_the_signs_go_on_for_a_minute() {
    let mut failures = failures::Failures::default();
    // Partition 1 fails once, 2 is killed at two moves, 3 takes its worker down each time, and 4 is restarted in place.
    failures.set_named(Token(1), vec![1, 4]);
    let counts = (0..=24).map(|mark| {
        let now_ms = mark * 10_000;
        match mark {
            4 => failures.set_named(Token(1), vec![4]),
            12 => failures.set_named(Token(1), Vec::new()),
            0 | 5 => failures.note(2, now_ms),
            _ => {}
        }
        if mark % 3 == 0 && mark <= 15 {
            failures.note(3, now_ms);
        }
        failures.count(now_ms)
    });
    let counts: String = counts.map(|count| count.to_string()).collect();
    assert_eq!(counts, "0000002222222222221111000");
}

//! Seeded histories, whose logs lose lines, files and nodes. Each answer must be right or unknown.

use std::fs::File;
use std::io::{Read as _, Seek as _};
use std::ops::Range;
use std::time::Duration;

use leasehold_core::{BatchView, BatchWriter};
use leasehold_protocol::command::Command;
use leasehold_protocol::ids::{ClusterId, Mode, NodeId, Secret, ShardId, Token};
use leasehold_record::{Answer, Doubt, Reader};
use leasehold_testkit::plain::{caller, opened};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};

use super::*;

const KEYS: [&str; 5] = ["a/quiet", "a/busy", "a/shared", "b/sometimes", "c/never"];
const START_MS: u64 = 1_800_000_000_000;
const MINUTE_MS: u64 = 60_000;
const SECRET: Secret = Secret([1; 16]);

/// One cluster's log, and the holders of `KEYS` after each entry.
struct Cluster {
    id: ClusterId,
    state: State,
    entries: Vec<(u64, Command, [Vec<u64>; KEYS.len()])>,
    leases: Vec<LeaseId>,
}

impl Cluster {
    fn new(id: u8, at_ms: u64) -> Self {
        let (state, entries, leases) = (State::new(ShardId(0)), Vec::new(), Vec::new());
        let mut cluster = Self { id: ClusterId([id; 16]), state, entries, leases };
        cluster.commit(at_ms, Command::Begin { token_base: Token(at_ms) });
        cluster
    }

    fn commit(&mut self, at_ms: u64, command: Command) -> leasehold_protocol::outcome::Outcome {
        let outcome = self.state.apply(at_ms, &command, &mut Vec::new());
        let holders = KEYS.map(|key| {
            let mut tokens: Vec<_> =
                self.state.key_info(key.as_bytes()).holders.iter().map(|it| it.token.0).collect();
            tokens.sort_unstable();
            tokens
        });
        self.entries.push((at_ms, command, holders));
        outcome
    }

    /// Returns the session, which waits if the key is taken.
    fn acquire(&mut self, at_ms: u64, key: &str) -> LeaseId {
        let open = Command::Open { ttl_ms: 10_000, secret: SECRET, label: b"host".to_vec() };
        let lease = opened(&self.commit(at_ms, open));
        let mode = if key == "a/shared" { Mode::SHARED } else { Mode::EXCLUSIVE };
        let (caller, key, value) = (caller(lease, SECRET, 1, 0), key.into(), Vec::new());
        self.commit(
            at_ms,
            Command::Acquire { caller, key, mode, own: None, value, wait_ms: u32::MAX },
        );
        lease
    }

    /// Commits an entry for each mark, and work in between.
    fn run(&mut self, rng: &mut StdRng, time: Range<u64>, activity: f64) {
        for mark_ms in time.step_by(10_000) {
            self.commit(mark_ms, Command::HandOver);
            let mut at_ms = mark_ms;
            while rng.random_bool(activity) {
                at_ms = rng.random_range(at_ms..mark_ms + 10_000);
                if self.leases.len() > rng.random_range(..6_usize) {
                    let lease = self.leases.swap_remove(rng.random_range(..self.leases.len()));
                    self.commit(at_ms, Command::Expire { lease });
                } else {
                    let lease = self.acquire(at_ms, KEYS[rng.random_range(1..KEYS.len())]);
                    self.leases.push(lease);
                }
            }
        }
    }

    fn span(&self) -> Range<u64> {
        self.entries[0].0..self.entries.last().unwrap().0
    }

    fn holders(&self, key: usize, at_ms: u64) -> &[u64] {
        &self.entries[self.entries.partition_point(|entry| entry.0 <= at_ms) - 1].2[key]
    }
}

/// A log whose lines can be read back.
struct Output(&'static Log, File);

impl Output {
    fn new() -> Self {
        let file = tempfile::tempfile().unwrap();
        Self(Box::leak(Box::new(Log::new(file.try_clone().unwrap()))), file)
    }

    /// Returns the lines of a process that begins with a snapshot before these entries, and applies them.
    fn of_process(
        &mut self,
        rng: &mut StdRng,
        cluster: &Cluster,
        prefixes: &str,
        entries: Range<usize>,
    ) -> Vec<String> {
        let source = Source { cluster: cluster.id, node: NodeId(1), shard: ShardId(0), shards: 1 };
        let prefixes = Prefixes::parse(prefixes).unwrap();
        let mut audited = Audited::new(prefixes, Prefixes::default(), source, self.0);
        let mut state = State::new(ShardId(0));
        for (index, (at_ms, command, _)) in cluster.entries[..entries.end].iter().enumerate() {
            if index == entries.start && index > 0 {
                audited.installed(&state, *at_ms);
            }
            let (mut batch, mut changes) = (BatchWriter::new(*at_ms), Changes::default());
            batch.push(command);
            let batch = batch.finish();
            state.apply_archived(
                usize::MAX,
                *at_ms,
                BatchView::of(&batch).unwrap().commands[0],
                &mut changes,
            );
            if entries.contains(&index) {
                audited.dated(*at_ms, || *at_ms);
                audited.applied(&state, &changes, true, |_| None);
                if rng.random_bool(0.7) {
                    // A node that lags behind writes its census later.
                    audited.resume(&state, at_ms + rng.random_range(..MINUTE_MS));
                }
            }
        }
        self.0.wait(Duration::MAX);
        let mut text = String::new();
        self.1.rewind().and_then(|()| self.1.read_to_string(&mut text)).unwrap();
        self.1.set_len(0).and_then(|()| self.1.rewind()).unwrap();
        text.lines().map(str::to_owned).collect()
    }

    /// Returns the lines of a node that restarts, from a snapshot that is older or newer than what it had applied.
    fn of_node(&mut self, rng: &mut StdRng, cluster: &Cluster, prefixes: &[&str]) -> Vec<String> {
        let (mut lines, mut start, len) = (Vec::new(), 0, cluster.entries.len());
        while start < len {
            let end = rng.random_range(start + 1..2 * len).min(len);
            let prefixes = prefixes.choose(rng).unwrap();
            lines.extend(self.of_process(rng, cluster, prefixes, start..end));
            start =
                if end == len { len } else { rng.random_range(end.saturating_sub(20)..end + 10) };
        }
        lines
    }
}

fn ask(lines: &[String], key: &str, at_ms: u64) -> Answer {
    let mut reader = Reader::new(key.to_owned(), at_ms, None);
    for line in lines {
        reader.read(line);
    }
    reader.answer()
}

fn tokens(answer: &Answer) -> Option<Vec<u64>> {
    match answer {
        Answer::Held(holds) => {
            assert!(holds.iter().all(|hold| !hold.lines.is_empty()), "{answer:?}");
            Some(holds.iter().map(|hold| hold.token).collect())
        }
        Answer::Nobody => Some(Vec::new()),
        Answer::Unknown { .. } => None,
    }
}

fn damage(rng: &mut StdRng, lines: &mut Vec<String>) {
    for _ in 0..rng.random_range(0..3) {
        let start = rng.random_range(..=lines.len());
        lines.drain(start..rng.random_range(start..=lines.len()));
    }
    let loss = *[0.0, 0.01, 0.1].choose(rng).unwrap();
    lines
        .retain(|line| !rng.random_bool(if line.contains("\"mark\"") { loss / 4.0 } else { loss }));
    if let Some(torn) = lines.last_mut() {
        torn.truncate(rng.random_range(..=torn.len()));
    }
}

#[test]
fn an_answer_from_damaged_logs_is_right_or_unknown() {
    let (mut output, mut counts) = (Output::new(), [0; 3]);
    for seed in 0..60 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let (mut clusters, mut now_ms) = (Vec::new(), START_MS + 55 * MINUTE_MS);
        // All disks are lost between two clusters, and one has outages.
        for id in 1..=rng.random_range(1..3) {
            let mut cluster = Cluster::new(id, now_ms);
            cluster.acquire(now_ms, KEYS[0]);
            for _ in 0..2 {
                cluster.run(rng, now_ms..now_ms + 3 * MINUTE_MS, 0.6);
                now_ms += rng.random_range(3..5) * MINUTE_MS;
            }
            clusters.push(cluster);
        }
        let mut lines = Vec::new();
        for _ in 0..rng.random_range(1..=3) {
            let of = |cluster| output.of_node(rng, cluster, &["a/,b/", "a/,b/", "a/"]);
            let mut of_node: Vec<_> = clusters.iter().flat_map(of).collect();
            damage(rng, &mut of_node);
            lines.extend(of_node);
        }
        lines.shuffle(rng);
        for _ in 0..20 {
            let near = clusters.choose(rng).unwrap().entries.choose(rng).unwrap().0;
            let at_ms = near + *[0, 1, 2, 3_000, 70_000].choose(rng).unwrap() - 1;
            let key = rng.random_range(..KEYS.len());
            let cluster = clusters.iter().find(|cluster| cluster.span().contains(&at_ms));
            let answer = tokens(&ask(&lines, KEYS[key], at_ms));
            let truth = cluster.map(|cluster| cluster.holders(key, at_ms));
            assert!(
                answer.is_none() || answer.as_deref() == truth,
                "seed {seed}: {answer:?} for {truth:?}"
            );
            counts[answer.map_or(0, |tokens| 1 + usize::from(tokens.is_empty()))] += 1;
        }
    }
    assert!(counts.iter().all(|count| *count > 40), "unknown, held and nobody: {counts:?}");
}

#[test]
fn any_stretch_beyond_an_hour_answers_for_itself() {
    let (mut output, rng) = (Output::new(), &mut StdRng::seed_from_u64(0));
    let mut cluster = Cluster::new(1, START_MS);
    cluster.acquire(START_MS, KEYS[0]);
    // More than a page of keys comes before the others, and one key has more than a page of holders.
    for number in 0..300 {
        cluster.acquire(START_MS, &format!("a/{number}"));
        cluster.acquire(START_MS, "a/shared");
    }
    cluster.run(rng, START_MS..START_MS + 160 * MINUTE_MS, 0.1);
    // The node restarts, and applies some entries again.
    let len = cluster.entries.len();
    let mut lines = output.of_process(rng, &cluster, "a/,b/", 0..len - 100);
    lines.extend(output.of_process(rng, &cluster, "a/,b/", len - 150..len));
    for start_ms in [START_MS + 5 * MINUTE_MS, START_MS + 90 * MINUTE_MS] {
        let place =
            |at_ms| lines.iter().position(|it| it.contains(&format!("@{at_ms}\""))).unwrap();
        let stretch = &lines[place(start_ms)..place(start_ms + 65 * MINUTE_MS)];
        for (key, minute) in [(0, 0), (0, 64), (1, 20), (3, 1), (3, 62)] {
            let at_ms = start_ms + minute * MINUTE_MS;
            let answer = ask(stretch, KEYS[key], at_ms);
            assert_eq!(tokens(&answer).as_deref(), Some(cluster.holders(key, at_ms)), "{answer:?}");
        }
        assert!(tokens(&ask(stretch, "a/shared", start_ms)).is_some_and(|all| all.len() >= 300));
        assert_eq!(
            ask(stretch, KEYS[4], start_ms),
            Answer::Unknown { doubt: Doubt::NoCensus, last_known: None }
        );
    }
}

#[test]
fn disks_that_were_set_back_and_a_second_cluster_mislead_nobody() {
    let (mut output, rng) = (Output::new(), &mut StdRng::seed_from_u64(0));
    let minute = |number| START_MS + number * MINUTE_MS;
    let mut log_of = |id, then: &dyn Fn(&mut Cluster, &mut StdRng, LeaseId)| {
        let mut cluster = Cluster::new(id, minute(0));
        let lease = cluster.acquire(minute(0), KEYS[0]);
        cluster.run(rng, minute(0)..minute(1), 0.0);
        then(&mut cluster, rng, lease);
        output.of_process(rng, &cluster, "a/", 0..cluster.entries.len())
    };
    let lost = log_of(1, &|cluster, rng, lease| {
        cluster.commit(minute(1), Command::Expire { lease });
        cluster.run(rng, minute(1)..minute(3), 0.0);
    });
    let set_back = log_of(1, &|cluster, rng, lease| {
        cluster.run(rng, minute(5)..minute(6), 0.0);
        cluster.commit(minute(6), Command::Expire { lease });
    });
    let other = log_of(2, &|cluster, rng, _| cluster.run(rng, minute(1)..minute(3), 0.0));
    let doubt = |lines: &[String]| match ask(lines, KEYS[0], minute(2)) {
        Answer::Unknown { doubt, .. } => doubt,
        answer => panic!("{answer:?}"),
    };
    assert_eq!(ask(&[&lost[..], &set_back].concat(), KEYS[0], minute(2)), Answer::Nobody);
    assert!(matches!(doubt(&set_back), Doubt::Silence { .. }));
    assert!(matches!(doubt(&[lost, other].concat()), Doubt::SeveralClusters(_)));
}

#[test]
fn the_end_of_an_exclusive_hold_answers_by_itself() {
    let line = r#"Jan 31 host leaseholdd[1]: {"timestamp":"2027-01-15T08:01:00.000Z","event":"ended","key":"k","holder":"h",
        "token":"41","mode":"exclusive","since":"2027-01-15T08:00:00.000Z","shard":0,"revision":9,"target":"audit"}"#;
    let answers = |line: &str| {
        [0, 1, 60_000, 60_001].map(|ms| tokens(&ask(&[line.to_owned()], "k", START_MS - 1 + ms)))
    };
    assert_eq!(answers(line), [None, Some(vec![41]), Some(vec![41]), None]);
    assert_eq!(answers(&line.replace("exclusive", "shared")), [None, None, None, None]);
}

#[test]
fn a_closed_cluster_does_not_speak_for_its_predecessor() {
    let (mut output, rng) = (Output::new(), &mut StdRng::seed_from_u64(0));
    let mut cluster = Cluster::new(1, START_MS);
    (cluster.state, cluster.entries) = (State::new(ShardId(0)), Vec::new());
    let (token_base, lease_base, revision_base) = (Token(1), 1, 1);
    cluster.commit(
        START_MS,
        Command::BeginRestored { token_base, lease_base, revision_base, quarantine_ms: 45_000 },
    );
    cluster.run(rng, START_MS..START_MS + 45_000, 0.0);
    cluster.commit(START_MS + 45_000, Command::EndQuarantine);
    cluster.run(rng, START_MS + 50_000..START_MS + 70_000, 0.0);
    let lines = output.of_process(rng, &cluster, "a/", 0..cluster.entries.len());
    for after_ms in [0, 25_000, 44_999] {
        let closed = Answer::Unknown { doubt: Doubt::Closed, last_known: None };
        assert_eq!(ask(&lines, KEYS[0], START_MS + after_ms), closed);
    }
    assert_eq!(ask(&lines, KEYS[0], START_MS + 50_000), Answer::Nobody);
}

//! The late bound of G3: how long a lease may outlive its last renewal.
//!
//! Judged where the history records when each shard got a leader (`history::Led`) and when nodes
//! applied each change. Only time in which the shard demonstrably served counts, that is, time in
//! which changes follow each other closely: failovers, stalls and time without a majority are not
//! held against the system. In serving time a lease lives for its TTL plus the pad. Each change of
//! leader adds the time that no record covers yet: at most half the TTL before the first record,
//! and an eighth after it.

use std::collections::BTreeMap;

use crate::history::{Cause, Change, History};

use super::Report;
use super::holds::to_ns;
use super::log::logs;

/// If two changes are further apart than this, the shard may not have served in between.
const PAUSE_MAX_NS: u64 = to_ns(100);
/// Extra time under each leader for timers, read-index rounds and commits.
const SLACK_NS: u64 = to_ns(500);

/// The last sign of life of a lease's client.
#[derive(Default)]
struct Silence {
    ttl_ns: u64,
    /// Time of the last acknowledgement. The leader counts from an earlier moment.
    since_ns: u64,
    /// A later renewal was not answered. It may have restarted the TTL at an unknown time.
    is_open: bool,
}

/// Compares every expiry in the nodes' logs with the bound.
pub(super) fn check(history: &History, rate_ppm: u64, report: &mut Report) {
    let silences = silences(history);
    let mut judged = 0;
    for (shard, log) in logs(history) {
        let times: Vec<u64> = log.steps().filter_map(|step| step.at_ns).collect();
        let led = history.led().filter(|led| led.shard == shard);
        let mut led: Vec<u64> = led.map(|led| led.at_ns).collect();
        led.sort_unstable();
        for (step, change) in log.changes() {
            let Change::LeaseEnded { lease, cause: Cause::Expired } = change else { continue };
            let silence = silences.get(&(shard, *lease)).filter(|silence| !silence.is_open);
            let (Some(silence), Some(at_ns)) = (silence, step.at_ns) else { continue };
            if led.first().is_none_or(|first| *first > silence.since_ns) {
                continue;
            }
            judged += 1;
            let terms = terms(&times, &led, silence.since_ns, at_ns);
            let served: u64 = terms.iter().sum();
            let bound = bound_ns(silence.ttl_ns, &terms, rate_ppm);
            if served > bound {
                report.violation(format!(
                    "lease {lease} was ended {} ms late, at revision {}, after {} changes of leader",
                    (served - bound) / to_ns(1),
                    step.revision,
                    terms.len() - 1
                ));
            }
        }
    }
    report.cover("late_bounds", judged, 0);
}

fn silences(history: &History) -> BTreeMap<(u32, u64), Silence> {
    let mut silences: BTreeMap<_, Silence> = BTreeMap::new();
    for renewal in history.renewals() {
        let silence = silences.entry((renewal.shard, renewal.lease)).or_default();
        silence.ttl_ns = to_ns(renewal.ttl_ms);
        match renewal.ack_ns {
            Some(ack_ns) => silence.since_ns = silence.since_ns.max(ack_ns),
            None => silence.is_open = true,
        }
    }
    silences
}

/// How long each leader served between two times.
fn terms(times: &[u64], led: &[u64], from: u64, to: u64) -> Vec<u64> {
    let changes = led.iter().copied().filter(|at| (from..to).contains(at));
    let borders: Vec<u64> = [from].into_iter().chain(changes).chain([to]).collect();
    borders.windows(2).map(|term| served_ns(times, term[0], term[1])).collect()
}

fn served_ns(times: &[u64], from: u64, to: u64) -> u64 {
    let first = times.partition_point(|at| *at <= from);
    let within = times[first..].iter().copied().take_while(|at| *at < to);
    let mut last = from;
    let mut served = 0;
    for at in within.chain([to]) {
        let pause = at.saturating_sub(last);
        served += if pause <= PAUSE_MAX_NS { pause } else { 0 };
        last = last.max(at);
    }
    served
}

fn bound_ns(ttl_ns: u64, terms: &[u64], rate_ppm: u64) -> u64 {
    let (half, eighth) = (ttl_ns / 2, ttl_ns / 8);
    let mut bound = ttl_ns + (ttl_ns / 1_000).max(to_ns(5)) + ttl_ns / 1_000_000 * rate_ppm;
    let mut is_recorded = false;
    let (_, replaced) = terms.split_last().expect("somebody ended it");
    for served in replaced {
        is_recorded |= *served > half + eighth + SLACK_NS;
        bound += SLACK_NS + (*served).min(if is_recorded { eighth } else { half });
    }
    bound + SLACK_NS
}

#[cfg(test)]
mod tests {
    use super::super::build::{Run, S};
    use super::super::{Needs, Report, Verdict};
    use super::check;
    use crate::history::{Applied, Cause, Change, Led, Record};

    /// The verdict for a shard that always serves. A new leader takes over at each of these
    /// seconds, and a lease of 8 s that was renewed at 1 s ends at `ended_ns`.
    fn verdict(leaders: &[u64], ended_ns: u64) -> Verdict {
        let mut run = Run::new();
        run.renew(1, 8 * S, S - 1, S);
        for at in leaders {
            run.record(Record::Led(Led { at_ns: at * S, shard: 0, node: *at }));
        }
        let mut applied = |revision, at_ns, changes| {
            let at_ns = Some(at_ns);
            run.record(Record::Applied(Applied { node: 1, shard: 0, revision, at_ns, changes }));
        };
        let steps = ended_ns / (S / 20);
        (1..steps).for_each(|step| applied(step, step * S / 20, vec![]));
        let ended = Change::LeaseEnded { lease: 1, cause: Cause::Expired };
        applied(steps, ended_ns, vec![ended]);
        let mut report = Report::new("G3 never early");
        check(&run.history(), Needs::default().rate_ppm, &mut report);
        assert_eq!(report.coverage[0].seen, 1);
        report.verdict()
    }

    #[test]
    fn one_leader_ends_it_after_its_ttl() {
        assert_eq!(verdict(&[0], 9 * S + S / 4), Verdict::Ok);
        assert_eq!(verdict(&[0], 10 * S), Verdict::Violation);
    }

    /// The first leader served for 6 s, and 5 s of them are recorded.
    #[test]
    fn a_change_of_leader_does_not_give_a_whole_ttl() {
        assert_eq!(verdict(&[0, 7], 10 * S + S / 2), Verdict::Ok);
        assert_eq!(verdict(&[0, 7], 14 * S), Verdict::Violation);
    }

    /// Each leader serves for less than half the TTL, so none records anything.
    #[test]
    fn leaders_that_change_too_soon_record_nothing() {
        assert_eq!(verdict(&[0, 4, 7, 10], 18 * S), Verdict::Ok);
        assert_eq!(verdict(&[0, 4, 7, 10], 21 * S), Verdict::Violation);
    }
}

//! What the others feel beside a busy program (`neighbours`), or while many sessions die (`deaths`): a light user's
//! latency and, on Leasehold with fast failover, the locks of healthy holders and the takeovers of standbys.
//!
//! In `neighbours`, the nodes share one core. On the other, the busy program runs only while the light user is idle.
//! With `encrypted`, both have the same identity. In `deaths`, etcd has its default settings, and nothing renews its
//! leases: their TTLs are chosen so that they end as after a common death.

use std::io;
use std::str::FromStr;
use std::time::Duration;

use leasehold_workload::{Crowd, Step};

use super::holders::{self, MANY_TTL};
use super::{BESIDE_ETCD, LIGHT_PERIOD};
use crate::figures::{ELECTIONS, ERRORS, Figure, LOST, Over, P50, P99, STALL, answers, known};
use crate::page::thousands;
use crate::report::Report;
use crate::rounds::{Experiment, Rounds};
use crate::run::{Case, Meter, Role, Run};
use crate::stage::Setting;
use crate::stats::Summary;

/// The TTL of the healthy holders.
const SHORT_TTL: Duration = Duration::from_millis(250);
const HEALTHY_HOLDERS: usize = 10;
const TAKEOVERS_PER_S: f64 = 10.0;
/// The number of tasks whose changes the role `watchers` watches.
const WATCHED_TASKS: usize = 64;

/// The longest time from the end of a primary's TTL to its standby's grant.
const TAKEOVER: Figure = Figure::new("latest takeover, ms", Over::Worst, |run| {
    known(run.report(Role::Takeovers).map(|it| run.due_in(it, &run.whole_ns()).max_us / 1e3))
});

/// Returns whether this machine stood still for a third of the holders' TTL, so that their losses say nothing.
fn has_stalled(run: &Run) -> bool {
    run.case.crowd(Role::Holders).is_some_and(|holders| run.stall >= holders.ttl / 3)
}

pub(super) const LOST_AWAKE: Figure =
    Figure { of: |run| if has_stalled(run) { 0.0 } else { (LOST.of)(run) }, ..LOST };
pub(super) const LOST_IN_STALLS: Figure =
    Figure::new("lost in stalls", Over::Sum, |run| (LOST.of)(run) - (LOST_AWAKE.of)(run))
        .needs(&[Meter::Stalls]);

/// Returns a light user, healthy holders, and primaries with these TTLs that fall silent.
fn bystanders(name: String, ops_per_s: f64, ttls: [Duration; 2]) -> Case {
    let crowds = vec![
        (Role::User, Crowd::of(1).open(ops_per_s, LIGHT_PERIOD, Step::LOCK)),
        (Role::Holders, holders::independent(HEALTHY_HOLDERS, SHORT_TTL)),
        (
            Role::Takeovers,
            Crowd::of(1).open(TAKEOVERS_PER_S, 2 * LIGHT_PERIOD, Step::TakeOver(ttls)),
        ),
    ];
    let setting = Setting { has_fast_failover: true, ..Setting::default() };
    Case { name, setting, crowds, ..Case::default() }
}

/// A busy program, written as in `tasks:2000`.
#[derive(Clone, Debug)]
struct Neighbour(String, Vec<(Role, Crowd)>);

impl FromStr for Neighbour {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const WRONG: &str = "write ROLE:NUMBER, with one of the roles tasks, values, connections, reads, lists, watchers";
        let (role, count) = text.split_once(':').ok_or(WRONG)?;
        let (count, one) =
            (count.parse().map_err(|_| WRONG)?, Crowd { has_one_thread: true, ..Crowd::of(1) });
        let each = |step| Crowd { clients: count, ..one.closed(1, step) };
        let busy = match role {
            "tasks" => one.closed(count, Step::LOCK),
            "values" => one.closed(count, Step::Lock(1, 4_096)),
            "connections" => each(Step::LOCK),
            "reads" => one.closed(count, Step::Get),
            "lists" => one.closed(count, Step::List),
            "watchers" => one.closed(WATCHED_TASKS, Step::LOCK),
            _ => return Err(WRONG),
        };
        let watchers = (role == "watchers").then(|| (Role::Watchers, each(Step::Watch(1))));
        Ok(Self(text.to_owned(), watchers.into_iter().chain([(Role::Busy, busy)]).collect()))
    }
}

/// The options of `neighbours`.
#[derive(Clone, Debug, clap::Args)]
pub struct Neighbours {
    /// The neighbours, as ROLE:NUMBER. The roles are tasks, values, connections, reads, lists and watchers.
    #[arg(long, value_delimiter = ',', default_value = USUAL)]
    neighbours: Vec<Neighbour>,
}

const USUAL: &str = "tasks:0,tasks:256,tasks:10000,tasks:50000,values:2000,connections:300,\
                     reads:2000,lists:64,watchers:200";

impl Neighbours {
    /// Measures and reports.
    pub fn run(&self, rounds: &Rounds, report: &mut Report) -> io::Result<()> {
        const ITS_RATE: Figure = Figure::new("its operations/s", Over::Median, |run| {
            let (crowd, busy) =
                run.case.crowd(Role::Busy).zip(run.report(Role::Busy)).expect("it runs");
            answers(busy, &run.steady_ns) * crowd.step.operations() / run.case.steady.as_secs_f64()
        });
        let beside = |Neighbour(name, crowds): &Neighbour| {
            let mut case = bystanders(name.clone(), 200.0, [SHORT_TTL; 2]);
            case.crowds.extend(crowds);
            Case {
                setting: Setting { is_apart: true, ..case.setting },
                steady: rounds.time(4),
                ..case
            }
        };
        let cases = self.neighbours.iter().map(beside).collect();
        let figures = &[ITS_RATE, P50, P99, TAKEOVER, ELECTIONS.at_most(0.0), ERRORS, LOST, STALL];
        rounds.run(&Experiment { cases, figures, systems: BESIDE_ETCD, rounds: 3 })?.report(report)
    }
}

/// The options of `deaths`.
#[derive(Clone, Debug, clap::Args)]
pub struct Deaths {
    /// Numbers of sessions that die, with a lock each and a TTL of 10 s.
    #[arg(long, value_delimiter = ',', default_value = "50000,500000")]
    sessions: Vec<usize>,
}

/// Returns the light user's latency from the death until all locks were free, or the run ended.
fn while_dying(run: &Run) -> Summary {
    run.due_in(run.first(), &(run.after_ns.start..run.freed_ns.unwrap_or(run.after_ns.end)))
}

impl Deaths {
    /// Measures and reports.
    pub fn run(&self, rounds: &Rounds, report: &mut Report) -> io::Result<()> {
        let death = |sessions: &usize| {
            let mut case = bystanders(
                format!("{} sessions", thousands(*sessions as u64)),
                1_000.0,
                [MANY_TTL, SHORT_TTL],
            );
            case.crowds.push((Role::Doomed, holders::many(*sessions)));
            // So that some primaries with the long TTL end among the first of the dead.
            Case { steady: MANY_TTL / 3, after: rounds.time(35), ..case }
        };
        let freed =
            |run: &Run| known(run.freed_ns.map(|ns| (ns - run.after_ns.start) as f64 / 1e9));
        let figures = &[
            Figure { of: |run| while_dying(run).p50_us / 1e3, ..P50 },
            Figure { of: |run| while_dying(run).p99_us / 1e3, ..P99 },
            Figure::new("worst, ms", Over::Worst, |run| while_dying(run).max_us / 1e3),
            STALL,
            Figure::new("all free after, s", Over::Median, freed).needs(&[Meter::Expiries]),
            TAKEOVER,
            ELECTIONS.at_most(0.0),
            ERRORS,
            LOST_AWAKE,
            LOST_IN_STALLS,
        ];
        let cases = self.sessions.iter().map(death).collect();
        rounds.run(&Experiment { cases, figures, systems: BESIDE_ETCD, rounds: 3 })?.report(report)
    }
}

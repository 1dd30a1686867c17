//! The scenarios, each of which is a setting, a crowd and an event, and the choice among them.

use std::fmt;
use std::str::FromStr;

use clap::ValueEnum;
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;
use serde::{Serialize, Serializer};

/// The scenarios that have ever shown a fault. Every usual run has them.
const KNOWN: &[&str] = &[
    // A new leader took its first commits for an overload.
    "links-20ms/tasks/leader-moves",
    "links-20ms/processes/leader-moves",
    // Turns of one command let each answer travel alone.
    "links-2ms/processes/none",
    // Newcomers took the connections of holders.
    "tenants/holders/burst",
    // Late renewals multiplied the clients' work.
    "fast-failover/holders/pause",
    "fast-failover/holders/leader-moves",
    // Each step of a handshake waited for the whole runtime.
    "tls/busy/restart",
    // A close waited among the expiries.
    "links-2ms/contended/mass-death",
    // Probes waited behind the entries, so a full link widened the window.
    "links-100mbit/values/none",
    "links-10mbit/values/none",
    // The closes had only their process's share, and the sessions ran out meanwhile.
    "links-2ms/processes/large-close",
    // The larger tenant took the places of returning holders.
    "tenants/few-holders/full-restart",
    // Holders left no socket for an administrator's hello.
    "full-nodes/few-holders/leader-dies",
    // Each light client had four connections.
    "tls/fleet/leader-dies",
];

/// Where and how three nodes run. Unless it says otherwise: on loopback, in memory, with default settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Setting {
    Loopback,
    /// Round trips of 2 ms between the nodes.
    #[value(name = "links-2ms")]
    Links2,
    #[value(name = "links-20ms")]
    Links20,
    /// Network disks whose writes take 2 ms.
    #[value(name = "disk-2ms")]
    Disk2,
    Tls,
    FastFailover,
    /// The crowd is one tenant and everybody else another, and few connections are left.
    Tenants,
    /// Each node sends at most 100 Mbit/s to the others.
    #[value(name = "links-100mbit")]
    Links100Mbit,
    #[value(name = "links-10mbit")]
    Links10Mbit,
    /// Like `tenants`, but the other tenant's holders fill all three nodes.
    FullNodes,
}

impl Setting {
    /// A general value makes sense with all other general ones. `Scenario::makes_sense` knows the rest.
    const fn is_general(self) -> bool {
        !matches!(self, Self::Links100Mbit | Self::Links10Mbit | Self::FullNodes)
    }
}

/// The program beside the light user. `case` has the sizes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Crowd {
    /// One client with many tasks, each of which locks and releases its own key in a loop.
    Tasks,
    /// Many clients with such tasks, labelled like the processes of one program.
    Processes,
    /// Clients that only keep their locks, with the shortest TTL.
    Holders,
    /// Clients on a runtime that computing tasks keep busy.
    Busy,
    Contended,
    /// Like `tasks`, with a large value in each lock.
    Values,
    /// So few holders that they are the smaller tenant.
    FewHolders,
    Fleet,
}

impl Crowd {
    const fn is_general(self) -> bool {
        !matches!(self, Self::FewHolders | Self::Fleet)
    }
}

/// What happens during the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Event {
    None,
    /// An operator transfers the leadership.
    LeaderMoves,
    LeaderDies,
    /// A follower freezes for good.
    FollowerStops,
    /// All nodes freeze for less than half of the shortest TTL.
    Pause,
    /// All nodes are killed, and started again at once.
    Restart,
    /// A program with many sessions is killed.
    MassDeath,
    /// Many new clients arrive.
    Burst,
    /// A process closes its client, which has 50,000 locks with a lock-delay, in 100 sessions with a TTL of 5 s.
    LargeClose,
    /// A burst has filled the node, which then restarts.
    FullRestart,
}

impl Event {
    const fn is_general(self) -> bool {
        !matches!(self, Self::LargeClose | Self::FullRestart)
    }

    pub(super) const fn needs_three_nodes(self) -> bool {
        matches!(self, Self::LeaderMoves | Self::LeaderDies | Self::FollowerStops)
    }
}

/// It is written as `links-20ms/tasks/leader-moves`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Scenario {
    pub(super) setting: Setting,
    pub(super) crowd: Crowd,
    pub(super) event: Event,
}

fn name_of(value: &impl ValueEnum) -> String {
    value.to_possible_value().expect("no value is hidden").get_name().to_owned()
}

fn names<T: ValueEnum>() -> Vec<String> {
    T::value_variants().iter().map(name_of).collect()
}

fn shuffled<T: ValueEnum + Copy>(is_general: fn(T) -> bool, random: &mut SmallRng) -> Vec<T> {
    let mut values = T::value_variants().to_vec();
    values.retain(|value| is_general(*value));
    values.shuffle(random);
    values
}

impl Scenario {
    pub(super) fn all() -> Vec<Self> {
        let mut all = Vec::new();
        for &setting in Setting::value_variants() {
            for &crowd in Crowd::value_variants() {
                all.extend(Event::value_variants().iter().map(|&event| Self {
                    setting,
                    crowd,
                    event,
                }));
            }
        }
        all.retain(|scenario| scenario.makes_sense());
        all
    }

    const fn is_general(self) -> bool {
        self.setting.is_general() && self.crowd.is_general() && self.event.is_general()
    }

    fn makes_sense(self) -> bool {
        let Self { setting, crowd, event } = self;
        let is_job = matches!(crowd, Crowd::Tasks | Crowd::Processes | Crowd::Values);
        match (setting, event) {
            (Setting::Links100Mbit | Setting::Links10Mbit, _) => {
                is_job && (event == Event::None || event.needs_three_nodes())
            }
            (Setting::FullNodes, _) => crowd == Crowd::FewHolders && event == Event::LeaderDies,
            (Setting::Tls, _) if crowd == Crowd::Fleet => event.is_general(),
            (_, Event::LargeClose) => is_job,
            (_, Event::FullRestart) => setting == Setting::Tenants && crowd == Crowd::FewHolders,
            _ => self.is_general(),
        }
    }

    /// Returns the scenarios that any of the filters selects.
    pub(super) fn matching(filters: &[Filter]) -> Vec<Self> {
        let mut all = Self::all();
        all.retain(|scenario| filters.iter().any(|filter| filter.selects(*scenario)));
        all
    }

    /// Returns the `KNOWN` scenarios, and then a choice in which each pair of general values meets.
    pub(super) fn usual(seed: u64) -> Vec<Self> {
        let known = KNOWN.iter().map(|name| name.parse().expect("a valid filter"));
        let mut chosen = Self::matching(&known.collect::<Vec<_>>());
        let random = &mut SmallRng::seed_from_u64(seed);
        let crowds = shuffled(Crowd::is_general, random);
        let events = shuffled(Event::is_general, random);
        // Each setting meets each event once. The crowds rotate along both, and are fewer than either.
        for (row, setting) in shuffled(Setting::is_general, random).into_iter().enumerate() {
            for (column, &event) in events.iter().enumerate() {
                let scenario =
                    Self { setting, crowd: crowds[(row + column) % crowds.len()], event };
                if !chosen.contains(&scenario) {
                    chosen.push(scenario);
                }
            }
        }
        chosen
    }

    fn values(self) -> [String; 3] {
        [name_of(&self.setting), name_of(&self.crowd), name_of(&self.event)]
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.values().join("/"))
    }
}

impl Serialize for Scenario {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Up to three values with slashes between them. It selects the scenarios that have all of them.
#[derive(Clone, Debug)]
pub(super) struct Filter(Vec<String>);

impl Filter {
    pub(super) fn selects(&self, scenario: Scenario) -> bool {
        let values = scenario.values();
        self.0.iter().all(|value| values.contains(value))
    }
}

impl FromStr for Filter {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let filter = Self(text.split('/').map(|value| value.trim().to_owned()).collect());
        if Scenario::all().into_iter().any(|scenario| filter.selects(scenario)) {
            return Ok(filter);
        }
        Err(format!(
            "no scenario has these values. Name at most one of each list, with slashes between them.\n\
             Settings: {}\nCrowds: {}\nEvents: {}",
            names::<Setting>().join(", "),
            names::<Crowd>().join(", "),
            names::<Event>().join(", "),
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn pairs(scenarios: &[Scenario]) -> BTreeSet<[String; 2]> {
        let pairs_of = |scenario: &Scenario| {
            let values = scenario.values();
            [[0, 1], [0, 2], [1, 2]].map(|pair| pair.map(|index| values[index].clone()))
        };
        scenarios.iter().filter(|scenario| scenario.is_general()).flat_map(pairs_of).collect()
    }

    #[test]
    fn a_usual_run_has_each_pair_of_general_values_and_each_known_scenario() {
        for seed in 0..5 {
            let usual = Scenario::usual(seed);
            assert_eq!(pairs(&usual), pairs(&Scenario::all()));
            assert!(usual.len() <= 7 * 8 + KNOWN.len());
            let names: Vec<_> = usual.iter().map(Scenario::to_string).collect();
            assert!(KNOWN.iter().all(|known| names.iter().any(|name| name == known)));
        }
        assert_ne!(Scenario::usual(0), Scenario::usual(1));
    }

    #[test]
    fn a_filter_names_values_in_any_order_and_must_select_something() {
        let count = |text: &str| text.parse().map(|filter| Scenario::matching(&[filter]).len());
        assert_eq!(["tls", "burst/tls", "tls/busy/none"].map(count), [Ok(59), Ok(7), Ok(1)]);
        for wrong in ["", "tsl", "tls/loopback", "full-nodes/burst"] {
            assert!(count(wrong).unwrap_err().contains("links-20ms"), "{wrong}");
        }
    }
}

use super::*;

const ROUND: Duration = Duration::from_millis(250);
/// The commit time of a node that cannot lead.
const UNFIT: u64 = u64::MAX;

/// Three nodes, numbered from 0, which all see the same commit times.
struct Shard {
    nodes: [Placement; 3],
    priorities: [u32; 3],
    leader: usize,
    round: u64,
}

impl Shard {
    fn new(priorities: [u32; 3]) -> Self {
        let nodes = [0, 1, 2].map(|node| Placement::new(NodeId(node), Duration::from_millis(6)));
        let mut shard = Self { nodes, priorities, leader: 0, round: 0 };
        assert_eq!(shard.run(2, |_, _| [1, 1, 1]), []);
        shard
    }

    /// `times_ms` gets the round and the leader. Returns the second and the target of each move.
    fn run(
        &mut self,
        seconds: u64,
        times_ms: impl Fn(u64, usize) -> [u64; 3],
    ) -> Vec<(u64, usize)> {
        let mut moves = Vec::new();
        for round in 1..=4 * seconds {
            self.round += 1;
            let times = times_ms(self.round, self.leader);
            let voter = |node: usize| Voter {
                node: NodeId(node as u64),
                priority: self.priorities[node],
                commit_time: Duration::from_millis(times[node]),
            };
            let voters: Vec<_> = (0..3).filter(|node| times[*node] != UNFIT).map(voter).collect();
            let leader = Some(NodeId(self.leader as u64));
            self.nodes.iter_mut().for_each(|node| node.observe(ROUND, leader, voters.clone()));
            if let Some((to, reason)) = self.nodes[self.leader].decide() {
                self.transfer(to.0 as usize, reason);
                moves.push((round / 4, self.leader));
            }
        }
        moves
    }

    fn transfer(&mut self, to: usize, reason: TransferReason) {
        let moves = self.nodes[self.leader].hand_over(reason);
        self.nodes[to].take_over(reason, moves);
        self.leader = to;
    }
}

/// Returns commit times of 1 ms, but `ms` for one node.
fn slow(node: usize, ms: u64) -> [u64; 3] {
    std::array::from_fn(|other| if other == node { ms } else { 1 })
}

#[test]
fn a_slow_leader_hands_over_once_to_the_fastest_voter() {
    assert_eq!(Shard::new([0; 3]).run(3_600, |_, _| [30, 3, 1]), [(2, 2)]);
    assert_eq!(Shard::new([0; 3]).run(3_600, |_, _| [UNFIT, 1, 3]), [(2, 1)]);
    let half_of_the_time = |round, _| slow(0, if round % 4 < 2 { 50 } else { 1 });
    assert_eq!(Shard::new([0; 3]).run(3_600, half_of_the_time), [(8, 1)]);
}

#[test]
fn a_leader_that_misses_some_reports_still_hands_over_in_time() {
    let congested = |round, _| if round % 2 == 0 { [500, 1, 3] } else { [500, UNFIT, UNFIT] };
    assert_eq!(Shard::new([0; 3]).run(3, congested), [(2, 1)]);
}

#[test]
fn nothing_else_moves_it() {
    let mut shard = Shard::new([0; 3]);
    assert_eq!(shard.run(600, |_, _| [6, 1, 1]), [], "a distant zone");
    assert_eq!(shard.run(600, |_, _| [1, 90, UNFIT]), [], "sick followers");
    assert_eq!(shard.run(600, |_, _| [60, 45, 45]), [], "slow everywhere");
    assert_eq!(shard.run(600, |_, _| [90, UNFIT, UNFIT]), [], "no successor");
    let blips = |round, _| slow(0, if round % 40 < 7 { 500 } else { 1 });
    assert_eq!(shard.run(600, blips), [], "short blips");
    let erratic = |round, _| if round % 12 < 9 { [50, 1, 1] } else { [50; 3] };
    assert_eq!(shard.run(8, |_, _| [50; 3]), []);
    assert_eq!(shard.run(600, erratic), [], "successors that are often as slow");
}

#[test]
fn equal_losses_move_nothing_although_the_leader_feels_them_most() {
    let lossy = |round: u64, leader: usize| {
        let follower = |node: usize| [2, 45, 20, 30, 10][(round as usize + node) % 5];
        std::array::from_fn(|node| if node == leader { 150 } else { follower(node) })
    };
    let mut shard = Shard::new([0; 3]);
    assert_eq!(shard.run(8, |_, _| [45; 3]), []);
    assert_eq!(shard.run(600, lossy), []);
}

#[test]
fn one_sickness_after_another_is_followed_at_once() {
    let mut shard = Shard::new([0; 3]);
    for _ in 0..4 {
        let sick = shard.leader;
        let moves = shard.run(5, |_, _| slow(sick, 30));
        assert!(matches!(moves[..], [(2, _)]), "{moves:?}");
        assert_eq!(shard.run(8, |_, _| [1; 3]), []);
    }
}

#[test]
fn overload_that_follows_the_leader_makes_moves_rare() {
    for priorities in [[0; 3], [1, 0, 0]] {
        let moves = Shard::new(priorities).run(3 * 3_600, |_, leader| slow(leader, 40));
        let seconds: Vec<_> = moves.iter().map(|(second, _)| *second).collect();
        assert_eq!(seconds, [2, 32, 932, 4_532, 8_132]);
        let bursts = |round, leader| slow(leader, if round % 60 < 24 { 40 } else { 1 });
        assert_eq!(Shard::new(priorities).run(600, bursts).len(), 2);
    }
}

#[test]
fn a_leader_whose_disk_hangs_does_not_wait_for_the_back_off() {
    let mut shard = Shard::new([0; 3]);
    assert_eq!(shard.run(60, |_, leader| slow(leader, 40)).len(), 2);
    let hung = shard.leader;
    assert!(matches!(shard.run(60, |_, _| slow(hung, UNFIT))[..], [(2, _)]));
}

#[test]
fn futile_moves_are_forgotten() {
    let mut shard = Shard::new([0; 3]);
    assert_eq!(shard.run(60, |_, leader| slow(leader, 40)).len(), 2);
    assert_eq!(shard.run(1_500, |_, _| [1; 3]), []);
    assert_eq!(shard.run(60, |_, leader| slow(leader, 40)).len(), 2);
}

#[test]
fn leadership_returns_to_the_preferred_node_once_it_is_healthy() {
    let mut shard = Shard::new([0, 1, 2]);
    assert_eq!(shard.run(60, |_, _| [1, 1, 6]), [(6, 2)]);
    assert_eq!(shard.run(60, |_, _| [1, 2, 30]), [(2, 1)], "the next in priority");
    assert_eq!(shard.run(60, |_, _| [1, 1, 1]), [(9, 2)]);
}

#[test]
fn a_preferred_node_that_is_sick_again_and_again_does_not_get_it_back() {
    let relapses = |round, _| slow(0, if round % 80 < 20 { 30 } else { 1 });
    assert_eq!(Shard::new([1, 0, 0]).run(600, relapses).len(), 3);
}

#[test]
fn a_preferred_node_that_loses_elections_again_and_again_does_not_get_it_back() {
    let mut shard = Shard::new([1, 0, 0]);
    let mut returns = Vec::new();
    for second in [12, 12, 12, 12, 130] {
        shard.leader = 1;
        returns.extend(shard.run(second, |_, _| [1; 3]));
        shard.leader = 0;
        assert_eq!(shard.run(1, |_, _| [1; 3]), []);
    }
    assert_eq!(returns, [(8, 0)]);
    assert_eq!(shard.run(3_600, |_, _| [1; 3]), []);
    shard.leader = 1;
    assert_eq!(shard.run(60, |_, _| [1; 3]), [(8, 0)], "the losses are forgotten");
}

#[test]
fn an_operators_choice_stands_for_five_minutes() {
    let mut shard = Shard::new([1, 0, 0]);
    shard.transfer(1, TransferReason::Operator);
    assert_eq!(shard.run(400, |_, _| [1; 3]), [(300, 0)]);
    assert_eq!(shard.run(5, |_, _| slow(2, 30)), []);
    shard.transfer(2, TransferReason::Operator);
    assert_eq!(shard.run(400, |_, _| slow(2, 30)), [(300, 0)]);
}

#[test]
fn a_chosen_node_that_falls_sick_later_hands_over_at_once() {
    let mut shard = Shard::new([0; 3]);
    shard.transfer(1, TransferReason::Operator);
    assert_eq!(shard.run(60, |_, _| slow(1, 30)), [(2, 0)]);
}

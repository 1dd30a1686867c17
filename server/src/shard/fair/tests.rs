use std::collections::BTreeMap;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::*;

const COST_MAX: u64 = 4_000;
/// A turn for 32 items of the usual cost.
const LONG: u64 = 32 * 400;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Item {
    identity: u64,
    client: u64,
    number: u64,
}

#[derive(Default)]
struct Shared<const TURN: u64> {
    queue: Fair<u64, Fair<u64, Line<Item>, TURN>, TURN>,
    pushed: u64,
}

impl<const TURN: u64> Shared<TURN> {
    fn push(&mut self, identity: u64, client: u64, cost: u64) -> Item {
        self.pushed += 1;
        let item = Item { identity, client, number: self.pushed };
        self.queue.push((identity, (client, ())), cost, item);
        item
    }

    fn cost_of(&self, identity: u64, client: u64) -> u64 {
        self.queue.get(identity).and_then(|clients| clients.get(client)).map_or(0, Line::cost)
    }

    /// Returns how many items leave before this one.
    fn position_of(&mut self, wanted: Item) -> usize {
        std::iter::from_fn(|| self.queue.pop()).position(|item| item == wanted).unwrap()
    }
}

const fn rate_of(is_favoured: bool) -> Rate {
    if is_favoured { Rate::Favoured } else { Rate::Full }
}

fn any_cost(random: &mut SmallRng) -> u64 {
    if random.next_u64().is_multiple_of(4) {
        400 + random.next_u64() % (COST_MAX - 400)
    } else {
        400
    }
}

/// Runs random operations beside a plain list of each client's items.
fn random_history<const TURN: u64>(random: &mut SmallRng) -> Shared<TURN> {
    let mut shared = Shared::default();
    let mut model: BTreeMap<(u64, u64), Vec<(Item, u64)>> = BTreeMap::new();
    for _ in 0..random.next_u64() % 600 {
        let mut removed = Vec::new();
        match random.next_u64() % 40 {
            0..20 => {
                let (identity, client) = (random.next_u64() % 3, random.next_u64() % 4);
                let cost = any_cost(random);
                let item = shared.push(identity, client, cost);
                model.entry((identity, client)).or_default().push((item, cost));
            }
            20 => shared.queue.extract(&|item: &Item| item.number.is_multiple_of(3), &mut removed),
            21 => shared.queue.shed(2, &|_| true, &mut removed),
            22 => assert_eq!(shared.queue.pop_if(|_| None), None),
            _ => match shared.queue.pop_if(|item| Some(rate_of(item.number.is_multiple_of(5)))) {
                Some((cost, _, item)) => {
                    let oldest = model.get_mut(&(item.identity, item.client)).unwrap().remove(0);
                    assert_eq!((item, cost), oldest);
                }
                None => assert!(model.values().all(Vec::is_empty), "it withholds an item"),
            },
        }
        for item in removed {
            let line = model.get_mut(&(item.identity, item.client)).unwrap();
            line.remove(line.iter().position(|(other, _)| *other == item).unwrap());
        }
        let mut total = 0;
        for (&(identity, client), line) in &model {
            let cost: u64 = line.iter().map(|(_, cost)| cost).sum();
            assert_eq!(shared.cost_of(identity, client), cost);
            total += cost;
        }
        assert_eq!(shared.queue.cost(), total);
    }
    shared
}

#[test]
fn after_any_history_identities_get_equal_shares_and_so_do_their_clients() {
    check_equal_shares::<1>();
    check_equal_shares::<LONG>();
}

fn check_equal_shares<const TURN: u64>() {
    let spread = |costs: Vec<u64>| costs.iter().max().unwrap() - costs.iter().min().unwrap();
    for seed in 0..100 {
        let mut random = SmallRng::seed_from_u64(seed);
        let mut shared = random_history::<TURN>(&mut random);
        // Identity 0 has one client, and identity 2 has three.
        let clients = [(0, 0), (1, 0), (1, 1), (2, 0), (2, 1), (2, 2)];
        shared.queue.extract(&|item| item.client > item.identity, &mut Vec::new());
        for (identity, client) in clients {
            for _ in 0..600 {
                shared.push(identity, client, any_cost(&mut random));
            }
        }
        let mut served = [[0; 3]; 3];
        for _ in 0..900 {
            let (cost, _, item) = shared.queue.pop_if(|_| Some(Rate::Full)).unwrap();
            served[item.identity as usize][item.client as usize] += cost;
        }
        let by_identity = served.iter().map(|clients| clients.iter().sum()).collect();
        assert!(spread(by_identity) <= 2 * (TURN + COST_MAX), "seed {seed}: {served:?}");
        for (identity, clients) in served.iter().enumerate() {
            let by_client = clients[..=identity].to_vec();
            assert!(spread(by_client) <= 2 * (TURN + COST_MAX), "seed {seed}: {served:?}");
        }
    }
}

#[test]
fn a_light_client_passes_hundreds_of_busy_ones() {
    for depth in [1, 50] {
        let mut shared = Shared::<LONG>::default();
        for client in (1..=300).cycle().take(300 * depth) {
            shared.push(0, client, 400);
        }
        for _ in 0..10_000 {
            let served = shared.queue.pop().unwrap();
            shared.push(0, served.client, 400);
        }
        let light = shared.push(0, 0, 400);
        // At most the turn that has begun is before it.
        let position = shared.position_of(light);
        assert!(position < depth.min(32), "{depth} items each: {position}");
    }
}

#[test]
fn favoured_clients_get_half_together_but_no_less_than_equal_shares() {
    for (favoured, percent) in [(1, 50), (10, 50), (50, 50), (75, 75)] {
        let mut shared = Shared::<1>::default();
        for client in (0..100).cycle().take(200) {
            shared.push(0, client, 4_000);
        }
        let mut served = 0_u32;
        for _ in 0..10_000 {
            let judge = |item: &Item| Some(rate_of(item.client < favoured));
            let (cost, rate, item) = shared.queue.pop_if(judge).unwrap();
            shared.push(0, item.client, cost);
            served += u32::from(rate == Rate::Favoured);
        }
        assert!((served / 100).abs_diff(percent) <= 2, "{favoured} clients: {served}");
    }
}

#[test]
fn a_turn_lasts_for_several_items() {
    let mut shared = Shared::<LONG>::default();
    for client in (1..=3).cycle().take(3 * 40) {
        shared.push(0, client, 400);
    }
    let served: Vec<_> =
        std::iter::from_fn(|| shared.queue.pop()).map(|item| item.client).collect();
    let turns: Vec<_> = served.chunk_by(|one, next| one == next).map(<[u64]>::len).collect();
    assert_eq!(turns, [32, 32, 32, 8, 8, 8]);
}

#[test]
fn a_client_that_returns_at_once_does_not_wait_for_the_turns_of_all_that_came_together() {
    let mut shared = Shared::<LONG>::default();
    for client in (1..=200).cycle().take(200 * 100) {
        shared.push(0, client, 400);
    }
    for _ in 0..200 * 32 {
        shared.queue.pop();
    }
    for _ in 0..20 {
        let light = shared.push(0, 0, 400);
        // By its share, it gets one item for each of the others.
        let position = shared.position_of(light);
        assert!(position <= 200 + 2 * 32, "{position}");
    }
}

#[test]
fn a_stream_of_newcomers_starves_nobody_and_leaves_nothing_behind() {
    let mut shared = Shared::<LONG>::default();
    for _ in 0..100 {
        shared.push(0, 0, 400);
    }
    for client in 1..100_000 {
        shared.push(0, client, 400);
        shared.queue.pop();
    }
    assert_eq!(shared.cost_of(0, 0), 0);
    assert!(shared.queue.members[&0].queue.members.len() < 1_000);
}

#[test]
fn the_heaviest_client_of_the_heaviest_identity_loses_its_newest_items() {
    let mut shared = Shared::<LONG>::default();
    let mut heaviest = Vec::new();
    for _ in 0..10 {
        shared.push(0, 0, 500);
        shared.push(1, 0, 200);
        heaviest.push(shared.push(1, 1, 400));
    }
    assert_eq!(shared.queue.heaviest(), heaviest.first());
    let mut removed = Vec::new();
    shared.queue.shed(3, &|item| *item != heaviest[8], &mut removed);
    assert_eq!(removed, [heaviest[7], heaviest[9]]);
}

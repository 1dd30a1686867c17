//! Nodes with the setting `rejoin` lose their data, again and again and at the worst moments. The cluster
//! must heal without an operator, and without the loss of a lease with a short TTL. In the end a majority
//! loses its data, and then the rest.

use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::command::{Caller, Command};
use leasehold_protocol::ids::{HoldSetVersion, LeaseId, Number, ShardId};
use leasehold_protocol::member::{MemberPhase, SEATS};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::{RenewItem, RenewRequest, Request};
use leasehold_protocol::shard::shard_of;
use leasehold_sim_env::rt::SimRt;
use leasehold_testkit::plain;
use openraft_rt::AsyncRuntime;

use crate::asker::TIMEOUT_MS;
use crate::cluster::{Cluster, Death, Machine};
use crate::coverage::Seen;
use crate::harm::any_but;
use crate::node::TABLE_LEN_USUAL;
use crate::params::{Hardware, Params};
use crate::round::{FOR_GOOD, LOOK_EVERY, Round, SECRET};
use crate::tables::Table;

const SHARD: ShardId = ShardId(0);
/// The TTL of the lease that must survive.
const SHORT_TTL_MS: u32 = 3_000;
/// The longest TTL in the lost cluster, and the lower limit with which its nodes come back.
const TTL_MS_MAX: [u32; 2] = [10_000, 5_000];
/// Time in which something that must not happen would have happened.
const WATCH: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
enum Loss {
    /// Of as many nodes as the cluster can spare.
    Minority,
    /// Of a node, and of the same node while it joins.
    Twice,
    /// Of a node, while the leader that replaces it dies.
    UnderAnotherDriver,
    /// Of a node, while an operator's change waits for a dead newcomer.
    DuringChange,
    /// Of a node that then dies while it joins, and of a second one, which must not wait for ever.
    BesideAbandoned,
    /// None: a copy of a healthy node's configuration starts elsewhere.
    Twin,
}

/// Returns what was seen, or the cluster that has gone wrong.
pub(crate) fn round(seed: u64, params: &Params) -> Result<Vec<Seen>, Rc<Cluster>> {
    if params.nodes == 1 || params.hardware != Hardware::Fast {
        return Ok(Vec::new());
    }
    let (shards, [ttl_ms_max, _]) = (params.shards.min(2), TTL_MS_MAX);
    // Tokens that are far ahead of the clock rise only if their base was kept.
    let params = Params {
        rejoins: true,
        is_ephemeral: seed.is_multiple_of(2),
        shards,
        ttl_ms_max,
        token_base: 1 << 55,
        ..*params
    };
    Round::play(!seed, &params, async |round| {
        round.until_whole().await;
        let lease = round.open(SHARD, SHORT_TTL_MS).await;
        SimRt::select2(round.renew(lease), round.lose_minorities()).await;
        round.lose_all().await;
        vec![Seen::RejoinedAndReborn]
    })
}

impl Round {
    async fn lose_minorities(&self) {
        use Loss::{BesideAbandoned, DuringChange, Minority, Twice, Twin, UnderAnotherDriver};
        let first = self.cluster.machine(self.any_node());
        let old_disk = self.cluster.set_up_in_seat(first.node);
        old_disk.lose(true);
        self.cluster.crash(&old_disk, Death::Killed, Duration::ZERO);
        SimRt::sleep(LOOK_EVERY).await;
        old_disk.take_data_of(&first);
        self.wipe(first.node);
        for _ in 0..8 {
            self.until_whole().await;
            let losses = [
                Minority,
                Minority,
                Twice,
                BesideAbandoned,
                UnderAnotherDriver,
                DuringChange,
                Twin,
            ];
            self.lose(losses[self.asker.rng.below(losses.len() as u64) as usize]).await;
        }
        self.until_whole().await;
        SimRt::sleep(WATCH).await;
        let table = self.table();
        if table.voters.len() + table.removed.len() > 2 * TABLE_LEN_USUAL {
            self.wrong(&format!("the table forgets nothing: {table:?}"));
        }
        old_disk.lose(false);
        self.stays_outside(&old_disk, "an old disk").await;
        if !old_disk.is_removed() {
            self.wrong("an old disk is not told that it was removed");
        }
        if self.cluster.params.nodes == 5 {
            let seat = self.any_node();
            while !self.change_members(None, Some(seat)).await {}
            self.until(|| self.table().voters.len() == 4).await;
            self.wipe(seat);
            self.stays_outside(&self.cluster.machine(seat), "a removed node").await;
        }
    }

    async fn lose(&self, loss: Loss) {
        let (node, rng) = (self.any_node(), &self.asker.rng);
        self.cluster.timeline.note(format!("LOSS {loss:?} at node {node}"));
        let joins = async || {
            self.wipe(node);
            self.until(|| self.table().operation.is_some()).await;
            SimRt::sleep(Duration::from_millis(rng.below(500))).await;
        };
        match loss {
            Loss::Minority => {
                self.wipe(node);
                if self.cluster.params.nodes == 5 {
                    self.wipe(any_but(&self.cluster, node));
                }
            }
            Loss::Twice => {
                joins().await;
                self.wipe(node);
            }
            Loss::UnderAnotherDriver => {
                joins().await;
                match self.cluster.leader(SHARD) {
                    Some(driver) if self.cluster.params.nodes == 5 => self.wipe(driver.node),
                    Some(driver) => self.cluster.crash(&driver, Death::Killed, LOOK_EVERY),
                    None => {}
                }
            }
            Loss::DuringChange if self.cluster.params.nodes == 3 => {
                self.lose_during_change(node).await;
            }
            Loss::BesideAbandoned if self.cluster.params.nodes == 5 => {
                let (dead, second) = (self.cluster.machine(node), any_but(&self.cluster, node));
                joins().await;
                dead.lose(true);
                self.cluster.crash(&dead, Death::Killed, Duration::ZERO);
                self.wipe(second);
                SimRt::sleep(LOOK_EVERY).await;
                self.until_ready(second).await;
                dead.lose(false);
            }
            Loss::BesideAbandoned | Loss::DuringChange | Loss::Twin => {
                self.stays_outside(&self.cluster.set_up_in_seat(node), "a twin").await;
            }
        }
    }

    async fn lose_during_change(&self, node: u64) {
        let newcomer = self.cluster.set_up(None);
        while !self.change_members(Some(newcomer.node), None).await {}
        self.cluster.crash(&newcomer, Death::Killed, FOR_GOOD);
        self.wipe(node);
        SimRt::sleep(WATCH).await;
        if self
            .table()
            .operation
            .is_none_or(|it| it.add.0 != newcomer.node || it.phase == MemberPhase::Undo)
        {
            self.wrong("a rejoin has ended an operator's change at once");
        }
    }

    /// Lets a machine run for a while, in which the members must not change, and then stops it.
    async fn stays_outside(&self, machine: &Machine, what: &str) {
        let before = self.table();
        SimRt::sleep(WATCH).await;
        let after = self.table();
        if after.voters != before.voters || after.operation.is_some() {
            self.wrong(&format!("{what} has changed the members: {before:?}, then {after:?}"));
        }
        self.cluster.crash(machine, Death::Killed, FOR_GOOD);
    }

    /// If the data may return, a majority of empty nodes founds nothing. After a power cut, which one machine
    /// may not survive, the new cluster must outlast the old lock, and grant a higher token. The simulated
    /// wall clocks are years behind the build.
    async fn lose_all(&self) {
        let (world, [old_ttl_ms, ttl_ms_max]) = (&self.cluster.world, TTL_MS_MAX);
        let valid_until_ns = world.now_ns() + u64::from(old_ttl_ms) * 1_000_000;
        let old_token = self.grant(old_ttl_ms).await;
        let seats = self.table().voters.iter().map(|node| node % SEATS).collect::<Vec<_>>();
        let emptied =
            if self.cluster.params.is_ephemeral { &[] } else { &seats[..=seats.len() / 2] };
        for seat in emptied {
            self.wipe(*seat);
        }
        SimRt::sleep(WATCH).await;
        if emptied.iter().any(|seat| self.cluster.machine(*seat).promised.borrow().is_some()) {
            self.wrong("a majority of empty nodes has a cluster");
        }
        let machines = self.cluster.machines();
        for it in &machines {
            self.cluster.crash(it, Death::Killed, FOR_GOOD);
        }
        let params = Params { ttl_ms_max, ..self.cluster.params };
        let mut next = Self::on(Cluster::start_empty(world, &params, &self.cluster));
        let has_lost_keep_dir = next.cluster.machine(1).kept.borrow().is_none();
        // The worst moment is when the others have voted for the first founder, but have no entry yet.
        let has_voted = |seat| {
            next.cluster
                .machine(seat)
                .running()
                .is_some_and(|it| it.shard(SHARD).group.status().term > 0)
        };
        let is_aimed = seats.len() == 3 && self.asker.rng.chance(300);
        while is_aimed && !(has_voted(2) && has_voted(3)) {
            SimRt::sleep(Duration::from_micros(100)).await;
        }
        SimRt::sleep(Duration::from_millis(if is_aimed {
            0
        } else {
            1 + self.asker.rng.below(100)
        }))
        .await;
        let down = if self.asker.rng.chance(500) { FOR_GOOD } else { WATCH };
        next.cluster.crash(
            &next.cluster.machine(if is_aimed { 1 } else { self.any_node() }),
            Death::Wiped,
            down,
        );
        SimRt::select2(next.cluster.form(), next.follow_advice()).await;
        let leader = next.cluster.leader(SHARD).expect("it has just been seen");
        next.asker.cluster = leader.promised.borrow().as_ref().expect("it leads").record.cluster;
        // With a dead machine beside it, too few may remember the old cluster. Otherwise it needs no operator.
        if has_lost_keep_dir {
            next.reopen().await;
        }
        let token = next.grant(ttl_ms_max).await;
        if token <= old_token || world.now_ns() < valid_until_ns {
            self.wrong(&format!("token {token} is too low or too early after token {old_token}"));
        }
        next.cluster.violations.list().iter().for_each(|what| self.wrong(what));
    }

    /// An operator who takes only the step that a node names.
    async fn follow_advice(&self) {
        loop {
            SimRt::sleep(5 * WATCH).await;
            for machine in self.cluster.machines() {
                let reason =
                    machine.metrics.borrow().as_ref().and_then(|it| it.health().notes().reason);
                if let Some(reason) = reason {
                    self.cluster.timeline.note(format!("node {}: {reason}", machine.node));
                    machine
                        .has_consent
                        .update(|has| has || reason.contains("`leaseholdd bootstrap`"));
                }
            }
        }
    }

    async fn reopen(&self) {
        for shard in self.cluster.shards() {
            let reopen = Command::ShortenQuarantine { remaining_ms: u32::MAX };
            self.asker.command(&self.living(), shard, reopen).await;
        }
    }

    fn wipe(&self, seat: u64) {
        let down = Duration::from_millis(self.asker.rng.below(300));
        self.cluster.crash(&self.cluster.machine(seat), Death::Wiped, down);
    }

    fn table(&self) -> Table {
        self.cluster.tables.latest().unwrap_or_default()
    }

    async fn until(&self, is_so: impl Fn() -> bool) {
        while !is_so() {
            SimRt::sleep(LOOK_EVERY).await;
        }
    }

    /// Readiness is all that an orchestrator waits for before it takes the next node away.
    async fn until_whole(&self) {
        SimRt::sleep(LOOK_EVERY).await;
        for seat in 1..=self.cluster.params.nodes {
            self.until_ready(seat).await;
        }
    }

    async fn open(&self, shard: ShardId, ttl_ms: u32) -> LeaseId {
        let open = Command::Open { ttl_ms, secret: SECRET, label: Vec::new() };
        let opened = self.asker.command(&self.living(), shard, open).await;
        plain::opened(&opened.expect("nothing forbids a lease"))
    }

    /// Returns the token of a lock that is never released. In a quarantine, its first leases expire.
    async fn grant(&self, ttl_ms: u32) -> u64 {
        let (shard, mut has_given_up) = (shard_of(b"key", self.cluster.params.shards), false);
        loop {
            let lease = self.open(shard, ttl_ms).await;
            let caller =
                Caller { lease, secret: SECRET, number: Number(1), floor: Number(0), acks: vec![] };
            let acquire = plain::acquire(caller, "key", Vec::new(), 0);
            match SimRt::timeout(WATCH, self.asker.command(&self.living(), shard, acquire)).await {
                // An attempt that was given up may still be granted.
                Ok(Some(Outcome::Refused { token, .. })) if has_given_up && token.0 > 0 => {
                    return token.0;
                }
                Ok(Some(outcome)) => return plain::granted(&outcome).token.0,
                Ok(None) => {}
                Err(_) => has_given_up = true,
            }
        }
    }

    /// Renews the lease until it is lost.
    async fn renew(&self, lease: LeaseId) {
        let items = vec![RenewItem { lease, secret: SECRET, version: HoldSetVersion(0) }];
        let renew = Request::Renew(RenewRequest { shard: SHARD, timeout_ms: TIMEOUT_MS, items });
        loop {
            SimRt::sleep(Duration::from_millis(500)).await;
            let voters = self.table().voters.iter().map(|node| node % SEATS).collect::<Vec<_>>();
            match self.asker.ask(&voters, &renew).await {
                Reply::Renewed(renewed) if renewed.results[0].error.is_some() => {
                    return self.wrong(&format!("a lease is lost: {renewed:?}"));
                }
                _ => {}
            }
        }
    }
}

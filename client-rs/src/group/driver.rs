//! The task behind a `Worker`: connects a `Member` to the cluster, the clock and the program.

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::group::accepts_value;
use leasehold_protocol::ids::Token;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::Group;
use super::keys::{Keys, Role, count_value, worker_value};
use super::member::{Action, Member};
use super::partition::{Count, PUBLISH_AGAIN_AFTER, Partition, Tenure};
use super::restarts::Restarts;
use crate::client::random_secret;
use crate::clock::BootTime;
use crate::core::{HoldState, LossCause};
use crate::error::{Error, ErrorKind, runtime_ended};
use crate::lock::{Guard, HoldMonitor, LockRequest};
use crate::session::Session;
use crate::watch::{Watch, WatchFrom, WatchItem, WatchTarget};

/// What the task of a lock tells the driver: each at most once, and the end last.
enum Report {
    Granted(Role, HoldMonitor),
    Partition(Partition),
    Forced(Token),
    Ended(Role, Result<bool, Error>),
}

/// See the module.
pub(super) struct Driver {
    group: Group,
    keys: Keys,
    id: u64,
    session: Session,
    member: Member,
    restarts: Restarts,
    /// The value of the worker's key, for the task that holds it.
    value: watch::Sender<String>,
    /// `Member::count`, for the tasks that hold partitions.
    count: watch::Sender<u32>,
    /// Passes `Action::Grow` to the task that holds the permit.
    grow: watch::Sender<()>,
    watch: Watch,
    is_watching: bool,
    /// The locks that `join` has taken, until the member asks for them.
    initial: BTreeMap<Role, Guard>,
    /// The last permit that was granted.
    permit: Option<HoldMonitor>,
    /// Dropping a sender gives that lock up.
    wanted: BTreeMap<Role, oneshot::Sender<()>>,
    tasks: JoinSet<()>,
    reporter: mpsc::UnboundedSender<Report>,
    reports: mpsc::UnboundedReceiver<Report>,
    out: mpsc::Sender<Partition>,
}

impl Driver {
    pub(super) async fn join(group: Group, out: mpsc::Sender<Partition>) -> Result<Self, Error> {
        let (client, keys) = (&group.client, Keys::of(&group.name)?);
        let shard = client.shard_of(keys.size().as_bytes());
        let (reporter, reports) = mpsc::unbounded_channel();
        let mut driver = Self {
            id: u128::from_le_bytes(random_secret()?.0) as u64,
            session: client.session(group.ttl)?,
            member: Member::new(keys.clone(), shard, group.partitions, group.is_independent),
            restarts: Restarts::new(group.backs_off),
            value: watch::Sender::new(first_value()),
            count: watch::Sender::new(group.partitions),
            grow: watch::Sender::new(()),
            watch: client.watch(WatchTarget::prefix(keys.prefix.clone()), WatchFrom::State)?,
            is_watching: true,
            initial: BTreeMap::new(),
            permit: None,
            wanted: BTreeMap::new(),
            tasks: JoinSet::new(),
            group,
            keys,
            reporter,
            reports,
            out,
        };
        if driver.group.is_patient {
            return Ok(driver);
        }
        let mut roles = [Role::Size, Role::Worker].into_iter().peekable();
        while let Some(&role) = roles.peek() {
            match driver.request(role).no_wait().await {
                Ok(guard) => drop(driver.initial.insert(role, guard)),
                Err(error) if error.kind() == ErrorKind::Held => break,
                Err(error) if driver.member.adopts_count(&error) => continue,
                Err(error) => return Err(explain(&driver.group, error)),
            }
            roles.next();
        }
        Ok(driver)
    }

    /// Runs until `leave` resolves or the cluster refuses something, and then hands everything over.
    pub(super) async fn run(mut self, mut leave: oneshot::Receiver<()>) -> Result<(), Error> {
        let result = loop {
            let now = BootTime::now();
            self.member.step_back_if(|number| self.restarts.is_hopeless(now, number));
            for action in self.member.decide(now) {
                match action {
                    Action::Acquire(role) => self.acquire(role),
                    Action::GiveUp(role) => drop(self.wanted.remove(&role)),
                    Action::Grow => self.grow.send_replace(()),
                }
            }
            let count = self.member.count();
            self.count.send_if_modified(|shown| std::mem::replace(shown, count) != count);
            let value = worker_value(&self.restarts.failing(now), self.member.seen());
            self.value.send_if_modified(|shown| std::mem::replace(shown, value) != *shown);
            if let Some(result) = self.member.outcome() {
                break result.map_err(|error| explain(&self.group, error));
            }
            let deadlines = [self.member.next_deadline(), self.restarts.next_deadline()];
            let pause = deadlines.into_iter().flatten().min().map(|at| at.since(BootTime::now()));
            tokio::select! {
                _ = &mut leave, if !leave.is_terminated() => self.member.leave(BootTime::now(), Ok(())),
                item = self.watch.next(), if self.is_watching => self.follow(item),
                Some(report) = self.reports.recv() => self.take(report),
                Some(done) = self.tasks.join_next() => if let Err(task) = done {
                    break Err(Error::new(ErrorCode::INTERNAL, task.to_string()));
                },
                () = sleep(pause.unwrap_or_default()), if pause.is_some() => {}
            }
            while let Ok(report) = self.reports.try_recv() {
                self.take(report);
            }
        };
        let closed = self.session.close().await;
        result.and(closed)
    }

    /// Passes on an item of the watch, and all that have arrived with it.
    fn follow(&mut self, item: Option<Result<WatchItem, Error>>) {
        let now = BootTime::now();
        match item.unwrap_or_else(|| Err(runtime_ended().into())) {
            Ok(item) => {
                self.member.observe(now, &item);
                while let Some(item) = self.watch.next_at_hand() {
                    self.member.observe(now, &item);
                }
            }
            Err(error) => {
                self.is_watching = false;
                self.member.leave(now, Err(error));
            }
        }
    }

    fn take(&mut self, report: Report) {
        let now = BootTime::now();
        match report {
            Report::Granted(role, hold) => {
                let token = hold.token();
                if role == Role::Size {
                    self.permit = Some(hold);
                }
                self.member.granted(now, role, token, self.is_pinned());
            }
            Report::Partition(partition) => {
                let role = Role::Partition(partition.number());
                if self.member.granted(now, role, partition.token(), self.is_pinned()) {
                    self.start(now, partition);
                }
            }
            Report::Forced(token) => self.member.forced(token, now.after(self.group.lock_delay)),
            Report::Ended(role, result) => {
                if let Role::Partition(number) = role {
                    self.restarts.ended(number);
                }
                self.initial.clear();
                self.wanted.remove(&role);
                self.member.ended(now, role, result);
            }
        }
    }

    /// Passes a partition on to the program, after the pause that its failures call for.
    fn start(&mut self, now: BootTime, partition: Partition) {
        let mut start = self.restarts.plan(now, &partition);
        // Work without a pause counts as hopeless only at this moment.
        if self.member.step_back_if(|number| self.restarts.is_hopeless(now, number)) {
            start = BootTime::NEVER;
        }
        if start > now {
            partition.monitor().hold().progress_at(start);
        }
        self.tasks.spawn(deliver(partition, start.since(now), self.out.clone()));
    }

    fn is_pinned(&self) -> bool {
        self.permit.as_ref().is_some_and(|permit| !permit.remaining().is_zero())
    }

    fn request(&self, role: Role) -> LockRequest {
        let Group { lock_delay, progress_timeout, .. } = self.group;
        let partitions = self.member.count();
        let request = self.session.lock(self.keys.key(role, self.id));
        match role {
            Role::Partition(_) => {
                let request = request.value(count_value(partitions)).lock_delay(lock_delay);
                progress_timeout.into_iter().fold(request, LockRequest::progress_timeout)
            }
            Role::Worker => request.value(first_value()).patient(),
            Role::Size => request.value(self.permit_value()).permits(1, partitions).patient(),
        }
    }

    fn permit_value(&self) -> String {
        if self.group.is_independent { accepts_value(self.group.partitions) } else { String::new() }
    }

    /// Starts the task that requests a lock and keeps it.
    fn acquire(&mut self, role: Role) {
        let (request, reporter) = (self.request(role), self.reporter.clone());
        let (initial, grace) =
            (self.initial.remove(&role), self.group.grace.unwrap_or(self.group.ttl));
        let (wanted, stop) = oneshot::channel();
        self.wanted.insert(role, wanted);
        let (worker, value) = (self.out.clone(), self.value.subscribe());
        let count = Count { requested: self.member.count(), present: self.count.subscribe() };
        let (grow, permit_value) = (self.grow.subscribe(), self.permit_value());
        self.tasks.spawn(async move {
            let report = |report| drop(reporter.send(report));
            let result = if let Role::Partition(number) = role {
                let (out, mut granted) = mpsc::channel(1);
                let relay = async {
                    let partition: Partition = granted.recv().await?;
                    let hold = partition.monitor().hold().clone();
                    report(Report::Partition(partition));
                    Some(hold)
                };
                let tenure = Tenure { number, request, grace, count, out, stop, worker };
                let (result, hold) = tokio::join!(tenure.run(), relay);
                if let Some(hold) = hold
                    && hold.state() == HoldState::Lost(LossCause::Forced)
                {
                    report(Report::Forced(hold.token()));
                }
                result
            } else {
                let hold = async {
                    let guard = if let Some(guard) = initial { guard } else { request.await? };
                    guard.monitor().disregard_users();
                    report(Report::Granted(role, guard.monitor()));
                    tokio::select! {
                        _ = guard.lost() => {}
                        () = publish(&guard, value), if role == Role::Worker => {}
                        () = ask_to_grow(&guard, permit_value, grow), if role == Role::Size => {}
                    }
                    Ok(false)
                };
                tokio::select! {
                    result = hold => result,
                    _ = stop => Ok(false),
                }
            };
            report(Report::Ended(role, result));
        });
    }
}

/// Passes a partition to the program after its pause, unless it must stop before that.
async fn deliver(partition: Partition, pause: Duration, out: mpsc::Sender<Partition>) {
    let monitor = partition.monitor();
    let delivered = async {
        if !pause.is_zero() {
            sleep(pause).await;
        }
        out.send(partition).await
    };
    tokio::select! {
        _ = delivered => {}
        () = monitor.stopping() => {}
    }
}

/// Returns the value with which a worker takes its key.
fn first_value() -> String {
    worker_value(&[], Token(0))
}

/// Keeps the value of the worker's key up to date, for `Client::group_status` and for newcomers.
async fn publish(key: &Guard, mut wanted: watch::Receiver<String>) {
    let mut shown = Some(first_value());
    loop {
        let is_outdated = |value: &String| Some(value) != shown.as_ref();
        let Ok(value) = wanted.wait_for(is_outdated).await.map(|value| value.clone()) else {
            return;
        };
        shown = key.set_value(value.clone()).await.ok().map(|()| value);
        if shown.is_none() {
            sleep(PUBLISH_AGAIN_AFTER).await;
        }
    }
}

async fn ask_to_grow(permit: &Guard, value: String, mut asked: watch::Receiver<()>) {
    while asked.changed().await.is_ok() {
        // The member asks again until the group has grown.
        let _ = permit.set_value(value.clone()).await;
    }
}

/// Rewords the refusal of the group's semaphore.
fn explain(group: &Group, error: Error) -> Error {
    let (ErrorCode::LIMIT_MISMATCH, Some(theirs)) = (error.code(), error.limit()) else {
        return error;
    };
    let (name, ours) = (&group.name, group.partitions);
    let advice =
        if ours > theirs { "; only workers with independent partitions can add some" } else { "" };
    error.with_message(format!(
        "the group {name} has {theirs} partitions, but this worker states {ours}{advice}"
    ))
}

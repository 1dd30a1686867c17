//! Connects a crowd's clients, takes the locks that it keeps, and starts its tasks.

use std::sync::Arc;
use std::time::Duration;

use leasehold_clock::wait::pace;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::record::now_ns;
use crate::{Fault, Locker, Pace, Plan, Record, Task};

/// The number of clients that connect at the same time, and of sessions that are opened at the same time.
const CONNECTING_MAX: usize = 50;
const OPENING_MAX: usize = 1_024;
/// A session has room for only so many requests.
const TASKS_PER_OWNER: usize = 1_000;
/// An arriving client tries to connect for so long, and pauses for as long after a failure.
const ARRIVAL_PATIENCE: Duration = Duration::from_secs(1);
const COMPUTING_STEP_NS: u64 = 100_000;

/// Returns when the crowd is ready for [`Record::begin`]. It lasts as long as the runtime.
pub async fn start<L: Locker>(access: L::Access, plan: Plan) -> Result<Arc<Record>, Fault> {
    let (crowd, plan, record) = (plan.crowd, Arc::new(plan), Arc::new(Record::default()));
    let (preparing, mut faults) = unbounded_channel();
    let tasks = tasks_by_client(&plan, &record, crowd.arrival.is_none().then_some(preparing));
    let connect = {
        let (program, host) = (plan.program.clone(), std::process::id());
        // Like the default label of a process: PROGRAM@HOST:PROCESS-ID.
        move |client| L::connect(access.clone(), format!("{program}@{host}:{client}"))
    };
    if let Some(interval) = crowd.arrival {
        for (client, tasks) in tasks.into_iter().enumerate() {
            let (connect, record) = (connect.clone(), Arc::clone(&record));
            tokio::spawn(arrive(interval * client as u32, move || connect(client), tasks, record));
        }
        return Ok(record);
    }
    let lockers = each(crowd.clients, CONNECTING_MAX, connect).await?;
    for locker in lockers.clone() {
        record.state().renewals.push(Box::new(move || locker.renewals()));
    }
    let (keepers, first_ns) = (lockers.clone(), now_ns());
    let kept = each(crowd.kept, OPENING_MAX, move |number| {
        let (locker, key) = (keepers[number % crowd.clients].clone(), plan.kept_key(number));
        let due = crowd.spread.mul_f64(number as f64 / crowd.kept as f64);
        async move {
            sleep(due.saturating_sub(Duration::from_nanos(now_ns() - first_ns))).await;
            locker.keep(key, crowd).await
        }
    });
    let kept = kept.await?;
    record.state().kept.extend(kept);
    for (locker, tasks) in lockers.into_iter().zip(tasks) {
        spawn_tasks(locker, tasks).await?;
    }
    for _ in 0..crowd.computing {
        tokio::spawn(compute(Arc::clone(&record)));
    }
    faults.recv().await.map_or(Ok(record), Err)
}

/// Returns the results for the numbers below `count`, of which at most `at_once` are in progress.
async fn each<T, F>(
    count: usize,
    at_once: usize,
    make: impl Fn(usize) -> F,
) -> Result<Vec<T>, Fault>
where
    T: Send + 'static,
    F: Future<Output = Result<T, Fault>> + Send + 'static,
{
    let (mut numbers, mut running, mut results) = (0..count, JoinSet::new(), Vec::new());
    loop {
        running.extend(numbers.by_ref().take(at_once - running.len()).map(&make));
        let Some(result) = running.join_next().await else { return Ok(results) };
        results.push(result??);
    }
}

#[expect(clippy::needless_pass_by_value, reason = "only the tasks may keep a sender")]
fn tasks_by_client(
    plan: &Arc<Plan>,
    record: &Arc<Record>,
    preparing: Option<UnboundedSender<Fault>>,
) -> Vec<Vec<Task>> {
    let (crowd, mut senders) = (plan.crowd, Vec::new());
    let mut tasks: Vec<Vec<Task>> = (0..crowd.clients).map(|_| Vec::new()).collect();
    for number in 0..crowd.clients * crowd.tasks {
        let (sender, schedule) =
            matches!(crowd.pace, Pace::Open(_)).then(unbounded_channel).unzip();
        let (plan, record, preparing) = (Arc::clone(plan), Arc::clone(record), preparing.clone());
        let task =
            Task { plan, number, record, schedule, preparing, due_ns: Arc::default(), turns: 0 };
        task.record.state().due_ns.push(Arc::clone(&task.due_ns));
        tasks[number % crowd.clients].push(task);
        senders.extend(sender);
    }
    if let Pace::Open(per_s) = crowd.pace {
        let record = Arc::clone(record);
        tokio::spawn(async move {
            let during_ns = *record.began_ns.wait().await..u64::MAX;
            std::thread::spawn(move || {
                let mut turns = senders.iter().cycle();
                pace(during_ns, per_s, now_ns, |ns| {
                    turns.next().is_some_and(|it| it.send(ns).is_ok())
                });
            });
        });
    }
    tasks
}

async fn spawn_tasks(mut locker: impl Locker, tasks: Vec<Task>) -> Result<(), Fault> {
    for (count, task) in tasks.into_iter().enumerate() {
        if count > 0 && count % TASKS_PER_OWNER == 0 {
            locker = locker.rival().await?;
        }
        tokio::spawn(task.run(locker.clone()));
    }
    Ok(())
}

async fn arrive<L: Locker, F: Future<Output = Result<L, Fault>>>(
    delay: Duration,
    connect: impl Fn() -> F,
    tasks: Vec<Task>,
    record: Arc<Record>,
) -> Result<(), Fault> {
    record.began_ns.wait().await;
    sleep(delay).await;
    loop {
        match timeout(ARRIVAL_PATIENCE, connect()).await.unwrap_or_else(|late| Err(late.into())) {
            Ok(locker) => return spawn_tasks(locker, tasks).await,
            Err(fault) => record.fail(fault.to_string()),
        }
        sleep(ARRIVAL_PATIENCE).await;
    }
}

async fn compute(record: Arc<Record>) {
    record.began_ns.wait().await;
    loop {
        let end_ns = now_ns() + COMPUTING_STEP_NS;
        while now_ns() < end_ns {
            std::hint::spin_loop();
        }
        tokio::task::yield_now().await;
    }
}

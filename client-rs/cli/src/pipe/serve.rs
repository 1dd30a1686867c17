//! The loop of `pipe`: reads requests, runs each beside the others, writes replies and news.

mod acquire;
mod holds;

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use leasehold::error::ErrorCode;
use leasehold::lock::{MultiGuard, QueuePositions};
use leasehold::watch::WatchTarget;
use leasehold::{Client, Error, Guard, Session};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::io::{BufReader, Stdin};
use tokio::sync::{Notify, mpsc};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;

use self::acquire::Granted;
use super::super::exit::{CliError, error_json};
use super::super::options::Options;
use super::super::signals::Signals;
use super::super::watch::place;
use super::super::{FAREWELL, beside, farewell, hint, json};
use super::ask::{Answer, answer};
use super::lines::{LINE_LEN_MAX, Line, LineReader, is_blank, is_input_complete, write};
use super::members::tell_members;
use super::news::tell_leaders;
use super::request::{Misread, Op, ReleaseAll, Watch, parse};

/// Requests without a reply.
const OPEN_MAX: usize = 4096;
/// Elections that are observed at a time.
const OBSERVED_MAX: usize = 64;
/// Keys whose holds are kept before those that were lost are forgotten.
const FORGET_AT_MIN: usize = 4096;
/// Lines that wait to be written; with these, nothing more is read.
const LINES_MAX: usize = 1024;

/// What a request's task ends with, unless it fails.
enum Done {
    Reply(Value),
    Line(String),
    Granted(Granted),
    /// And whether requests to release them are reported.
    GrantedEach(Vec<Guard>, bool),
    /// The number of a change of the membership that was begun.
    Changing(u64),
}

type BoxFuture<T> = std::pin::Pin<Box<dyn Future<Output = T> + Send>>;

/// What an open request is, as far as others may refer to it.
enum Kind {
    /// It ends by itself.
    Plain,
    /// It waits in a queue.
    Acquire(QueuePositions),
    /// It waits in one queue after the other.
    AcquireEach,
    /// It tells until it is cancelled.
    Watch,
}

struct Input {
    stdin: BufReader<Stdin>,
    lines: LineReader,
}

/// A request without a reply.
struct Opened {
    id: Value,
    /// Differs from that of an earlier request with the same id, which may end late.
    number: u64,
    task: AbortHandle,
    kind: Kind,
}

struct Pipe {
    options: Options,
    client: Client,
    session: Session,
    /// By key: the entries of its hold, the newest last. Those of one that was lost stay until the
    /// key is granted again, or until there are `forget_at` keys.
    holds: BTreeMap<String, Vec<Guard>>,
    forget_at: usize,
    /// Of several keys, by the first one's token and name: keys of different shards may have the same
    /// token.
    groups: BTreeMap<(u64, String), MultiGuard>,
    /// Elections that are observed.
    observed: BTreeMap<String, AbortHandle>,
    /// Changes of the membership that are told of.
    followed: BTreeMap<u64, AbortHandle>,
    /// Each returns the number of its request.
    tasks: JoinSet<(String, u64, Result<Done, Error>)>,
    /// By their id's text.
    open: BTreeMap<String, Opened>,
    /// Number of requests so far.
    requests: u64,
    out: mpsc::Sender<String>,
}

/// Returns the signal that ended the pipe, if any. After the end of input, open requests get
/// the time of a request to finish.
pub(super) async fn run(
    client: Client,
    session: Session,
    ttl: Duration,
    options: &Options,
    signals: &mut Signals,
) -> Result<Option<Signal>, CliError> {
    let (out, lines) = mpsc::channel(LINES_MAX);
    let (patience, abandoned) = (options.timeout(), Arc::new(Notify::new()));
    let writer = tokio::spawn(write(lines, patience, Arc::clone(&abandoned)));
    let ready = json!({ "event": "ready", "protocol": 1, "ttl_ms": ttl.as_millis() as u64 });
    let mut pipe = Pipe {
        options: options.clone(),
        client: client.clone(),
        session,
        holds: BTreeMap::new(),
        forget_at: FORGET_AT_MIN,
        groups: BTreeMap::new(),
        observed: BTreeMap::new(),
        followed: BTreeMap::new(),
        tasks: JoinSet::new(),
        open: BTreeMap::new(),
        requests: 0,
        out,
    };
    pipe.say(ready).await;
    let mut input =
        Input { stdin: BufReader::new(tokio::io::stdin()), lines: LineReader::default() };
    // A caller that does not read its replies must not keep its locks by that. It still gets all
    // replies if it reads again.
    let release = async {
        abandoned.notified().await;
        let _ = timeout(FAREWELL, client.abandon("the end of the pipe's input")).await;
    };
    let work = async {
        let served = pipe.serve(&mut input).await;
        let late = async {
            tokio::time::sleep(patience + FAREWELL).await;
            abandoned.notify_one();
        };
        if input.lines.has_ended() {
            beside(pipe.answer_open(patience), late).await;
        }
        served
    };
    let (served, signal) = tokio::select! {
        served = beside(work, release) => (served, None),
        signal = signals.next() => (Ok(()), Some(signal)),
    };
    if !pipe.outwait_caller(&mut input, ttl, signals).await {
        hint("leasehold: the pipe's input is still open, so its locks are left to expire");
        // Dropping the guards would release them.
        std::mem::forget(pipe);
        return served.map(|()| signal);
    }
    let client = pipe.end_tasks().await;
    if signal.is_some() {
        farewell(client).await;
        // A caller that does not read its replies must not delay the end.
        let _ = timeout(FAREWELL, writer).await;
        return Ok(signal);
    }
    let closed = client.close().await;
    let written = tokio::select! {
        written = writer => written.unwrap_or_else(|error| Err(CliError::Io(error.into()))),
        // Everything is given back, and the caller may never read the rest.
        signal = signals.next() => return Ok(Some(signal)),
    };
    served.and(closed.map_err(CliError::from)).and(written).map(|()| None)
}

impl Pipe {
    async fn say(&self, line: impl ToString) {
        self.send(line.to_string()).await;
    }

    async fn send(&self, line: String) {
        // The writer ends only when the caller has stopped listening.
        let _ = self.out.send(line).await;
    }

    /// Returns at the end of the input or of the output.
    async fn serve(&mut self, input: &mut Input) -> Result<(), CliError> {
        while !input.lines.has_ended() && !self.out.is_closed() {
            let out = self.out.clone();
            self.step(input, out.closed()).await?;
        }
        Ok(())
    }

    /// Handles one line, or the end of one task, unless `stop` comes first.
    async fn step(
        &mut self,
        input: &mut Input,
        stop: impl Future<Output = ()>,
    ) -> Result<(), CliError> {
        tokio::select! {
            line = input.lines.next(&mut input.stdin) => match line.map_err(CliError::Io)? {
                Line::Text(line) if is_blank(&line) => {}
                Line::Text(line) => self.take(parse(&line)).await,
                Line::TooLong => {
                    let why = format!("a line has at most {LINE_LEN_MAX} bytes");
                    self.take(Err(Misread { id: Value::Null, why })).await;
                }
                Line::End => {}
            },
            Some(done) = self.tasks.join_next() => {
                if let Ok((id, number, done)) = done {
                    self.finish(&id, number, done).await;
                }
            }
            () = stop => {}
        }
        Ok(())
    }

    /// Serves on while a caller may still be working, although the pipe must end: until it holds nothing or has
    /// closed the input. Returns false if that takes a TTL, as when the caller waits for this process, or if a
    /// signal comes.
    async fn outwait_caller(
        &mut self,
        input: &mut Input,
        ttl: Duration,
        signals: &mut Signals,
    ) -> bool {
        if input.lines.has_ended() || is_input_complete() || !self.holds_any() {
            return true;
        }
        let serving = async {
            self.end_waits().await;
            while !input.lines.has_ended() && self.holds_any() {
                self.step(input, pending()).await.ok()?;
            }
            self.answer_open(FAREWELL).await;
            Some(())
        };
        tokio::select! {
            served = timeout(ttl, serving) => served.is_ok_and(|served| served.is_some()),
            _ = signals.next() => false,
        }
    }

    fn holds_any(&self) -> bool {
        self.holds.values().flatten().any(|guard| !guard.remaining().is_zero())
            || self.groups.values().any(|guard| !guard.remaining().is_zero())
    }

    async fn take(&mut self, line: Result<(Value, Op), Misread>) {
        let (id, op) = match line {
            Ok(read) => read,
            Err(Misread { id, why }) => {
                return self.refuse(&id, &Error::new(ErrorCode::MALFORMED, why)).await;
            }
        };
        if let Err(error) = self.begin(id.clone(), op).await {
            self.refuse(&id, &error).await;
        }
    }

    /// Answers a request or starts its task. An error is its answer, and has not been sent yet.
    async fn begin(&mut self, id: Value, op: Op) -> Result<(), Error> {
        if self.open.contains_key(&id.to_string()) {
            let text = "a request with this id is still open";
            return Err(Error::new(ErrorCode::MALFORMED, text));
        }
        if self.open.len() >= OPEN_MAX && !matches!(op, Op::Cancel(_)) {
            let text = format!("{OPEN_MAX} requests are open already");
            return Err(Error::new(ErrorCode::BUSY, text));
        }
        match op {
            Op::Acquire(acquire) => self.acquire(id, acquire),
            Op::AcquireAll(acquire) => self.acquire_all(id, acquire),
            Op::AcquireEach(acquire) => self.acquire_each(id, acquire),
            Op::ReleaseAll(of) => self.release_all(id, of)?,
            Op::Release(hold) => self.release(id, &hold)?,
            Op::Renew(hold) => self.renew(id, &hold)?,
            Op::Remaining(hold) => self.remaining(&id, &hold).await?,
            Op::Mode(mode) => self.mode(id, mode)?,
            Op::SetValue(value) => self.set_value(id, value)?,
            Op::HandOver(hold) => self.hand_over(&id, &hold).await?,
            Op::TakeOver(of) => self.take_over(id, &of)?,
            Op::Watch(request) => self.watch(id, request),
            Op::Cancel(cancel) => self.cancel(&id, &cancel.target).await,
            Op::Observe(of) => self.observe(&id, of.name).await?,
            Op::Unobserve(of) => {
                if let Some(observer) = self.observed.remove(&of.name) {
                    observer.abort();
                }
                self.reply(&id, json!({ "ok": true })).await;
            }
            Op::Place(place) => self.place(id, &place.target)?,
            Op::ChangeMembers(change) => {
                let client = self.client.clone();
                self.spawn(id, None, async move {
                    client.admin().change_members(change).await.map(Done::Changing)
                });
            }
            Op::Ask(ask) => {
                let (client, options) = (self.client.clone(), self.options.clone());
                self.spawn(id.clone(), None, async move {
                    Ok(match answer(&client, &options, &id, ask).await {
                        Ok(Answer::Object(reply)) => Done::Reply(reply),
                        Ok(Answer::Line(line)) => Done::Line(line),
                        Err(error) => Done::Reply(error.to_json()),
                    })
                });
            }
        }
        Ok(())
    }

    /// Open until it is cancelled or cut off; what it tells is news.
    fn watch(&mut self, id: Value, request: Watch) {
        let target = match (request.key, request.prefix) {
            (Some(key), _) => WatchTarget::key(key),
            (None, prefix) => WatchTarget::prefix(prefix.unwrap_or_default()),
        };
        let from = place(request.from.as_deref().unwrap_or("now"));
        let (client, out, name) = (self.client.clone(), self.out.clone(), id.clone());
        self.spawn_as(id, Kind::Watch, async move {
            let mut watch = client.watch(target, from?)?;
            while let Some(item) = watch.next().await {
                let mut line = json::watch_item(&item?, watch.cursor().as_ref());
                line["watch"] = name.clone();
                // Nobody listens any more: the loop ends by that, too.
                if out.send(line.to_string()).await.is_err() {
                    break;
                }
            }
            Ok(Done::Reply(json!({})))
        });
    }

    fn spawn(
        &mut self,
        id: Value,
        place: Option<QueuePositions>,
        work: impl Future<Output = Result<Done, Error>> + Send + 'static,
    ) {
        self.spawn_as(id, place.map_or(Kind::Plain, Kind::Acquire), work);
    }

    fn spawn_as(
        &mut self,
        id: Value,
        kind: Kind,
        work: impl Future<Output = Result<Done, Error>> + Send + 'static,
    ) {
        let name = id.to_string();
        self.requests += 1;
        let (tag, number) = (name.clone(), self.requests);
        let task = self.tasks.spawn(async move { (tag, number, work.await) });
        self.open.insert(name, Opened { id, number, task, kind });
    }

    fn release_all(&mut self, id: Value, of: ReleaseAll) -> Result<(), Error> {
        let ReleaseAll { token, key } = of;
        let of_token = self.groups.range((token, String::new())..=(token, "\u{10ffff}".to_owned()));
        let names = of_token.map(|(name, _)| name.clone());
        let meant: Vec<_> =
            names.filter(|(_, first)| key.as_ref().is_none_or(|key| key == first)).collect();
        let guard = match &meant[..] {
            [one] => self.groups.remove(one).expect("just found"),
            [] => return Err(Error::from(ErrorCode::NOT_OWNER)),
            _ => {
                let text = "keys of several shards have this token: add \"key\", the first key";
                return Err(Error::new(ErrorCode::BAD_COMBINATION, text));
            }
        };
        self.spawn(id, None, async move {
            guard.release().await?;
            Ok(Done::Reply(json!({ "ok": true, "token": token })))
        });
        Ok(())
    }

    /// Tells who leads an election until that is not wanted any more.
    async fn observe(&mut self, id: &Value, name: String) -> Result<(), Error> {
        self.observed.retain(|_, observer| !observer.is_finished());
        if self.observed.contains_key(&name) || self.observed.len() >= OBSERVED_MAX {
            let text = format!("it is observed already, or {OBSERVED_MAX} others are");
            return Err(Error::new(ErrorCode::BUSY, text));
        }
        let observation = self.client.election(name.clone()).observe()?;
        self.reply(id, json!({ "ok": true })).await;
        let observer = tokio::spawn(tell_leaders(name.clone(), observation, self.out.clone()));
        self.observed.insert(name, observer.abort_handle());
        Ok(())
    }

    /// Tells where an acquire waits.
    fn place(&mut self, id: Value, target: &Value) -> Result<(), Error> {
        let Some(Opened { kind: Kind::Acquire(place), .. }) = self.open.get(&target.to_string())
        else {
            return Err(Error::from(ErrorCode::NOT_QUEUED));
        };
        let place = place.current();
        self.spawn(id, None, async move {
            let place = place.await?.ok_or(ErrorCode::NOT_QUEUED)?;
            Ok(Done::Reply(json::place(&place)))
        });
        Ok(())
    }

    async fn cancel(&mut self, id: &Value, target: &Value) {
        if self.end_wait(&target.to_string()).await {
            self.reply(id, json!({ "ok": true })).await;
        } else {
            self.refuse(id, &Error::from(ErrorCode::NOT_QUEUED)).await;
        }
    }

    /// Ends the wait of an acquire by dropping its future; the library then cancels the acquire.
    /// Returns false if this request does not wait.
    async fn end_wait(&mut self, name: &str) -> bool {
        match self.open.get(name) {
            Some(Opened {
                task, kind: Kind::Acquire(_) | Kind::AcquireEach | Kind::Watch, ..
            }) if !task.is_finished() => {
                task.abort();
                let ended = self.open.remove(name).expect("just looked up");
                self.refuse(&ended.id, &Error::from(ErrorCode::CANCELLED)).await;
                true
            }
            _ => false,
        }
    }

    async fn end_waits(&mut self) {
        for name in self.open.keys().cloned().collect::<Vec<_>>() {
            self.end_wait(&name).await;
        }
    }

    /// Called at the end of input. Cancels waiting acquires and answers all other requests.
    async fn answer_open(&mut self, patience: Duration) {
        self.end_waits().await;
        let mut over = std::pin::pin!(tokio::time::sleep(patience));
        while !self.open.is_empty() {
            tokio::select! {
                done = self.tasks.join_next() => match done {
                    Some(Ok((id, number, done))) => self.finish(&id, number, done).await,
                    // The task was cancelled.
                    Some(Err(_)) => {}
                    None => break,
                },
                () = &mut over => break,
                () = self.out.closed() => return,
            }
        }
        for Opened { id, .. } in std::mem::take(&mut self.open).into_values() {
            self.refuse(&id, &Error::from(ErrorCode::DEADLINE)).await;
        }
    }

    /// A request's task has ended.
    async fn finish(&mut self, name: &str, number: u64, done: Result<Done, Error>) {
        // Cancelled just before it ended: its guard, if any, is dropped and so given back.
        if self.open.get(name).is_none_or(|open| open.number != number) {
            return;
        }
        let Opened { id, .. } = self.open.remove(name).expect("just looked up");
        match done {
            Err(error) => self.refuse(&id, &error).await,
            Ok(Done::Reply(reply)) => self.reply(&id, reply).await,
            Ok(Done::Line(line)) => self.send(line).await,
            Ok(Done::Changing(operation)) => {
                self.reply(&id, json!({ "ok": true, "operation": operation })).await;
                self.follow(operation);
            }
            Ok(Done::Granted(granted)) => self.granted(&id, granted).await,
            Ok(Done::GrantedEach(guards, release_requests)) => {
                self.granted_each(&id, guards, release_requests).await;
            }
        }
    }

    /// Tells how far a change of the membership is, once however often it was asked for.
    fn follow(&mut self, operation: u64) {
        self.followed.retain(|_, follower| !follower.is_finished());
        let (client, out) = (self.client.clone(), self.out.clone());
        self.followed
            .entry(operation)
            .or_insert_with(|| tokio::spawn(tell_members(client, operation, out)).abort_handle());
    }

    async fn reply(&self, id: &Value, mut reply: Value) {
        if reply.get("ok").is_none() {
            reply["ok"] = true.into();
        }
        reply["id"] = id.clone();
        self.say(reply).await;
    }

    async fn refuse(&self, id: &Value, error: &Error) {
        self.reply(id, error_json(error)).await;
    }

    /// Ends all tasks, and abandons the holds: a caller that has crashed looks like one that has finished.
    /// The client is returned because it must still wait for the cluster.
    async fn end_tasks(mut self) -> Client {
        self.observed.values().chain(self.followed.values()).for_each(AbortHandle::abort);
        self.tasks.shutdown().await;
        self.holds.into_values().flatten().for_each(Guard::abandon);
        self.groups.into_values().for_each(MultiGuard::abandon);
        self.client
    }
}

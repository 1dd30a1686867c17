//! The real client library on virtual time. Connects the library's own core to simulated streams,
//! the machine's clock and tasks, as the library's `io` does with tokio. Makes no decisions.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use leasehold::sans_io::{Action, Answer, ClientCore, Event};
use leasehold::{Config, Error};
use leasehold_server::env::channels::{Notify, OneshotReceiver, OneshotSender, oneshot};
use leasehold_server::env::{ByteReader, ByteWriter, Clock, Net};
use leasehold_sim_env::net::{SimHost, SimReader, SimWriter};
use leasehold_sim_env::rt::{SimClock, SimRt};
use openraft_rt::{AsyncRuntime, Select2};

use crate::user::Beliefs;

/// Longest sleep of the timer task, as in the library.
const SLEEP_MAX: Duration = Duration::from_secs(1);

/// The result of an operation.
pub(crate) type Ended = Result<Answer, Error>;

/// A client on virtual time.
pub(crate) struct Library {
    core: RefCell<ClientCore>,
    host: SimHost,
    links: RefCell<BTreeMap<u64, Rc<Link>>>,
    waiting: RefCell<BTreeMap<u64, OneshotSender<Ended>>>,
    /// Signalled when a watch has items.
    pub(crate) watched: Notify,
    pub(crate) beliefs: Beliefs,
    timer: Notify,
    wakes_ns: Cell<u64>,
    /// Set when the process that uses the library is about to end.
    over: Cell<bool>,
}

/// The state of one connection's task.
#[derive(Default)]
struct Link {
    output: Notify,
    closed: Notify,
}

impl Library {
    /// Starts a client on the current machine.
    pub(crate) fn start(config: &Config, seed: u64, host: SimHost, beliefs: Beliefs) -> Rc<Self> {
        let library = Rc::new(Self {
            core: RefCell::new(ClientCore::new(config, seed)),
            host,
            links: RefCell::default(),
            waiting: RefCell::default(),
            watched: Notify::new(),
            beliefs,
            timer: Notify::new(),
            wakes_ns: Cell::new(0),
            over: Cell::new(false),
        });
        drop(SimRt::spawn(library.clone().run_timer()));
        library
    }

    /// Whether the library knows this address of a node.
    pub(crate) fn knows(&self, addr: &str) -> bool {
        self.core.borrow().knows(addr)
    }

    /// Starts an operation. The receiver gets its result.
    pub(crate) fn begin(
        self: &Rc<Self>,
        start: impl FnOnce(&mut ClientCore, u64) -> Result<u64, Error>,
    ) -> Result<(u64, OneshotReceiver<Ended>), Error> {
        self.enter(|core, now_ns| {
            let id = start(core, now_ns)?;
            let (sender, receiver) = oneshot();
            self.waiting.borrow_mut().insert(id, sender);
            Ok((id, receiver))
        })
    }

    /// Starts an operation and waits for its result.
    pub(crate) async fn ask(
        self: &Rc<Self>,
        start: impl FnOnce(&mut ClientCore, u64) -> Result<u64, Error>,
    ) -> Ended {
        let (_, end) = self.begin(start)?;
        end.await.expect("everything that is begun comes to an end")
    }

    /// Ends the interest in an acquire.
    pub(crate) fn abandon(self: &Rc<Self>, acquire: u64) {
        self.waiting.borrow_mut().remove(&acquire);
        self.enter(|core, now_ns| core.abandon(now_ns, acquire));
    }

    /// Ends the process without waiting for pending operations.
    pub(crate) fn end(&self) {
        self.over.set(true);
        self.links.take().values().for_each(|link| link.closed.notify_one());
        self.timer.notify_one();
    }

    /// Calls the core, and then does what it asks for.
    pub(crate) fn enter<T>(self: &Rc<Self>, entry: impl FnOnce(&mut ClientCore, u64) -> T) -> T {
        let now_ns = SimClock.now().0;
        let mut core = self.core.borrow_mut();
        let result = entry(&mut core, now_ns);
        while let Some(action) = core.poll_action() {
            self.act(action);
        }
        while let Some(event) = core.poll_event() {
            self.report(event);
        }
        self.beliefs.look(now_ns);
        if core.next_deadline().is_some_and(|next_ns| next_ns < self.wakes_ns.get()) {
            self.timer.notify_one();
        }
        result
    }

    fn act(self: &Rc<Self>, action: Action) {
        match action {
            Action::Connect { conn, addr } => {
                let link = Rc::new(Link::default());
                self.links.borrow_mut().insert(conn, link.clone());
                drop(SimRt::spawn(self.clone().run_link(conn, addr, link)));
            }
            Action::Write { conn } => {
                if let Some(link) = self.links.borrow().get(&conn) {
                    link.output.notify_one();
                }
            }
            Action::Close { conn } => {
                if let Some(link) = self.links.borrow_mut().remove(&conn) {
                    link.closed.notify_one();
                }
            }
        }
    }

    fn report(&self, event: Event) {
        match event {
            Event::Ended { id, result } => {
                if let Some(sender) = self.waiting.borrow_mut().remove(&id) {
                    // The caller may have stopped waiting.
                    let _ = sender.send(result);
                }
            }
            Event::Lost { id, cause } => self.beliefs.lost(id, cause),
            Event::AtRisk { id } => self.beliefs.at_risk(id),
            Event::Watched { .. } => self.watched.notify_one(),
        }
    }

    async fn run_timer(self: Rc<Self>) {
        while !self.over.get() {
            // The driver is running already, so it need not be woken.
            self.wakes_ns.set(0);
            let next_ns = self.enter(|core, now_ns| {
                core.tick(now_ns);
                core.next_deadline()
            });
            let next_ns = next_ns.unwrap_or(u64::MAX);
            self.wakes_ns.set(next_ns);
            let sleep = Duration::from_nanos(next_ns.saturating_sub(SimClock.now().0));
            SimRt::select2(self.timer.notified(), SimRt::sleep(sleep.min(SLEEP_MAX))).await;
        }
    }

    async fn run_link(self: Rc<Self>, conn: u64, addr: String, link: Rc<Link>) {
        let served = SimRt::select2(link.closed.notified(), self.serve(conn, &addr, &link)).await;
        if let Select2::Second(why) = served {
            self.links.borrow_mut().remove(&conn);
            self.enter(|core, now_ns| core.conn_down(now_ns, conn, &why));
        }
    }

    /// Serves one connection. Returns why it ended.
    async fn serve(self: &Rc<Self>, conn: u64, addr: &str, link: &Link) -> String {
        let (reader, writer) = match self.host.connect(addr).await {
            Ok(stream) => stream,
            Err(error) => return error.to_string(),
        };
        self.enter(|core, now_ns| core.conn_up(now_ns, conn));
        match SimRt::select2(self.read(conn, reader), self.write(conn, writer, link)).await {
            Select2::First(why) | Select2::Second(why) => why,
        }
    }

    async fn read(self: &Rc<Self>, conn: u64, mut reader: SimReader) -> String {
        let mut buffer = vec![0; 4096];
        loop {
            match reader.read(&mut buffer).await {
                Ok(0) => return "the node closed the connection".to_owned(),
                Ok(len) => self.enter(|core, now_ns| core.feed(now_ns, conn, &buffer[..len])),
                Err(error) => return error.to_string(),
            }
        }
    }

    async fn write(&self, conn: u64, mut writer: SimWriter, link: &Link) -> String {
        let mut bytes = Vec::new();
        loop {
            bytes = self.core.borrow_mut().take_output(conn, bytes);
            if bytes.is_empty() {
                link.output.notified().await;
            } else if let Err(error) = writer.write_all(&bytes).await {
                return error.to_string();
            }
        }
    }
}

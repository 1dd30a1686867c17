//! What clients cost that are gone, or that do not read.

use leasehold_protocol::conn::ClientConn;
use leasehold_protocol::limits::{HANDSHAKE_MS_MAX, MESSAGE_LEN_MAX};
use leasehold_protocol::request::StatusRequest;
use leasehold_protocol::watch::WatchFrom;

use super::*;
use crate::reply::error;
use leasehold_sim_env::SimEnv;
use leasehold_sim_env::net::{SimHost, SimListener, SimNet, SimNetConfig, SimReader, SimWriter};
use leasehold_sim_env::rt::{JoinHandle, SimClock, SimRt, SimWorld};

const CLUSTER: ClusterId = ClusterId([1; 16]);
const ADDR: &str = "node:1";
/// More replies than a stream whose client does not read can hold.
const REQUESTS: u64 = 2_000;

/// Keeps the first request waiting, and answers the others with long messages. Records the watches.
#[derive(Default)]
struct Busy {
    waiting: RefCell<Option<ReplyTo>>,
    watches_opened: Cell<u64>,
    watches: RefCell<Vec<WatchName>>,
}

impl Front for Busy {
    fn cluster(&self) -> ClusterId {
        CLUSTER
    }

    fn hello(&self) -> Result<ServerHello, ErrorCode> {
        Ok(ServerHello {
            version: 1,
            cluster: CLUSTER,
            cluster_name: String::new(),
            node: NodeId(1),
            shards: 1,
            key_hash: 1,
            features: 0,
            nodes: Vec::new(),
            leaders: Vec::new(),
            server_version: String::new(),
        })
    }

    fn request(&self, _request: Request, to: ReplyTo) {
        let mut waiting = self.waiting.borrow_mut();
        if waiting.is_none() {
            waiting.replace(to);
        } else {
            let message = "x".repeat(MESSAGE_LEN_MAX);
            to.send(&error(ErrorCode::BUSY, message, NodeId(0), 0));
        }
    }

    fn watch(&self, _request: WatchRequest, _to: ReplyTo) -> Option<WatchName> {
        let name = WatchName { core: 0, id: self.watches_opened.get() };
        self.watches_opened.set(name.id + 1);
        self.watches.borrow_mut().push(name);
        Some(name)
    }

    fn unwatch(&self, _shard: ShardId, name: WatchName) {
        self.watches.borrow_mut().retain(|open| *open != name);
    }

    fn answered(&self, _reply: &Reply) {}
}

/// The hello and the requests of a client.
fn requests() -> Vec<u8> {
    let mut client = ClientConn::new(CLUSTER, vec![], 0).expect("a short hello");
    let mut bytes = client.take_output(Vec::new());
    for id in 2..REQUESTS {
        let request = Request::Status(StatusRequest { timeout_ms: 0 });
        request.encode_frame(RequestId(id), &mut bytes).expect("it is short");
    }
    bytes
}

/// A node's client port, and the host of its clients.
struct Port {
    clients: SimHost,
    listener: SimListener,
    connections: Rc<Connections>,
    front: Rc<Busy>,
}

impl Port {
    fn open(buffers_max: usize, network: SimNetConfig) -> Self {
        let world = SimWorld::current();
        let net = SimNet::new(&world, network);
        let [clients, node] = [0, 0].map(|_| net.host(world.add_domain(Duration::ZERO, 0)));
        let listener = node.listen(ADDR).expect("free");
        let limits =
            ConnectionLimits { served: 4 * SWEPT_PER_TURN, reserve: 1, buffers: buffers_max };
        let connections = Connections::new(limits, Arc::from([]), None, Access::default());
        Self { clients, listener, connections, front: Rc::default() }
    }

    /// Connects a client. Also returns the node's task for it.
    async fn connect(&mut self) -> (SimReader, SimWriter, JoinHandle<()>) {
        let (replies, requests) = self.clients.connect(ADDR).await.expect("it listens");
        let (reader, writer) = self.listener.accept().await;
        let serving = self.connections.clone().serve::<SimEnv>(
            self.connections.arrive::<SimEnv>(),
            Rc::clone(&self.front) as _,
            reader,
            writer,
            Remote::plain(([127, 0, 0, 1], 1).into()),
            SimClock,
        );
        (replies, requests, SimRt::spawn(serving))
    }
}

#[test]
fn a_lost_connection_keeps_nothing_for_its_client() {
    SimRt::new(1).block_on(async {
        let mut port = Port::open(usize::MAX, SimNetConfig::default());
        let (unread, mut writer, serving) = port.connect().await;
        // The replies to the first part fill the stream; those to the second cannot be sent.
        let requests = requests();
        for part in requests.chunks(requests.len().div_ceil(3)) {
            writer.write_all(part).await.expect("the node reads");
            SimRt::sleep(Duration::from_secs(1)).await;
        }
        let live = &port.connections.live;
        let connection = live.borrow().values().next().cloned().expect("it is open");
        assert!(connection.conn.borrow().output_len() > 0, "INVALID: everything was sent");

        drop((unread, writer));
        drop(SimRt::spawn(port.connections.clone().run_deadlines::<SimEnv>(SimClock)));
        serving.await.expect("it ends");
        assert!(port.front.waiting.borrow().is_some(), "INVALID: nothing waits");
        let conn = connection.conn.borrow();
        assert_eq!((conn.output_len(), conn.in_flight_len()), (0, 0));
        assert_eq!(port.connections.buffers.total.get(), 0);
    });
}

#[test]
fn connections_that_break_together_are_ended_in_turns() {
    SimRt::new(1).block_on(async {
        let delay = Duration::from_micros(100);
        let network = SimNetConfig { delay_min: delay, delay_max: delay, split_permille: 0 };
        let (mut port, mut clients) = (Port::open(usize::MAX, network), Vec::new());
        for _ in 0..3 * ENDED_PER_TURN {
            clients.push(port.connect().await);
        }
        SimRt::sleep(delay).await;
        drop(clients);
        let mut open = Vec::new();
        for _ in 0..100 {
            open.push(port.connections.len());
            SimRt::sleep(delay / 7).await;
        }
        open.dedup();
        assert_eq!(open, [3, 2, 1, 0].map(|turns| turns * ENDED_PER_TURN));
    });
}

#[test]
fn if_all_buffer_too_much_the_connection_with_most_ends() {
    const BUFFERS_MAX: usize = 512 * 1024;
    SimRt::new(1).block_on(async {
        let mut port = Port::open(BUFFERS_MAX, SimNetConfig::default());
        let requests = requests();
        let (_replies, mut modest, _) = port.connect().await;
        modest.write_all(&requests[..requests.len() / 20]).await.expect("the node reads");
        SimRt::sleep(Duration::from_secs(1)).await;
        let (_unread, mut greedy, serving) = port.connect().await;
        // The node may end the connection before it has read all of them.
        let _sent = greedy.write_all(&requests).await;
        serving.await.expect("it ends");
        assert_eq!(port.connections.len(), 1);
        assert!((1..=BUFFERS_MAX).contains(&port.connections.buffers.total.get()));
    });
}

/// Opens a watch on a connection that ends before the node has read the request.
async fn watch_at_the_end() {
    // Without delays the node can read at once what is sent.
    let (delay_min, delay_max) = (Duration::ZERO, Duration::ZERO);
    let mut port = Port::open(usize::MAX, SimNetConfig { delay_min, delay_max, split_permille: 0 });
    let (_replies, mut writer, serving) = port.connect().await;
    let mut client = ClientConn::new(CLUSTER, vec![], 0).expect("a short hello");
    writer.write_all(&client.take_output(Vec::new())).await.expect("the node reads");
    SimRt::sleep(Duration::from_secs(1)).await;

    let live = &port.connections.live;
    let connection = live.borrow().values().next().cloned().expect("it is open");
    let (shard, from) = (ShardId(0), WatchFrom::Now);
    let request = Request::Watch(WatchRequest { shard, prefix: true, key: vec![], from });
    let mut watch = Vec::new();
    request.encode_frame(RequestId(2), &mut watch).expect("it is short");
    connection.end();
    writer.write_all(&watch).await.expect("the node reads");
    serving.await.expect("it ends");
    assert_eq!(port.front.watches_opened.get(), 1, "INVALID: the node did not read the request");
    assert_eq!(*port.front.watches.borrow(), []);
}

#[test]
fn a_watch_that_opens_while_its_connection_ends_does_not_stay() {
    // The seed decides which of the connection's two tasks notices the end first.
    (0..10).for_each(|seed| SimRt::new(seed).block_on(watch_at_the_end()));
}

#[test]
fn who_sends_little_again_gives_the_long_buffer_back() {
    SimRt::new(1).block_on(async {
        let network = SimNetConfig { split_permille: 0, ..SimNetConfig::default() };
        let mut port = Port::open(usize::MAX, network);
        let (_replies, mut writer, _serving) = port.connect().await;
        let requests = requests();
        let (much, more) = requests.split_at(2 * READ_LEN_IDLE);
        for (bytes, longer) in [(much, READ_LEN_IDLE), (&more[..100], 0)] {
            writer.write_all(bytes).await.expect("the node reads");
            SimRt::sleep(Duration::from_secs(1)).await;
            let live = port.connections.live.borrow();
            assert_eq!(live.values().next().expect("it is open").reading.get(), longer);
        }
    });
}

#[test]
fn a_sweep_in_several_turns_reaches_every_connection() {
    SimRt::new(1).block_on(async {
        let mut port = Port::open(usize::MAX, SimNetConfig::default());
        let mut silent = Vec::new();
        for _ in 0..=2 * SWEPT_PER_TURN {
            silent.push(port.connect().await);
        }
        SimRt::sleep(Duration::from_millis(HANDSHAKE_MS_MAX.into())).await;
        assert_eq!(port.connections.len(), silent.len());
        let first_turn = port.connections.sweep(0, SimClock.now());
        SimRt::sleep(SWEEP_EVERY).await;
        assert!(first_turn.is_some());
        assert_eq!(port.connections.len(), SWEPT_PER_TURN + 1);

        drop(SimRt::spawn(port.connections.clone().run_deadlines::<SimEnv>(SimClock)));
        SimRt::sleep(SWEEP_EVERY * 3 / 2).await;
        assert_eq!(port.connections.len(), 0);
    });
}

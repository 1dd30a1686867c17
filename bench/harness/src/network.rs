//! A private network of hosts on one switch, for tests in which a host vanishes or links drop
//! packets. Each host is a network namespace; the switch is a bridge in one more namespace. For
//! delay and loss, a router in this process takes the place of the bridge.
//!
//! A fault drops packets silently: nobody receives a reset or an ICMP error. The machine's own
//! network is not affected. Invariant: nothing is left behind, even if this process is killed. The
//! namespaces have no names, so the kernel removes each with its links and rules when its last
//! process has ended and its last open file is closed.

mod layout;
mod model;
mod router;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write as _};
use std::marker::PhantomData;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe};

use crate::skip;
use router::Router;

pub use layout::Layout;
pub use model::{Hosts, Impairment};
pub(crate) use router::set_real_time;
pub use router::{Impaired, raise_priority};

/// What `ip` and `nft` print if the kernel lacks or forbids bridges, veth pairs or packet filters.
const KERNEL_REFUSALS: [&str; 4] =
    ["Unknown device type", "not supported", "not permitted", "Could not process rule: No such"];

/// Drops traffic between pairs of addresses.
const RULES: &str = "table bridge faults {
    set cuts { type ipv4_addr . ipv4_addr; }
    chain forward { type filter hook forward priority 0; ip saddr . ip daddr @cuts drop; }
}";

/// One host of the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Host {
    /// The host of the node with this id.
    Node(u64),
    /// A host for clients, numbered from 1.
    Client(u8),
}

impl Host {
    /// The host's address. It is the same in every network, because networks are isolated from each
    /// other.
    pub fn ip(self) -> Ipv4Addr {
        match self {
            Self::Node(id) => {
                let id = u8::try_from(id).expect("a test has fewer than 256 nodes");
                Ipv4Addr::new(10, 77, 0, id)
            }
            Self::Client(number) => Ipv4Addr::new(10, 77, 1, number),
        }
    }

    /// The name of the host's port on the switch.
    fn port(self) -> String {
        match self {
            Self::Node(id) => format!("node{id}"),
            Self::Client(number) => format!("client{number}"),
        }
    }
}

/// What a firewall does with a packet.
#[derive(Clone, Copy, Debug)]
pub enum Block {
    /// Answers nothing.
    Drop,
    /// Answers with a reset.
    Reject,
}

/// A switch and its hosts. Faults last until `heal`.
#[derive(Debug)]
pub struct Network {
    switch: Switch,
    hosts: BTreeMap<Host, Namespace>,
}

#[derive(Debug)]
enum Switch {
    Bridge(Namespace),
    Router(Router),
}

impl Network {
    /// Needs root, and the programs `ip` and `nft`.
    pub fn new(hosts: impl IntoIterator<Item = Host>) -> io::Result<Self> {
        let bridge = Namespace::create()?;
        bridge.run(|| {
            ip("link add switch type bridge\nlink set switch up\n")?;
            nft(RULES)
        })?;
        Self::with_switch(Switch::Bridge(bridge), hosts)
    }

    /// Creates a network whose links have the delays of a layout, and can be impaired. Needs root,
    /// TUN devices and the program `ip`.
    pub fn routed(hosts: impl IntoIterator<Item = Host>, layout: Layout) -> io::Result<Self> {
        Self::with_switch(Switch::Router(Router::start(layout)?), hosts)
    }

    fn with_switch(switch: Switch, hosts: impl IntoIterator<Item = Host>) -> io::Result<Self> {
        let mut network = Self { switch, hosts: BTreeMap::new() };
        for host in hosts {
            network.add(host)?;
        }
        Ok(network)
    }

    /// Adds a host.
    pub fn add(&mut self, host: Host) -> io::Result<()> {
        let namespace = Namespace::create()?;
        match &self.switch {
            Switch::Bridge(bridge) => bridge.run(|| {
                let port = host.port();
                let file = namespace.path();
                ip(&format!(
                    "link add {port} type veth peer name eth0 netns {file}\n\
                     link set {port} master switch up\n"
                ))
            })?,
            Switch::Router(router) => namespace.run(|| {
                router.connect(host)?;
                // With the default of 500 packets, a burst could be lost on a healthy link.
                ip("link set eth0 txqueuelen 10000\n")
            })?,
        }
        let inside = namespace.enter()?;
        ip(&format!("link set lo up\naddr add {}/16 dev eth0\nlink set eth0 up\n", host.ip()))?;
        drop(inside);
        self.hosts.insert(host, namespace);
        Ok(())
    }

    /// Joins two hosts by a cable of their own, which no delay or fault affects. Its packets cost the router nothing.
    pub fn join_directly(&self, one: Host, other: Host) -> io::Result<()> {
        let (ours, theirs) = (other.port(), one.port());
        let file = self.hosts[&other].path();
        let cable = format!("link add {ours} type veth peer name {theirs} netns {file}\n");
        self.hosts[&one].run(|| ip(&cable))?;
        for (from, to) in [(one, other), (other, one)] {
            let (port, from_ip, to_ip) = (to.port(), from.ip(), to.ip());
            let route = format!("link set {port} up\nroute add {to_ip} dev {port} src {from_ip}\n");
            self.hosts[&from].run(|| ip(&route))?;
        }
        Ok(())
    }

    /// Removes a host for good.
    pub fn remove(&mut self, host: Host) {
        if let Switch::Router(router) = &self.switch {
            router.disconnect(host);
        }
        self.hosts.remove(&host);
    }

    /// Moves the calling thread to a host until the returned value is dropped. Threads and
    /// processes that it starts meanwhile stay there.
    pub fn enter(&self, host: Host) -> io::Result<Inside> {
        self.hosts.get(&host).expect("the network has this host").enter()
    }

    /// Makes the host vanish from the network.
    pub fn unplug(&self, host: Host) -> io::Result<()> {
        match &self.switch {
            Switch::Bridge(bridge) => {
                bridge.run(|| ip(&format!("link set {} down\n", host.port())))
            }
            Switch::Router(router) => {
                router.model().unplugged.insert(host);
                Ok(())
            }
        }
    }

    /// Cuts a node off from all other nodes, in both directions.
    pub fn cut_from_peers(&self, id: u64) -> io::Result<()> {
        self.cut_from(id, |other| matches!(other, Host::Node(_)))
    }

    /// Cuts a node off from all clients, in both directions.
    pub fn cut_from_clients(&self, id: u64) -> io::Result<()> {
        self.cut_from(id, |other| matches!(other, Host::Client(_)))
    }

    /// Drops what `from` sends to `to`. The opposite direction is not affected.
    pub fn cut_way(&self, from: Host, to: Host) -> io::Result<()> {
        self.cut(&[(from, to)])
    }

    fn cut_from(&self, id: u64, whom: impl Fn(&Host) -> bool) -> io::Result<()> {
        let node = Host::Node(id);
        let others = self.hosts.keys().filter(|other| **other != node && whom(other));
        let ways: Vec<_> = others.flat_map(|other| [(node, *other), (*other, node)]).collect();
        self.cut(&ways)
    }

    fn cut(&self, ways: &[(Host, Host)]) -> io::Result<()> {
        match &self.switch {
            Switch::Bridge(bridge) => bridge.run(|| {
                let ways: Vec<_> =
                    ways.iter().map(|(from, to)| format!("{} . {}", from.ip(), to.ip())).collect();
                nft(&format!("add element bridge faults cuts {{ {} }}\n", ways.join(", ")))
            }),
            Switch::Router(router) => {
                router.model().cuts.extend(ways);
                Ok(())
            }
        }
    }

    /// Drops the packets for a host that are longer than `len_max`, as a wrong MTU does. Needs `nft`,
    /// and is not ended by `heal`.
    pub fn drop_large_packets(&self, to: Host, len_max: u16) -> io::Result<()> {
        self.drop_input(to, &format!("meta length > {len_max}"))
    }

    /// Drops the attempts of `from` to connect to `to`; open connections stay. Needs `nft`, and is
    /// not ended by `heal`.
    pub fn drop_new_connections(&self, from: Host, to: Host) -> io::Result<()> {
        self.drop_input(to, &format!("ip saddr {} tcp flags & (syn | ack) == syn", from.ip()))
    }

    /// Lets the firewall of `to` block the TCP packets of `from` for a time, which the kernel keeps
    /// exactly. Needs `nft`, and is not ended by `heal`.
    pub fn block_for(&self, from: Host, to: Host, how: Block, time: Duration) -> io::Result<()> {
        let verdict = match how {
            Block::Drop => "drop",
            Block::Reject => "reject with tcp reset",
        };
        let (address, ms) = (from.ip(), time.as_millis());
        let _inside = self.enter(to)?;
        nft(&format!(
            "table ip block{how:?} {{
                set senders {{ type ipv4_addr; flags timeout; }}
                chain input {{
                    type filter hook input priority 0; ip saddr @senders meta l4proto tcp {verdict};
                }}
            }}
            add element ip block{how:?} senders {{ {address} timeout {ms}ms }}\n"
        ))
    }

    /// Adds a rule to the host's own firewall, which does not apply to its loopback device.
    fn drop_input(&self, host: Host, which: &str) -> io::Result<()> {
        let _inside = self.enter(host)?;
        nft(&format!(
            "table ip faults {{ chain input {{ type filter hook input priority 0; }}; }}\n\
             add rule ip faults input iifname eth0 {which} drop\n"
        ))
    }

    /// Ends all cuts, and plugs all hosts in again. Impairments last until they are dropped.
    pub fn heal(&self) -> io::Result<()> {
        match &self.switch {
            Switch::Bridge(bridge) => bridge.run(|| {
                let up = |host: &Host| format!("link set {} up\n", host.port());
                ip(&self.hosts.keys().map(up).collect::<String>())?;
                nft("flush set bridge faults cuts\n")
            }),
            Switch::Router(router) => {
                let mut model = router.model();
                model.cuts.clear();
                model.unplugged.clear();
                Ok(())
            }
        }
    }

    /// Impairs what `from` sends to `to` until the result is dropped. Needs a routed network.
    pub fn impair(&self, from: Hosts, to: Hosts, impairment: Impairment) -> io::Result<Impaired> {
        Ok(self.router()?.impair(from, to, impairment))
    }

    /// Gives `host` the position of `other` in the layout, with no delay between the two. Needs a
    /// routed network.
    pub fn place_beside(&self, host: Host, other: Host) -> io::Result<()> {
        self.router()?.model().beside.insert(host, other);
        Ok(())
    }

    /// Returns the round trip that is configured between two hosts, without jitter and queues.
    pub fn round_trip(&self, a: Host, b: Host) -> Duration {
        self.router().map_or(Duration::ZERO, |router| {
            let model = router.model();
            model.delay(a, b) + model.delay(b, a)
        })
    }

    fn router(&self) -> io::Result<&Router> {
        match &self.switch {
            Switch::Router(router) => Ok(router),
            Switch::Bridge(_) => Err(io::Error::other("delay and loss need a routed network")),
        }
    }
}

/// Whether tests can create routed networks on this machine. If not, says why.
pub fn routed_available() -> bool {
    skip::installed(&["ip"])
        && Network::routed([Host::Node(1)], Layout::LAN)
            .inspect_err(|error| skip::unavailable("network namespaces with TUN devices", error))
            .is_ok()
}

/// Whether tests can create networks on this machine. If not, says why.
pub fn available() -> bool {
    if let Err(error) = Namespace::create() {
        skip::unavailable("network namespaces", &error);
        return false;
    }
    if !skip::installed(&["ip", "nft"]) {
        return false;
    }
    let Err(error) = Network::new([Host::Node(1)]) else { return true };
    let text = error.to_string();
    assert!(KERNEL_REFUSALS.iter().any(|refusal| text.contains(refusal)), "{text}");
    skip::skipped(&format!("no bridges or packet filters here: {text}"));
    false
}

/// A network namespace, kept alive by an open file.
#[derive(Debug)]
struct Namespace(File);

impl Namespace {
    /// The calling thread's namespace.
    fn current() -> io::Result<Self> {
        File::open("/proc/thread-self/ns/net").map(Self)
    }

    fn create() -> io::Result<Self> {
        // In a thread of its own, because `unshare` moves the thread that calls it.
        let thread = std::thread::spawn(|| {
            // SAFETY: file descriptors stay shared: only the network namespace is new.
            #[expect(unsafe_code, reason = "some flags of this call are unsafe, not this one")]
            unsafe {
                unshare_unsafe(UnshareFlags::NEWNET)?;
            }
            Self::current()
        });
        let created = thread.join().expect("it does not panic");
        created.map_err(|error: io::Error| {
            io::Error::new(error.kind(), format!("a network namespace needs root: {error}"))
        })
    }

    /// Returns a path by which other programs can name the namespace.
    fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }

    fn enter(&self) -> io::Result<Inside> {
        let before = Self::current()?;
        self.take_thread()?;
        Ok(Inside { before, thread: PhantomData })
    }

    fn run(&self, work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let _inside = self.enter()?;
        work()
    }

    fn take_thread(&self) -> io::Result<()> {
        Ok(move_into_link_name_space(self.0.as_fd(), Some(LinkNameSpaceType::Network))?)
    }
}

/// Keeps the calling thread on a host. Dropping it moves the thread back.
#[derive(Debug)]
pub struct Inside {
    before: Namespace,
    /// Makes the type `!Send`: it belongs to its thread.
    thread: PhantomData<*const ()>,
}

impl Drop for Inside {
    fn drop(&mut self) {
        self.before.take_thread().expect("a thread that may leave a namespace may come back");
    }
}

/// Runs `ip` commands, one per line.
fn ip(lines: &str) -> io::Result<()> {
    run("ip", &["-batch", "-"], lines)
}

fn nft(script: &str) -> io::Result<()> {
    run("nft", &["-f", "-"], script)
}

fn run(program: &str, args: &[&str], input: &str) -> io::Result<()> {
    let mut command = Command::new(program);
    command.args(args).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let failed = |what: String| io::Error::other(format!("{program}: {what}"));
    let mut child = command.spawn().map_err(|error| failed(error.to_string()))?;
    child.stdin.take().expect("it was piped").write_all(input.as_bytes())?;
    let output = child.wait_with_output()?;
    if output.status.success() {
        return Ok(());
    }
    Err(failed(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
}

#[cfg(test)]
mod tests {
    use std::net::{SocketAddr, TcpListener, TcpStream};

    use super::*;

    const A: Host = Host::Node(1);
    const B: Host = Host::Node(2);
    const C: Host = Host::Client(1);

    fn listen(network: &Network, host: Host) -> TcpListener {
        let _inside = network.enter(host).expect("entered");
        TcpListener::bind((host.ip(), 1)).expect("a free port")
    }

    fn reaches(network: &Network, from: Host, to: Host, limit: Duration) -> bool {
        let _inside = network.enter(from).expect("entered");
        let addr = SocketAddr::from((to.ip(), 1));
        TcpStream::connect_timeout(&addr, limit).is_ok()
    }

    #[test]
    #[ignore = "external"]
    fn faults_stop_what_they_name_and_nothing_else() {
        if available() {
            check_faults(&Network::new([A, B, C]).expect("a network"));
        }
        if routed_available() {
            check_faults(&Network::routed([A, B, C], Layout::Zones).expect("a network"));
        }
    }

    fn check_faults(network: &Network) {
        let _listeners = [A, B, C].map(|host| listen(network, host));
        // The kernel may take a second to use a link again.
        let open = |from, to| reaches(network, from, to, Duration::from_secs(30));
        let cut = |from, to| !reaches(network, from, to, Duration::from_millis(500));
        assert!(open(A, B) && open(B, A) && open(C, A));

        network.cut_from_peers(1).expect("cut");
        assert!(cut(A, B) && cut(B, A) && open(C, A) && open(C, B));
        network.heal().expect("healed");
        network.cut_from_clients(1).expect("cut");
        assert!(cut(C, A) && open(A, B) && open(C, B));
        network.heal().expect("healed");
        network.unplug(A).expect("unplugged");
        assert!(cut(A, B) && cut(C, A) && open(C, B));
        assert!(open(A, A), "a host always reaches itself");
        network.heal().expect("healed");
        assert!(open(A, B) && open(B, A) && open(C, A));
    }

    #[test]
    #[ignore = "external"]
    fn a_way_is_cut_in_one_direction() {
        if available() {
            check_one_way(&Network::new([A, B]).expect("a network"));
        }
        if routed_available() {
            check_one_way(&Network::routed([A, B], Layout::LAN).expect("a network"));
        }
    }

    fn check_one_way(network: &Network) {
        let listener = listen(network, B);
        let inside = network.enter(A).expect("entered");
        let mut stream = TcpStream::connect((B.ip(), 1)).expect("connected");
        drop(inside);
        let (mut accepted, _) = listener.accept().expect("accepted");
        for stream in [&stream, &accepted] {
            stream.set_read_timeout(Some(Duration::from_millis(100))).expect("set");
        }
        network.cut_way(A, B).expect("cut");
        // B's byte arrives, but its acknowledgement is dropped.
        assert!(arrives(&mut accepted, &mut stream) && !arrives(&mut stream, &mut accepted));
    }

    fn arrives(from: &mut TcpStream, to: &mut TcpStream) -> bool {
        use std::io::Read as _;
        from.write_all(b"x").expect("taken by the kernel");
        to.read_exact(&mut [0]).is_ok()
    }
}

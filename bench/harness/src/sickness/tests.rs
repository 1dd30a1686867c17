use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, channel};

use super::*;
use crate::clock::now_ns;
use crate::cluster::PATIENCE;
use crate::network::{self, Layout};
use crate::process::Process;
use crate::skip;

const A: Host = Host::Node(1);
const B: Host = Host::Node(2);
const C: Host = Host::Client(1);
/// A datagram or an answer that has not come after this time is taken as lost.
const SILENCE: Duration = Duration::from_millis(500);

fn sicken_host(network: &Network, sickness: Sickness) -> Sick {
    let patient = Patient { network: Some(network), host: A, pid: 0, data_dir: PathBuf::new() };
    sickness.inflict(&patient).unwrap()
}

fn socket(network: &Network, host: Host) -> UdpSocket {
    let _inside = network.enter(host).unwrap();
    let socket = UdpSocket::bind((host.ip(), 0)).unwrap();
    socket.set_read_timeout(Some(SILENCE)).unwrap();
    socket
}

/// Returns the shortest time that one of several datagrams takes, in microseconds.
fn delay_us(network: &Network, from: Host, to: Host) -> u64 {
    let (from, to) = (socket(network, from), socket(network, to));
    let once = |_| {
        let sent_ns = now_ns();
        from.send_to(b"x", to.local_addr().unwrap()).unwrap();
        to.recv(&mut [0]).unwrap();
        (now_ns() - sent_ns) / 1_000
    };
    (0..20).map(once).min().unwrap()
}

/// Returns how many of 200 datagrams arrive. So few fit into the receiver's buffer.
fn arrivals(network: &Network, from: Host, to: Host) -> usize {
    let (from, to) = (socket(network, from), socket(network, to));
    for _ in 0..200 {
        from.send_to(b"x", to.local_addr().unwrap()).unwrap();
    }
    (0..200).take_while(|_| to.recv(&mut [0]).is_ok()).count()
}

#[test]
#[ignore = "external"]
fn delays_apply_to_the_links_that_they_name_and_to_new_hosts() {
    if !network::routed_available() {
        return;
    }
    let mut network = Network::routed([A, C], Layout::LAN).unwrap();
    let sick = sicken_host(&network, Sickness::FarFromPeers);
    network.add(B).unwrap();
    let check = |from, to, expected_us: u64| {
        let us = delay_us(&network, from, to);
        assert!((expected_us..expected_us + 400).contains(&us), "{from:?} to {to:?}: {us} µs");
    };
    check(A, B, 15_000);
    check(B, A, 15_000);
    check(C, A, 500);
    drop(sick);
    let _sick = sicken_host(&network, Sickness::OneWayDelay);
    check(A, C, 30_000);
    check(B, A, 500);
}

#[test]
#[ignore = "external"]
fn loss_drops_packets_and_tcp_retransmits_them() {
    if !network::routed_available() {
        return;
    }
    let network = Network::routed([A, B, C], Layout::LAN).unwrap();
    let sick = sicken_host(&network, Sickness::Loss30);
    // The mean is 140, and the standard deviation 6.5.
    for arrived in [arrivals(&network, A, B), arrivals(&network, C, A)] {
        assert!((105..175).contains(&arrived), "{arrived}");
    }
    assert_eq!(arrivals(&network, C, B), 200);
    drop(sick);
    assert_eq!(arrivals(&network, A, B), 200);

    let inside = network.enter(B).unwrap();
    let listener = TcpListener::bind((B.ip(), 1)).unwrap();
    drop(inside);
    let _inside = network.enter(A).unwrap();
    let mut sender = TcpStream::connect((B.ip(), 1)).unwrap();
    let (mut receiver, _) = listener.accept().unwrap();
    let _sick = sicken_host(&network, Sickness::Loss10);
    let mut received = vec![0; 300_000];
    let sent = vec![7; received.len()];
    std::thread::scope(|scope| {
        scope.spawn(|| sender.write_all(&sent).unwrap());
        receiver.read_exact(&mut received).unwrap();
    });
    assert!(received == sent);
    let counters = fs::read_to_string("/proc/thread-self/net/snmp").unwrap();
    let mut tcp = counters.lines().filter(|line| line.starts_with("Tcp:")).map(|it| it.split(' '));
    let mut tcp = tcp.next().unwrap().zip(tcp.next().unwrap());
    let (_, retransmitted) = tcp.find(|(name, _)| *name == "RetransSegs").unwrap();
    assert!(retransmitted.parse::<u64>().unwrap() >= 3, "{retransmitted} of over 200 segments");
}

/// Starts a shell that syncs a file in `dir` for each line of input, and then answers.
fn writer(dir: &std::path::Path) -> (Process, Receiver<()>) {
    let script = "while read -r _; do dd if=/dev/zero of=file count=8 conv=fsync; echo; done";
    let mut command = Command::new("sh");
    command.args(["-c", script]).current_dir(dir);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut process = Process::spawn(command).unwrap();
    let lines = BufReader::new(process.child().stdout.take().unwrap()).lines();
    let (sender, answers) = channel();
    std::thread::spawn(move || lines.map_while(Result::ok).try_for_each(|_| sender.send(())));
    (process, answers)
}

#[test]
#[ignore = "external"]
fn a_hung_disk_finishes_no_sync_of_its_process_until_it_is_released() {
    if let Err(error) = Sickness::HungDisk.probe() {
        return skip::skipped(&format!("no hung disks here: {error}"));
    }
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("data");
    let _disk = LoopDisk::mount(&data_dir).unwrap();
    let (mut patient, answers) = writer(&data_dir);
    let (mut other, other_answers) = writer(dir.path());
    let ask = |process: &mut Process| writeln!(process.child().stdin.as_mut().unwrap()).unwrap();
    let pid = patient.pid();
    let hang =
        |data_dir| Sickness::HungDisk.inflict(&Patient { network: None, host: A, pid, data_dir });
    hang(dir.path().to_owned()).expect_err("the machine's own disk must not hang");
    let groups = || fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
    let groups_before = groups();

    let sick = hang(data_dir.clone()).unwrap();
    ask(&mut patient);
    answers.recv_timeout(3 * SILENCE).expect_err("the sync hangs");
    ask(&mut other);
    other_answers.recv_timeout(PATIENCE).expect("other writers go on");
    drop(sick);
    answers.recv_timeout(PATIENCE).expect("the sync finishes");
    assert_eq!(groups(), groups_before);
}

//! Take-over after a crash: the time from `kill -9` of the leading gateway, which runs under
//! `leasehold guard`, until its standby logs on at the exchange.
//!
//! The program `bench-gateway` is the C example, which `make takeover` builds with a TTL of 15 s.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;
use std::sync::mpsc::{Sender, channel};
use std::thread;

use leasehold_harness::bare::{connect, key, until};
use leasehold_harness::clock::now_ns;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::process::{Process, tool};
use rustix::process::{Pid, Signal, kill_process};

use crate::page::{Table, number};
use crate::report::Report;
use crate::stats::{Latencies, Summary};

/// Kills one leader after the other, on a new cluster.
pub fn run(rounds: u16, report: &mut Report) -> io::Result<()> {
    let times = measure(rounds)?;
    let mut table = Table::new(["", "p50, ms", "p99, ms", "worst, ms"]);
    let ms = [times.p50_us, times.p99_us, times.max_us].map(|us| number(us / 1e3));
    table.row(format!("`kill -9` to the standby's logon, {rounds} times"), ms);
    report.show(&table);
    report.goal(times.p50_us < 10e3, "median take-over under 10 ms");
    report.goal(times.p99_us < 50e3, "p99 of take-overs under 50 ms");
    report.keep(&times)
}

fn measure(rounds: u16) -> io::Result<Summary> {
    let cluster = Cluster::start(Spec::with_default_timings())?;
    let mut wire = connect(cluster.endpoint(cluster.wait_leader(0, PATIENCE)?));
    let exchange = TcpListener::bind("127.0.0.1:0")?;
    let (tell, logons) = channel();
    let start = || -> io::Result<Gateway> {
        let gateway = Gateway::start(&cluster, exchange.local_addr()?.port())?;
        let ((stream, _), tell) = (exchange.accept()?, tell.clone());
        thread::spawn(move || serve(&stream, &tell));
        Ok(gateway)
    };
    let logon = || logons.recv_timeout(PATIENCE).map_err(io::Error::other);

    let (mut leader, mut times) = (start()?, Latencies::default());
    logon()?;
    for _ in 0..rounds {
        let standby = start()?;
        until("the standby waits", || key(&mut wire, "gateways/eu").waiters_total == 1);
        let killed = now_ns();
        kill_process(leader.pid, Signal::KILL)?;
        let early = || io::Error::other("the standby logged on before the leader was killed");
        times.record(logon()?.checked_sub(killed).ok_or_else(early)?);
        leader.guard.wait(PATIENCE)?;
        leader = standby;
    }
    Ok(times.summary())
}

struct Gateway {
    guard: Process,
    pid: Pid,
}

impl Gateway {
    fn start(cluster: &Cluster, exchange: u16) -> io::Result<Self> {
        let mut command = cluster.command_line()?;
        command.args(["guard", "--", "sh", "-c", r#"echo $$; exec "$@" > /dev/null"#, "sh"]);
        command.arg(tool("bench-gateway")?);
        command.args([&cluster.endpoint_list(), &exchange.to_string(), "gateway"]);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let (mut guard, mut line) = (Process::spawn(command)?, String::new());
        BufReader::new(guard.child().stdout.take().expect("it is piped")).read_line(&mut line)?;
        let pid = line.trim().parse().ok().and_then(Pid::from_raw);
        Ok(Self { guard, pid: pid.ok_or_else(|| io::Error::other("the guard did not start"))? })
    }
}

/// Accepts every order of one gateway, and reports the time of its logon.
fn serve(mut stream: &TcpStream, logons: &Sender<u64>) -> io::Result<()> {
    for line in BufReader::new(stream).lines() {
        if line?.starts_with("logon") {
            logons.send(now_ns()).map_err(io::Error::other)?;
            stream.write_all(b"next 0\n")?;
        } else {
            stream.write_all(b"accepted\n")?;
        }
    }
    Ok(())
}

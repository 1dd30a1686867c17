//! After its work has ended, a command sends everything without waiting for an answer in between.

use leasehold_harness::proxy::{Proxy, Rules, Way};

use super::*;

/// Starts a command that prints a line once it has its lock. Then holds back all answers, ends the
/// work with `end`, and waits until the server has no lease left.
fn ends_without_answers(arguments: &[&str], end: fn(&mut Child)) {
    let server = TestServer::start();
    let proxy = Proxy::start(server.addr()).expect("loopback works");
    let address = proxy.addr().to_string();
    let advertised = vec![address.clone()];
    server.with(|authority| authority.addrs = advertised);
    let mut command = program(&server);
    // No timeout of the client ends before the test's patience does.
    command.env("LEASEHOLD_ENDPOINTS", address).args(["--timeout", "60s"]).args(arguments);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it runs");
    let mut output = BufReader::new(child.stdout.take().expect("piped"));
    assert_ne!(output.read_line(&mut String::new()).expect("readable"), 0);
    assert!(server.leases() > 0);

    proxy.set(Rules { to_client: Way::Hold, ..Rules::default() });
    end(&mut child);
    eventually("the session is closed", || server.leases() == 0);
    proxy.set(Rules::default());
    assert_eq!(child.wait().expect("it ends").code(), Some(0), "{arguments:?}");
}

#[test]
fn lock_releases_and_closes_in_one_exchange() {
    for keys in [&["a"][..], &["{t}a", "--also", "{t}b"], &["a", "--also", "b", "--each"]] {
        let command = ["--ttl", "5m", "--", "sh", "-c", "echo held; cat"];
        let arguments = [&["lock"], keys, &command].concat();
        ends_without_answers(&arguments, |child| drop(child.stdin.take()));
    }
}

#[test]
fn elect_resigns_and_closes_in_one_exchange() {
    ends_without_answers(&["elect", "e", "v", "--ttl", "5m"], |child| {
        signal(child, Signal::TERM);
    });
}

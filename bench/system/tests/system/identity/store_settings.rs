//! What the programs make of the settings for an object store, and of a store that is silent. The
//! store is a socket of the test's own, which knows no objects.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, channel};

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::command::Run as _;
use leasehold_harness::process::{self, Process};

use super::backup::{FAILED, USAGE, expect};

const OBJECT: &str = "s3://backups/locks/monday";
const NO_ROOTS: [(&str, &str); 2] = [("SSL_CERT_FILE", "/dev/null"), ("SSL_CERT_DIR", "")];

struct Store {
    endpoint: String,
    /// The first line of each request.
    requests: Receiver<String>,
}

impl Store {
    /// Starts a store that never answers its first `ignored` requests.
    fn start(ignored: usize) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let endpoint = format!("http://{}", listener.local_addr().expect("its address"));
        let (sender, requests) = channel();
        std::thread::spawn(move || {
            let mut silent = Vec::new();
            for mut stream in listener.incoming().flatten() {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
                let _ = sender.send(head.into_iter().next().unwrap_or_default());
                if silent.len() < ignored {
                    silent.push(stream);
                } else {
                    let _ = stream.write_all(b"HTTP/1.1 404 \r\nConnection: close\r\n\r\n");
                }
            }
        });
        Self { endpoint, requests }
    }

    /// Gives a command credentials and this store, also as its proxy: so no name is looked up, and
    /// a request shows its whole address.
    fn configure(&self, command: &mut Command, settings: &[(&str, &str)]) {
        command.env_clear().env("AWS_ALLOW_HTTP", "true");
        command.env("AWS_ENDPOINT_URL", &self.endpoint).env("AWS_PROXY_URL", &self.endpoint);
        command.env("AWS_ACCESS_KEY_ID", "user").env("AWS_SECRET_ACCESS_KEY", "secret");
        command.envs(settings.iter().copied());
    }

    fn verify(&self, settings: &[(&str, &str)]) -> Command {
        let mut command = Command::new(process::binary("leasehold").expect("it is built"));
        self.configure(command.args(["backup", "verify", OBJECT]), settings);
        command
    }

    fn request(&self) -> String {
        self.requests.recv_timeout(PATIENCE).expect("a request")
    }
}

#[test]
fn each_style_of_address_names_the_bucket_once() {
    let store = Store::start(0);
    for (hosted, endpoint, bucket) in [
        ("false", "http://store.invalid/", "http://store.invalid/backups"),
        ("true", "http://store.invalid:9000", "http://backups.store.invalid:9000"),
        ("Yes", "http://backups2.invalid/", "http://backups.backups2.invalid"),
        ("true", "http://backups.store.invalid", "http://backups.store.invalid"),
        ("true", "http://store.invalid/backups", "http://store.invalid/backups"),
        ("true", &store.endpoint, &format!("{}/backups", store.endpoint)),
    ] {
        for name in ["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"] {
            let settings = [("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", hosted), (name, endpoint)];
            expect(&store.verify(&settings).run(), FAILED, &["not found"]);
            assert_eq!(store.request(), format!("GET {bucket}/locks/monday HTTP/1.1"));
        }
    }
}

#[test]
fn a_store_without_tls_needs_no_ca_certificates() {
    let store = Store::start(0);
    expect(&store.verify(&NO_ROOTS).run(), FAILED, &["not found"]);
}

#[test]
fn unusable_settings_are_named_and_do_not_end_a_node() {
    let _slot = process::beside_others();
    let store = Store::start(0);
    let (bare, tls) = (store.endpoint.replace("http://", ""), store.endpoint.replace("p:", "ps:"));
    let cases: [(&[(&str, &str)], &str); 6] = [
        (&[NO_ROOTS[0], NO_ROOTS[1], ("AWS_ENDPOINT_URL", &tls)], "no CA certificates"),
        (&[("AWS_ENDPOINT_URL", &bare)], "not of the form https://HOST"),
        (&[("AWS_ALLOW_HTTP", "false")], "AWS_ALLOW_HTTP=true"),
        (&[("AWS_ACCESS_KEY_ID", "user\n")], "AWS_ACCESS_KEY_ID contains a line break"),
        (&[("AWS_SESSION_TOKEN", "token\r\n")], "AWS_SESSION_TOKEN contains a line break"),
        (&[("AWS_REGION", "eu-west-1\n")], "AWS_REGION"),
    ];
    for (settings, cause) in cases {
        expect(&store.verify(settings).run(), USAGE, &[OBJECT, cause]);
    }
    for (settings, cause) in &cases[..2] {
        let spec = Spec { nodes: 1, ..Spec::default() }.flag("backup-to", "s3://backups/locks");
        let mut cluster = Cluster::prepare(spec).expect("directories");
        let mut node = cluster.command(1).expect("a command");
        store.configure(&mut node, settings);
        cluster.spawn_as(1, node).expect("started");
        until("a backup has failed", || cluster.log(1).contains("no backup was made"));
        let log = cluster.log(1);
        let warns = |line: &str| line.contains(cause) && line.contains("no backups can be made");
        assert!(log.lines().any(warns), "{log}");
        cluster.wait_ready(PATIENCE).expect("it serves");
    }
}

#[test]
fn a_request_to_a_silent_store_is_repeated() {
    let store = Store::start(1);
    let mut verify = store.verify(&[]);
    verify.stderr(Stdio::null());
    let mut verify = Process::spawn(verify).expect("it starts");
    assert_eq!(store.request(), store.request());
    assert_eq!(verify.wait(PATIENCE).expect("it ends").code(), Some(FAILED));

    let store = Store::start(usize::MAX);
    let gave_up = store.verify(&[("AWS_READ_TIMEOUT", "50ms")]).run();
    expect(&gave_up, FAILED, &[OBJECT, "retries", "timed out"]);
}

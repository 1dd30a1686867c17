//! The recipes for Redis and for a service of one's own.

use std::net::SocketAddr;
use std::process::{Command, Output};

use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::process::beside_others;

use crate::fencing::page;
use crate::fencing::support::{Recipe, addresses, are_installed, cluster, redis, serve};
use crate::fencing::table::{self, Answer, Holder, Store, answer};

/// The last two are longer than any token, so they would win a comparison by length.
const NO_TOKENS: [&str; 5] = ["0", "-1", "1e30", "000000000000000000001", "99999999999999999999"];

struct Redis(SocketAddr);

impl Redis {
    fn run(&self, item: usize, arguments: &[&str]) -> Output {
        let mut command = Command::new("redis-cli");
        command.args(["-e", "-p", &self.0.port().to_string(), "--eval"]);
        command.arg(page::recipes().join("redis.lua")).args([&item.to_string(), ","]);
        command.args(arguments).run()
    }
}

impl Store for Redis {
    fn read(&mut self, item: usize, Holder { token, floor }: Holder) -> Answer<u32> {
        let floor = if floor == token { String::new() } else { format!(":{floor}") };
        answer(&self.run(item, &[&format!("{token}{floor}")]))
    }

    fn write(&mut self, item: usize, holder: Holder, value: u32) -> Answer<()> {
        Ok(answer(&self.run(item, &[&holder.token.to_string(), &value.to_string()]))?.map(drop))
    }
}

#[test]
fn redis_fences() {
    if !are_installed(&["redis-server", "redis-cli"]) {
        return;
    }
    let _slot = beside_others();
    let (_server, addr) = redis();
    table::check(&mut Redis(addr));
    for token in NO_TOKENS.into_iter().chain(["", "5:", "5:6"]) {
        let refused = Redis(addr).run(0, &[token, "1"]).text();
        assert!(refused.contains("expected TOKEN or TOKEN:FLOOR"), "{token:?}: {refused}");
    }
    let recipe = Recipe::of("Redis").with("redis-cli", &format!("redis-cli -p {}", addr.port()));
    assert_eq!(recipe.fences(&cluster(), "FENCED token"), "900\n");
}

struct Service(SocketAddr);

impl Service {
    fn run(&self, item: usize, token: &str, options: &[&str]) -> Output {
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--fail-with-body", "-H", &format!("Fencing-Token: {token}")]);
        curl.args(options).arg(format!("http://{}/{item}", self.0)).run()
    }
}

impl Store for Service {
    fn read(&mut self, item: usize, Holder { token, floor }: Holder) -> Answer<u32> {
        answer(&self.run(item, &token.to_string(), &["-H", &format!("Fencing-Floor: {floor}")]))
    }

    fn write(&mut self, item: usize, holder: Holder, value: u32) -> Answer<()> {
        let put = ["-X", "PUT", "-d", &value.to_string()];
        Ok(answer(&self.run(item, &holder.token.to_string(), &put))?.map(drop))
    }
}

#[test]
fn the_service_fences_and_pays_once() {
    if !are_installed(&["python3", "curl"]) {
        return;
    }
    let _slot = beside_others();
    let dir = tempfile::tempdir().expect("a directory");
    let [addr] = addresses();
    let mut service = Command::new("python3");
    service.arg(page::recipes().join("service.py")).arg(addr.port().to_string());
    service.arg(dir.path().join("documents.db"));
    let _service = serve(service, addr);
    table::check(&mut Service(addr));
    for token in NO_TOKENS {
        let refused = Service(addr).run(0, token, &[]).text();
        assert!(refused.contains("error: 400"), "{token:?}: {refused}");
    }

    let cluster = cluster();
    let at = |heading: &str| Recipe::of(heading).with("127.0.0.1:8080", &addr.to_string());
    at("Your own service").fences(&cluster, "refused: the lock has passed on");
    let pay = at("Services that cannot check fencing tokens");
    for answer in ["paid\n", "was paid before\n"] {
        let output = pay.run(&cluster).text();
        assert!(output.starts_with(answer), "{output}");
    }
    let refused = pay.with("Idempotency-Key", "Other").run(&cluster).text();
    assert!(refused.contains("error: 400"), "{refused}");
}

//! The recipes for Redis, an S3-compatible store, files, and services.

use std::fs;
use std::process::Command;

use leasehold_harness::bare::until;
use leasehold_harness::process::beside_others;

use crate::fencing::page;
use crate::fencing::support::{
    PausedWriter, Recipe, addresses, are_installed, cluster, redis, serve, text,
};

fn recipe(heading: &str) -> Recipe {
    Recipe::new(page::command("FENCING.md", heading))
}

#[test]
fn redis_refuses_a_late_writer() {
    if !are_installed(&["redis-server", "redis-cli"]) {
        return;
    }
    let _slot = beside_others();
    let (_server, addr) = redis();
    let cluster = cluster();
    let recipe = recipe("Redis").with("redis-cli", &format!("redis-cli -p {}", addr.port()));
    let [present, refused] = recipe.meets_a_late_writer(&cluster);
    assert_eq!(present, "900\n");
    assert!(refused.contains("FENCED token"), "{refused}");
    // Without a new value, the script reads.
    assert_eq!(text(&recipe.with(" 900", "").run(&cluster)), "900\n");
}

/// Lua's numbers are doubles, which cannot tell neighbouring integers above 2^53 apart.
#[test]
fn redis_compares_tokens_exactly() {
    if !are_installed(&["redis-server", "redis-cli"]) {
        return;
    }
    let _slot = beside_others();
    let (_server, addr) = redis();
    // Returns the value after the write, or the script's error.
    let write = |token: &str, value: &str| {
        let mut command = Command::new("redis-cli");
        command.args(["-p", &addr.port().to_string(), "--eval"]);
        command.arg(page::recipes().join("redis.lua")).args(["accounts/42", ",", token, value]);
        text(&command.output().expect("it runs"))
    };

    // In ascending order. Powers of ten have one more digit than the token before them.
    let tokens: [u64; 6] =
        [10, (1 << 53) + 1, 10_u64.pow(16), (1 << 62) + 1, (1 << 63) - 1, u64::MAX];
    for token in tokens {
        let (stale, current) = ((token - 1).to_string(), token.to_string());
        assert_eq!(write(&stale, "first"), "first\n", "token {stale}");
        assert_eq!(write(&current, "second"), "second\n", "token {current}");
        let refused = write(&stale, "late");
        assert!(refused.contains("FENCED token"), "token {stale} after {current}: {refused}");
        assert_eq!(write(&current, "again"), "again\n", "token {current} a second time");
    }

    // The last two are longer than any token, so they would win a comparison by length.
    for malformed in ["", "1e30", "000000000000000000001", "this is not a token at all"] {
        let refused = write(malformed, "malformed");
        assert!(refused.contains("must be a positive decimal"), "{malformed:?}: {refused}");
    }
}

#[test]
fn an_object_store_refuses_a_late_writer() {
    if !are_installed(&["minio", "curl"]) {
        return;
    }
    let _slot = beside_others();
    let dir = tempfile::tempdir().expect("a directory");
    let ([addr, console], user, password) = (addresses(), "user", "password");
    let mut server = Command::new("minio");
    server.args(["server", "--address", &addr.to_string(), "--console-address"]);
    server.arg(console.to_string()).arg(dir.path().join("data"));
    server.env("MINIO_ROOT_USER", user).env("MINIO_ROOT_PASSWORD", password);
    // It would ask its makers for a newer version.
    server.env("MINIO_UPDATE", "off");
    let _server = serve(server, addr);
    let url = format!("http://{addr}");
    let mut make_bucket = Command::new("curl");
    make_bucket.args(["--fail", "-X", "PUT", "--aws-sigv4", "aws:amz:us-east-1:s3", "--user"]);
    make_bucket.args([&format!("{user}:{password}"), &format!("{url}/bucket")]);
    until("a bucket", || make_bucket.output().expect("it runs").status.success());
    let cluster = cluster();
    let recipe = recipe("S3 and compatible stores").with("https://s3.example.com", &url);
    let recipe =
        recipe.setting("AWS_ACCESS_KEY_ID", user).setting("AWS_SECRET_ACCESS_KEY", password);

    let present = || {
        let output = recipe.run(&cluster);
        assert!(output.status.success(), "{}", text(&output));
    };
    present();

    // The late writer is paused where it matters: between its read and its write.
    let paused = PausedWriter::start(&cluster, &["reports/today".to_owned()]);
    let token = paused.tokens()[0];
    let file = |name: &str| dir.path().join(name);
    let (read, go, seen) = (file("read"), file("go"), file("seen"));
    let pause =
        format!("touch {}; until [ -e {} ]; do sleep 0.01; done", read.display(), go.display());
    let slow = recipe.clone().with("cat;", &format!("cat; {pause};"));
    std::thread::scope(|scope| {
        let late = scope.spawn(|| slow.run_late(&cluster, token));
        until("it has read", || read.exists());
        present();
        fs::write(&go, "").expect("writable");
        let refused = late.join().expect("no panic");
        assert!(!refused.status.success() && text(&refused).contains("refused: somebody else"));
    });
    let look = recipe.clone().with("cat;", &format!("tee {};", seen.display())).run(&cluster);
    assert!(look.status.success(), "{}", text(&look));
    let written = fs::read_to_string(seen).expect("UTF-8");
    assert!(written.lines().count() == 2 && !written.contains(&token.to_string()));
}

#[test]
fn a_file_does_not_show_what_a_late_writer_wrote() {
    let _slot = beside_others();
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = cluster();
    let shared = dir.path().to_str().expect("UTF-8");
    let recipe = recipe("A file on a shared disk").with("/shared", shared);
    let [_, refused] = recipe.meets_a_late_writer(&cluster);
    assert!(refused.contains("too late"), "{refused}");
    let show = Command::new(page::recipes().join("file.sh")).arg(dir.path().join("plan")).output();
    assert_eq!(text(&show.expect("it runs")), "water the plants\n");
}

#[test]
fn a_service_refuses_a_late_writer_and_pays_once() {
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
    let cluster = cluster();
    let at = |heading| recipe(heading).with("127.0.0.1:8080", &addr.to_string());
    let [_, refused] = at("Your own service").meets_a_late_writer(&cluster);
    assert!(refused.contains("refused: the lock has passed on"), "{refused}");

    let pay = at("Mail, payments, and whatever else cannot check tokens");
    for answer in ["paid\n", "was paid before\n", "was paid before\n"] {
        let output = text(&pay.run(&cluster));
        assert!(output.starts_with(answer), "{output}");
    }
}

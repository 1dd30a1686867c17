//! The recipes that pass a file or an object through a command: `file.sh` and `s3.sh`.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use leasehold_harness::bare::until;
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::process::beside_others;

use crate::fencing::page;
use crate::fencing::support::{Recipe, addresses, are_installed, cluster, serve};
use crate::fencing::table::{self, Answer, Holder, Store, answer};

const CREDENTIALS: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "user"), ("AWS_SECRET_ACCESS_KEY", "password")];
/// Reports what it has read to the test, and writes what the test answers.
const PAUSE: &str = r#"echo "$(cat)" >&4; read -r value <&3 && echo "$value""#;

/// Returns a command that runs a script in `dir`. Descriptors 3 and 4 are its input and its output.
fn script(script: &str, dir: &Path, name: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", r#"exec "$0" "$@" 3<&0 4>&1"#]).arg(page::recipes().join(script)).arg(name);
    command.env_remove("AWS_SESSION_TOKEN").envs(CREDENTIALS).current_dir(dir);
    command
}

/// A script, by a function that returns its command for an item.
struct Script<F> {
    command: F,
    paused: BTreeMap<(usize, Holder), Child>,
}

impl<F: Fn(usize) -> Command> Script<F> {
    fn check(command: F) {
        table::check(&mut Self { command, paused: BTreeMap::new() });
    }

    fn start(&self, item: usize, Holder { token, floor }: Holder, arguments: &[&str]) -> Child {
        let mut command = (self.command)(item);
        command.env("LEASEHOLD_TOKEN", token.to_string()).env("LEASEHOLD_FLOOR", floor.to_string());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.args(arguments).spawn().expect("it runs")
    }
}

impl<F: Fn(usize) -> Command> Store for Script<F> {
    fn read(&mut self, item: usize, holder: Holder) -> Answer<u32> {
        answer(&self.start(item, holder, &[]).wait_with_output().expect("it ends"))
    }

    fn begin(&mut self, item: usize, holder: Holder) -> Answer<u32> {
        let (mut child, mut line) = (self.start(item, holder, &["sh", "-c", PAUSE]), String::new());
        BufReader::new(child.stdout.as_mut().expect("piped")).read_line(&mut line).expect("text");
        if line.is_empty() {
            return answer(&child.wait_with_output().expect("it ends"));
        }
        self.paused.insert((item, holder), child);
        format!("0{}", line.trim()).parse().map(Some).map_err(|_| line)
    }

    fn write(&mut self, item: usize, holder: Holder, value: u32) -> Answer<()> {
        let child = match self.paused.remove(&(item, holder)) {
            Some(mut child) => {
                writeln!(child.stdin.take().expect("piped"), "{value}").expect("it reads");
                child
            }
            None => self.start(item, holder, &["echo", &value.to_string()]),
        };
        Ok(answer(&child.wait_with_output().expect("it ends"))?.map(drop))
    }
}

#[test]
fn a_file_fences() {
    let _slot = beside_others();
    let dir = tempfile::tempdir().expect("a directory");
    let shared = dir.path().to_str().expect("UTF-8");
    Script::check(|item| script("file.sh", dir.path(), &format!("{shared}/{item}")));
    let recipe = Recipe::of("A shared file").with("/shared", shared);
    recipe.fences(&cluster(), "has passed on");
    let show = script("file.sh", dir.path(), "plan").run();
    assert_eq!(show.text(), "water the plants\n");
}

#[test]
fn a_file_that_exists_is_the_first_version() {
    let dir = tempfile::tempdir().expect("a directory");
    fs::write(dir.path().join("plan"), "old\n").expect("writable");
    fs::set_permissions(dir.path().join("plan"), fs::Permissions::from_mode(0o600)).expect("ours");
    let show = || script("file.sh", dir.path(), "plan").run().text();
    assert_eq!(show(), "old\n");
    for token in ["1", "2"] {
        let mut append = script("file.sh", dir.path(), "plan");
        append.args(["sh", "-c", "cat; echo new"]).env("LEASEHOLD_TOKEN", token).succeeds();
    }
    assert_eq!(show(), "old\nnew\nnew\n");
    let of_several_keys =
        script("file.sh", dir.path(), "plan").env("LEASEHOLD_TOKENS", "3 4").run();
    assert!(of_several_keys.text().contains("the right one of LEASEHOLD_TOKENS"));
    let version = fs::metadata(dir.path().join(format!("plan.{:019}", 2))).expect("it exists");
    assert_eq!(version.permissions().mode() & 0o777, 0o600);
}

#[test]
fn a_file_fences_whatever_its_name() {
    let _slot = beside_others();
    let dir = tempfile::tempdir().expect("a directory");
    fs::create_dir(dir.path().join("real")).expect("writable");
    symlink("real", dir.path().join("link")).expect("writable");
    // The last ones begin with the name of another file.
    for name in ["link/N", "-N", "a [b]*N", "N.1", "N"] {
        let name = |item: usize| name.replace('N', &item.to_string());
        Script::check(|item| script("file.sh", dir.path(), &name(item)));
    }
}

#[test]
fn an_object_fences() {
    if !are_installed(&["minio", "curl"]) {
        return;
    }
    let _slot = beside_others();
    let dir = tempfile::tempdir().expect("a directory");
    let ([addr, console], [(_, user), (_, password)]) = (addresses(), CREDENTIALS);
    let mut server = Command::new("minio");
    server.args(["server", "--address", &addr.to_string(), "--console-address"]);
    server.arg(console.to_string()).arg(dir.path().join("data"));
    server.env("MINIO_ROOT_USER", user).env("MINIO_ROOT_PASSWORD", password);
    // It would ask its makers for a newer version.
    server.env("MINIO_UPDATE", "off");
    let _server = serve(server, addr);
    let url = format!("http://{addr}");
    let put = |path: &str, body: &str| {
        let mut curl = Command::new("curl");
        curl.args(["--fail", "-X", "PUT", "--aws-sigv4", "aws:amz:us-east-1:s3", "-d", body]);
        curl.args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "--user"]);
        curl.args([format!("{user}:{password}"), format!("{url}/{path}")]);
        curl.run().status.success()
    };
    until("a bucket", || put("bucket", ""));
    Script::check(|item| script("s3.sh", dir.path(), &format!("{url}/bucket/{item}")));

    assert!(put("bucket/today", "from before the recipe\n"));
    let recipe = Recipe::of("S3").with("https://s3.example.com", &url);
    let recipe = CREDENTIALS.iter().fold(recipe, |recipe, (name, it)| recipe.setting(name, it));
    recipe.setting("AWS_SESSION_TOKEN", "").fences(&cluster(), "has passed on");
    let show = script("s3.sh", dir.path(), &format!("{url}/bucket/today")).run();
    assert_eq!(show.text(), "from before the recipe\ndone\n");
}

/// The store in the tests does without them.
#[test]
fn requests_for_an_object_have_the_headers_that_amazon_requires() {
    if !are_installed(&["curl"]) {
        return;
    }
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}/bucket/name", listener.local_addr().expect("its address"));
    let store = std::thread::spawn(move || {
        let lines = BufReader::new(listener.accept().expect("a request").0).lines();
        lines.map_while(Result::ok).take_while(|line| !line.is_empty()).collect::<Vec<_>>()
    });
    let mut read = script("s3.sh", Path::new("/"), &url);
    let output = read.env("AWS_SESSION_TOKEN", "a/b+c=").run();
    assert!(output.text().contains("Empty reply"), "{}", output.text());
    let head = store.join().expect("no panic").join("\n");
    // The hash is that of no bytes.
    for header in ["x-amz-security-token: a/b+c=", "x-amz-content-sha256: e3b0c44298fc1c14"] {
        assert!(head.contains(header), "{head}");
    }
}

//! `leaseholdd init` and `tenant add` write all that a secure cluster and its clients need, and
//! overwrite nothing.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use leasehold_harness::bare::until;
use leasehold_harness::ports;
use leasehold_harness::process::{self, Process, binary};
use rustix::process::Signal;

/// Returns a command that cannot ask the directory's cluster, whose hosts may be invented.
pub(crate) fn leaseholdd(dir: &Path, line: &str) -> Command {
    let mut command = connected(dir, line);
    // It runs `leasehold` through a shell.
    command.env("PATH", "/nonexistent");
    command
}

/// Returns a command for a directory whose nodes the test runs.
pub(crate) fn connected(dir: &Path, line: &str) -> Command {
    let mut command = Command::new(binary("leaseholdd").expect("it is built"));
    command.args(line.split(' ')).current_dir(dir);
    command
}

/// Returns the exit code, and all that was printed.
pub(crate) fn ended(mut command: Command) -> (i32, String) {
    let Output { status, stdout, stderr } = command.output().expect("it runs");
    (status.code().expect("no signal"), String::from_utf8([stdout, stderr].concat()).expect("text"))
}

pub(crate) fn succeeds(command: Command) -> String {
    let (code, text) = ended(command);
    assert_eq!(code, 0, "{text}");
    text
}

/// Returns the first of three free ports.
pub(crate) fn three_ports() -> u16 {
    loop {
        let ports = [(); 3].map(|()| ports::free(&mut Vec::new()).expect("a port").port());
        if ports[2] == ports[0] + 2 {
            return ports[0];
        }
    }
}

/// Runs the command line as the client of this directory, from a shell that has sourced `env`.
pub(crate) fn client(shell: &str, dir: &Path, line: &str) -> (i32, String) {
    let mut command = Command::new(shell);
    // Only bash and zsh tell a sourced file where it is.
    command.current_dir(if shell == "sh" { dir } else { Path::new("/") });
    command.arg("-c").arg(format!(". \"$2/env\" && cd / && \"$1\" {line}"));
    command.arg(shell).arg(binary("leasehold").expect("it is built")).arg(dir);
    ended(command)
}

/// Leaves out the note for `open`, which any command that reaches a cluster may change.
pub(crate) fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let entries = fs::read_dir(dir).expect("readable").map(|entry| entry.expect("readable").path());
    let of_entry = |path: PathBuf| match fs::read(&path) {
        Ok(bytes) => BTreeMap::from([(path, bytes)]),
        Err(_) => files(&path),
    };
    entries.filter(|path| !path.ends_with("unopened")).flat_map(of_entry).collect()
}

#[test]
fn a_cluster_runs_from_its_files_and_keeps_its_tenants_apart() {
    let _slot = process::beside_others();
    let home = tempfile::Builder::new().prefix("it's \"here\" $x").tempdir().expect("a directory");
    let (home, ports) = (home.path(), [(); 3].map(|()| three_ports()));
    let hosts = ports.map(|port| format!("127.0.0.1:{port}")).join(",");
    let init = format!("init {hosts} --cluster prod --tenant red --in-place");
    let steps = succeeds(leaseholdd(home, &init));
    let mut nodes = ports.map(|port| {
        let line = format!("start --config prod/nodes/127.0.0.1-{port}/config.toml");
        let mut node = leaseholdd(home, &line);
        node.stderr(File::create(home.join(format!("{port}.log"))).expect("writable"));
        Process::spawn(node).expect("it starts")
    });
    let clients = home.join("prod/clients");
    let open = steps.lines().find_map(|line| line.strip_prefix("  leaseholdd ")).expect("a step");
    succeeds(connected(home, open));
    let status = || client("bash", &clients.join("ops"), "status --wait-healthy --timeout 1m");
    until("the cluster is healthy", || status().1.starts_with("3 of 3 nodes healthy"));

    let moved = home.join("elsewhere");
    fs::rename(clients.join("red"), &moved).expect("moved");
    for shell in ["bash", "sh"] {
        assert_eq!(client(shell, &moved, "lock red/job -- echo mine"), (0, "mine\n".to_owned()));
    }
    succeeds(connected(home, "tenant add blue.team --dir prod --token"));
    succeeds(leaseholdd(&home.join("prod"), "tenant add green"));
    for (node, port) in nodes.iter_mut().zip(ports) {
        node.signal(Signal::HUP).expect("it runs");
        let log = || fs::read_to_string(home.join(format!("{port}.log"))).expect("text");
        until("it has the new file", || log().contains("reloaded"));
    }
    for name in ["blue.team", "green"] {
        let dir = clients.join(name);
        assert_eq!(client("bash", &dir, &format!("lock {name}/job -- true")), (0, String::new()));
        let (code, text) = client("bash", &dir, "lock red/job -- true");
        assert!(code != 0 && text.contains("permission_denied"), "{text}");
    }
}

#[test]
fn nothing_is_overwritten_and_no_secret_is_exposed() {
    let home = tempfile::tempdir().expect("a directory");
    let (home, dir) = (home.path(), home.path().join("leasehold"));
    succeeds(leaseholdd(home, "init a.example 10.0.0.2 2001:db8::3 --tenant red"));
    let before = files(&dir);
    let mode = |path: &Path| fs::metadata(path).expect("it exists").permissions().mode() & 0o777;
    assert_eq!(mode(&dir), 0o700);
    let ca_key = &before[&dir.join("ca/ca-key.pem")];
    assert_eq!(before.values().filter(|bytes| *bytes == ca_key).count(), 1);
    for name in ["secret", "node-key.pem"] {
        assert_eq!(mode(&dir.join("nodes/a.example").join(name)), 0o640);
    }
    assert_eq!(mode(&dir.join("clients/red/client-key.pem")), 0o600);
    let config = fs::read_to_string(dir.join("nodes/2001:db8::3/config.toml")).expect("text");
    assert!(config.contains("peer-listen = \"[::]:7401\""), "{config}");

    for (line, why) in [
        ("init x", "leasehold is not empty"),
        ("tenant add red --dir leasehold", "has a section [red] already"),
        ("tenant add ops --dir leasehold --token", "has a section [ops] already"),
        ("tenant add ../ca --dir leasehold", "begins with '.'"),
        ("tenant add blue", "give the --dir that `init` wrote"),
    ] {
        let (code, text) = ended(leaseholdd(home, line));
        assert!(code == 2 && text.contains(why), "{line}: {text}");
    }
    assert_eq!(files(&dir), before);

    succeeds(leaseholdd(home, "tenant add blue --dir leasehold"));
    let after = files(&dir);
    assert!(before.iter().all(|(path, bytes)| after[path].starts_with(bytes)));
}

#[test]
fn hosts_that_cannot_form_a_cluster_are_refused_before_anything_is_written() {
    let home = tempfile::tempdir().expect("a directory");
    for (line, why) in [
        ("a b", "2 hosts; a cluster has 1, 3 or 5"),
        ("a b A", "would share a port"),
        ("a:7400 a:7402 b --in-place", "would share a port"),
        ("a:7400 a:7410 b", "needs --in-place"),
        ("localhost b c", "cannot reach loopback"),
        ("a:65534", "the next two ports"),
        ("0.0.0.0", "no host that others can connect to"),
        ("..", "no host that others can connect to"),
        ("root@a", "a character that no host name has"),
        ("https://a", "a scheme is not expected"),
        ("10.0.0.1 b c --shared", "distinct host names"),
        ("a b c:7500 --shared", "one port"),
        ("a --tenant red --tenant red", "a client of that name"),
        ("a --tenant ops", "a client of that name"),
        ("a --cluster prod.", "certificates cannot have the name"),
    ] {
        let (code, text) = ended(leaseholdd(home.path(), &format!("init {line}")));
        assert!(code == 2 && text.contains(why), "{line}: {text}");
        assert_eq!(fs::read_dir(home.path()).expect("readable").count(), 0, "{line}");
    }
}

#[test]
fn the_variables_survive_other_line_ends_and_suit_systemd() {
    let home = tempfile::tempdir().expect("a directory");
    let (home, dir) = (home.path(), home.path().join("prod"));
    let variables = |shell: &str, name: &str| {
        let mut command = Command::new(shell);
        command.args(["-ec", ". ./env; env | grep ^LEASEHOLD_ | sort"]);
        command.current_dir(dir.join("clients").join(name));
        succeeds(command).replace(&format!("/clients/{name}/"), "/")
    };
    let save_with_crlf = |name: &str, mark: &str| {
        let text = fs::read_to_string(dir.join(name)).expect("text");
        let saved = mark.to_owned() + text.replace('\n', "\r\n").trim_end();
        fs::write(dir.join(name), saved).expect("written");
        text
    };
    succeeds(leaseholdd(home, "init a.example --cluster prod"));
    let expected = variables("sh", "ops");
    assert!(expected.contains("LEASEHOLD_ENDPOINTS=a.example:7400\n"), "{expected}");
    save_with_crlf("clients/ops/env", "");
    let common = save_with_crlf("cluster.env", "\u{feff}");
    succeeds(leaseholdd(&dir, "tenant add red"));
    for (shell, name) in [("sh", "ops"), ("bash", "ops"), ("sh", "red")] {
        assert_eq!(variables(shell, name), expected, "{shell}, {name}");
    }
    // `EnvironmentFile=` takes only plain assignments.
    assert!(common.starts_with("LEASEHOLD_ENDPOINTS='a.example:7400'\nLEASEHOLD_CLUSTER=prod\n"));
}

#[test]
fn zones_and_priorities_go_to_their_nodes_and_are_not_inherited() {
    let home = tempfile::tempdir().expect("a directory");
    let run = |line: &str| ended(leaseholdd(home.path(), line));
    let (code, text) = run("init h1 h2 h3 --zones a,b");
    assert!(
        code != 0 && text.contains("--zones needs one value for each host: 3, not 2"),
        "{text}"
    );
    assert_eq!(run("init h1 h2 h3 --zones a,b,c --leader-priorities 7,0,0").0, 0);
    assert!(run("node add h4 --dir leasehold").1.contains("it has no zone"));
    assert_eq!(run("node add h5 --dir leasehold --zone b --leader-priority 2").0, 0);
    let keys = ["h1", "h3", "h4", "h5"].map(|host| {
        let path = home.path().join("leasehold/nodes").join(host).join("config.toml");
        let text = fs::read_to_string(path).expect("readable");
        let is_meant = |line: &&str| line.starts_with("zone") || line.starts_with("leader-");
        text.lines().filter(is_meant).collect::<Vec<_>>().join(", ")
    });
    let with = |zone, priority| format!("zone = \"{zone}\", leader-priority = {priority}");
    assert_eq!(keys, [with("a", 7), with("c", 0), String::new(), with("b", 2)]);
}

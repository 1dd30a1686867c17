//! Two tenants share a cluster that is set up as the documents say. Neither learns anything of the
//! other, and neither loses a lock while all certificates and the CA are replaced.

mod answers;
mod ca;

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use leasehold::Config;
use leasehold::blocking::Client;
use leasehold_harness::cluster::{Cluster, PATIENCE, Place, Spec, token_hash};
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::documents;
use leasehold_harness::keys::Keys;
use leasehold_harness::network::{self, Host};
use leasehold_harness::process::{self, binary};
use tempfile::TempDir;

/// The name of the cluster in docs/operate/secure.md.
const CLUSTER: &str = "prod";
const TTL: Duration = Duration::from_secs(10);

/// The tenants: one shows a certificate, the other an access token.
#[derive(Clone, Copy, Debug)]
enum Tenant {
    Red,
    Blue,
}

impl Tenant {
    const ALL: [Self; 2] = [Self::Red, Self::Blue];

    const fn name(self) -> &'static str {
        match self {
            Self::Red => "red",
            Self::Blue => "blue",
        }
    }

    /// The access token, which only one of them uses on encrypted connections.
    fn token(self) -> String {
        format!("the access token of {}, which nobody else has", self.name())
    }

    /// The section of the permissions file.
    fn section(self) -> String {
        let (name, hash) = (self.name(), token_hash(&self.token()));
        format!("[{name}]\ntoken-sha256 = \"{hash}\"\nlock = [\"{name}/*\"]\n")
    }
}

/// The cluster of docs/operate/secure.md, each node on its own host, and the files of its directory
/// /etc/leasehold.
struct Site {
    cluster: Cluster,
    keys: Keys,
    _etc: TempDir,
}

impl Site {
    fn start() -> Self {
        let etc = tempfile::tempdir().expect("a directory");
        let keys = Keys::create(etc.path(), CLUSTER).expect("`leaseholdd cert` makes them");
        keys.make(&["secret"]).expect("made");
        keys.make(&["create-client", Tenant::Red.name()]).expect("made");
        fs::write(keys.path("blue.token"), Tenant::Blue.token()).expect("written");
        let permissions = Tenant::ALL.map(Tenant::section).concat();
        fs::write(keys.path("permissions.toml"), permissions).expect("written");
        let place = Place::Hosts { clients: 1 };
        let (name, keys_of_nodes) = (CLUSTER.to_owned(), Some(keys.clone()));
        let spec = Spec { name, place, keys: keys_of_nodes, ..Spec::default() };
        let cluster = Cluster::prepare(spec).expect("a network");
        let mut site = Self { cluster, keys, _etc: etc };
        for id in site.cluster.ids() {
            fs::write(site.file(id), site.configuration(id)).expect("written");
            site.start_node(id);
        }
        site.cluster.wait_ready(PATIENCE).expect("all nodes are ready");
        site
    }

    /// The configuration file of a node.
    fn file(&self, id: u64) -> PathBuf {
        self.keys.path(&format!("node{id}.toml"))
    }

    /// The configuration in docs/operate/secure.md for this node, with its directories and addresses in the
    /// test, and with the times of a busy machine.
    fn configuration(&self, id: u64) -> String {
        let pages = documents::all().expect("readable");
        let page =
            pages.iter().find(|page| page.path == "docs/operate/secure.md").expect("it exists");
        let mut blocks = page.blocks().into_iter();
        let example = blocks.find(|block| block.text.starts_with("node-id = 1\n"));
        let example = example.expect("the page shows the configuration of node 1").text;
        let etc = self.keys.path("").display().to_string();
        let text = example
            .replace("node-id = 1", &format!("node-id = {id}"))
            .replace("listen = \"10.0.0.1:", &format!("listen = \"10.0.0.{id}:"))
            .replace("10.0.0.", "10.77.0.")
            .replace("/etc/leasehold/", &etc)
            .replace("/var/lib/leasehold", &self.cluster.data_dir(id).display().to_string());
        let admin = self.cluster.addresses(id).admin;
        format!(
            "{text}admin-listen = \"{admin}\"\n\
             heartbeat-ms = 50\nelection-min-ms = 300\nelection-max-ms = 500\n"
        )
    }

    fn start_node(&mut self, id: u64) {
        let mut command = Command::new(binary("leaseholdd").expect("it is built"));
        command.arg("start").arg("--config").arg(self.file(id));
        self.cluster.spawn_as(id, command).expect("it starts");
    }

    fn config(&self, tenant: Tenant) -> Config {
        let config = Config::new(&self.cluster.endpoint_list()).expect("addresses");
        let config = config.cluster(CLUSTER).ca(self.keys.path("ca.pem"));
        match tenant {
            Tenant::Red => {
                config.certificate(self.keys.path("red.pem"), self.keys.path("red-key.pem"))
            }
            Tenant::Blue => {
                config.access_token_file(self.keys.path("blue.token")).expect("it is long enough")
            }
        }
    }

    /// Runs the command line as red. Returns its output, and whether it succeeded.
    fn red(&self, args: &[&str]) -> (String, bool) {
        let mut command = Command::new(binary("leasehold").expect("it is built"));
        command.env("LEASEHOLD_ENDPOINTS", self.cluster.endpoint_list());
        command.env("LEASEHOLD_CA", self.keys.path("ca.pem"));
        command.env("LEASEHOLD_CERT", self.keys.path("red.pem"));
        command.env("LEASEHOLD_CERT_KEY", self.keys.path("red-key.pem"));
        let output = command.args(args).run();
        (output.text(), output.status.success())
    }
}

/// CVE-2023-3300 (Nomad): what reading hid, other commands showed.
/// CVE-2019-0201 (`ZooKeeper`): everybody could read the rules.
#[test]
fn the_command_line_shows_nothing_of_another_tenant() {
    if !network::available() {
        return;
    }
    let _slot = process::beside_others();
    let site = Site::start();
    let _inside = site.cluster.network().enter(Host::Client(1)).expect("entered");
    let blue = Client::with_config(site.config(Tenant::Blue)).expect("connected");
    let session = blue.session(TTL).expect("a session");
    let held = session.lock("blue/held").value("secret-value").acquire().expect("its own key");

    for args in [
        &["get", "KEY"][..],
        &["why", "KEY"],
        &["ls", "KEY"],
        &["watch", "KEY"],
        &["watch", "KEY", "--prefix"],
        &["observe", "KEY"],
        &["lock", "KEY", "--", "true"],
        &["lock", "KEY", "--try", "--", "true"],
        &["lock", "KEY", "--permits", "1", "--of", "2", "--", "true"],
        &["lock", "red/own", "--also", "KEY", "--", "true"],
        &["elect", "KEY", "me", "--", "true"],
        &["request-release", "KEY", "--reason", "x"],
        &["request-release", "KEY", "--reason", "x", "--token", "1"],
        &["force-release", "KEY", "--reason", "x", "--yes"],
        &["force-release", "KEY", "--reason", "x", "--yes", "--token", "1"],
        &["set-limit", "KEY", "2"],
    ] {
        let [about_held, about_free] = ["blue/held", "blue/free"].map(|key| {
            let args: Vec<&str> =
                args.iter().map(|arg| if *arg == "KEY" { key } else { *arg }).collect();
            let (printed, done) = site.red(&args);
            assert!(!done && printed.contains("permission_denied"), "{args:?}: {printed}");
            printed.replace(key, "KEY")
        });
        assert_eq!(about_held, about_free, "{args:?} tells whether a key is held");
    }
    let backup = site.keys.path("backup").display().to_string();
    for args in [
        &["watch"][..],
        &["sessions"],
        &["transfer-leader"],
        &["member", "remove", "1", "--yes"],
        &["backup", "create", &backup],
    ] {
        let (printed, done) = site.red(args);
        assert!(!done && printed.contains("permission_denied"), "{args:?}: {printed}");
    }
    let (listed, done) = site.red(&["ls", "--json"]);
    assert!(done && listed.trim() == "[]", "its own keys alone: {listed}");
    let open = [&["status", "--json"][..], &["member", "list", "--json"], &["whoami"]];
    let mut shown: Vec<String> = open.iter().map(|args| site.red(args).0).collect();
    for page in ["/metrics", "/readyz", "/livez"] {
        // The metrics by tenant show a tenant's name, but none of its keys.
        let (_, text) = site.cluster.admin(1, page).expect("it answers");
        shown.push(text.replace("{tenant=\"blue\"}", ""));
    }
    assert!(shown.iter().all(|text| !text.is_empty() && !text.contains("blue")), "{shown:#?}");
    held.release().expect("it was held all the time");
    blue.close().expect("an orderly end");
}

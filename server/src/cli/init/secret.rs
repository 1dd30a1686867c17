//! `leaseholdd secret`: replaces the cluster secret in two steps, each with a rolling restart.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use clap::Parser;
use leasehold_input::secret;

use super::directory::Directory;
use super::kubernetes::Namespace;
use super::node::Node;
use super::{CONFIG, Place, edit};
use crate::cli::cert::{self, SECRET};

const PREVIOUS: &str = "previous-secret";
const PREVIOUS_KEY: &str = "previous-secret-file";
const BY_HAND: &str =
    "replace the secret by hand: docs/operate/certificates.md#create-the-files-by-hand";

/// Replace the cluster secret in the files written by `init`
#[derive(Debug, Parser)]
#[command(name = "secret")]
pub enum Secret {
    /// Make a new cluster secret; the old one stays valid until --finish
    Replace {
        /// Withdraw the old secret, once every node runs with the new one
        #[arg(long)]
        finish: bool,
        /// The directory.
        #[command(flatten)]
        place: Place,
    },
}

impl Secret {
    /// Changes the files, and returns what to print.
    pub fn run(&self) -> Result<String, String> {
        let Self::Replace { finish, place } = self;
        let mut dir = Directory::open(&place.dir)?;
        let nodes = Node::all(&dir)?;
        let present = common_secret(&nodes)?;
        let is_under_way = nodes.iter().any(|node| {
            node.text(PREVIOUS_KEY).is_some()
                && secret::read(&node.dir.join(PREVIOUS)).as_ref() != Ok(&present)
        });
        let (first, last) = (dir.command("secret replace"), dir.command("secret replace --finish"));
        match (*finish, is_under_way) {
            (false, false) => {
                keep_as_previous(&mut dir, &nodes)?;
                let restart = restart_step(&dir, &[PREVIOUS, SECRET, CONFIG]);
                // Committed first, so that an interruption cannot lose the secret in use.
                dir.commit()?;
                let new = cert::random_secret();
                for node in &nodes {
                    dir.put(node.dir.join(SECRET), new.clone(), 0o640);
                }
                dir.commit()?;
                Ok(format!(
                    "{restart}when all have restarted, give \
                     the new secret to operators who use --secret-file, and run {last}\n"
                ))
            }
            (true, true) => {
                for node in &nodes {
                    let config = node.dir.join(CONFIG);
                    dir.edit(&config, |old| edit::set(old, None, PREVIOUS_KEY, None))?;
                    dir.delete(node.dir.join(PREVIOUS));
                }
                let restart = restart_step(&dir, &[CONFIG]);
                dir.commit()?;
                if Namespace::of(&dir).is_some() {
                    return Ok(restart);
                }
                Ok(format!("{restart}then delete {PREVIOUS} on each node\n"))
            }
            (false, true) => Err(format!(
                "the secret is being replaced already; when every node runs with the new one, run \
                 {last}"
            )),
            (true, false) => Err(format!("the secret is not being replaced; run {first} first")),
        }
    }
}

fn common_secret(nodes: &[Node]) -> Result<Vec<u8>, String> {
    let mut common = None;
    for node in nodes {
        let path = node.dir.join(SECRET);
        if !installed(node).ends_with(SECRET) {
            let config = node.dir.join(CONFIG);
            return Err(format!("{} has another secret-file; {BY_HAND}", config.display()));
        }
        let own = secret::read(&path).map_err(|why| format!("{}: {why}", path.display()))?;
        if *common.get_or_insert_with(|| own.clone()) != own {
            let (path, first) = (path.display(), nodes[0].dir.display());
            return Err(format!(
                "{path} differs from the secret in {first}; make them equal first"
            ));
        }
    }
    Ok(common.unwrap_or_default())
}

/// Returns the file from which the running node reads its secret.
fn installed(node: &Node) -> &Path {
    Path::new(node.text("secret-file").unwrap_or_default())
}

fn keep_as_previous(dir: &mut Directory, nodes: &[Node]) -> Result<(), String> {
    for node in nodes {
        let path = node.dir.join(SECRET);
        let old = fs::read_to_string(&path);
        let old = old.map_err(|why| format!("{}: {why}; {BY_HAND}", path.display()))?;
        dir.put(node.dir.join(PREVIOUS), old, 0o640);
        let value = installed(node).with_file_name(PREVIOUS).display().to_string();
        let config = node.dir.join(CONFIG);
        dir.edit(&config, |old| edit::set(old, None, PREVIOUS_KEY, Some(value.into())))?;
    }
    Ok(())
}

fn restart_step(dir: &Directory, files: &[&str]) -> String {
    if let Some(namespace) = Namespace::of(dir) {
        return format!("restart the nodes:\n{}{}", namespace.apply(dir), namespace.roll_out());
    }
    let mut text = "one node at a time, give it its files, restart it, and run `leasehold status \
                    --wait-healthy`:\n"
        .to_owned();
    for path in dir.nodes().iter().flat_map(|node| files.iter().map(move |file| node.join(file))) {
        let _ = writeln!(text, "  {}", path.display());
    }
    text + &dir.own_settings_step()
}

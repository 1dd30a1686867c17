//! An existing node's directory, which is also the model for a new node's.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use toml::{Table, Value};

use super::directory::Directory;
use super::inherit::Differences;
use super::nodes::{CONFIG_DIR, Host, SHARED};
use super::{CA, CONFIG, NODES, at, edit};
use crate::cli::cert::{self, Certificate};
use crate::config::{self, HostPort};

/// This key opens one node in an emergency, so no other node inherits it.
const RESCUE_TOKEN: &str = "rescue-token-file";

#[derive(Clone)]
pub(super) struct Node {
    pub(super) dir: PathBuf,
    /// `None` if all nodes share the directory.
    pub(super) id: Option<u64>,
    pub(super) peers: BTreeMap<u64, HostPort>,
    config: Table,
}

impl Node {
    pub(super) fn all(dir: &Directory) -> Result<Vec<Self>, String> {
        let read = |own: PathBuf| {
            let path = own.join(CONFIG);
            Self::parse(own, &dir.read(&path)?).map_err(|why| format!("{}: {why}", path.display()))
        };
        dir.nodes().into_iter().map(read).collect()
    }

    fn parse(dir: PathBuf, text: &str) -> Result<Self, String> {
        let keys = edit::parse(text)?.into_iter();
        let config: Table = keys.map(|(key, value)| (key.replace('_', "-"), value)).collect();
        config.iter().try_for_each(|(key, value)| config::check_type(key, value))?;
        let list = edit::strings(config.get("peers")).join(",");
        let peers = if list.is_empty() { BTreeMap::new() } else { config::parse_peers(&list)? };
        let peers: BTreeMap<_, _> = peers.into_iter().map(|(id, peer)| (id.0, peer)).collect();
        let id = match config.get("node-id").and_then(Value::as_integer) {
            Some(id @ 1..) => Some(id.unsigned_abs()),
            Some(id) => return Err(format!("node-id: {id} is less than 1")),
            None if dir.ends_with(SHARED) => None,
            // The node finds its id by its host's name, after which its directory is named.
            None => peers.iter().find(|(_, peer)| dir.ends_with(peer.host())).map(|(id, _)| *id),
        };
        Ok(Self { dir, id, peers, config })
    }

    pub(super) fn value(&self, key: &str) -> Option<&Value> {
        self.config.get(key)
    }

    pub(super) fn text(&self, key: &str) -> Option<&str> {
        self.value(key)?.as_str()
    }

    pub(super) fn cluster(&self) -> &str {
        self.text("cluster").unwrap_or("leasehold")
    }

    /// Returns the directory from which the running node reads its files.
    pub(super) fn installed(&self) -> &Path {
        let parent = self.text("tls-cert").and_then(|path| Path::new(path).parent());
        parent.unwrap_or(Path::new(CONFIG_DIR))
    }

    pub(super) fn is_in_place(&self) -> bool {
        self.installed().ends_with(Path::new(NODES).join(self.dir.file_name().unwrap_or_default()))
    }

    pub(super) fn certificate(&self) -> Result<Option<Certificate>, String> {
        Certificate::read(&self.dir.join("node.pem"))
    }

    /// Returns the names and contents of the files for a new node with this node's settings.
    pub(super) fn files_for(
        &self,
        dir: &Directory,
        id: u64,
        host: &Host,
        differences: &Differences,
    ) -> Result<BTreeMap<PathBuf, String>, String> {
        let mut keys: Vec<(&str, _)> = differences.keys.clone().into_iter().collect();
        keys.extend([("node-id", Some(Value::Integer(id as i64))), ("join", Some(true.into()))]);
        keys.push((RESCUE_TOKEN, None));
        let (nodes, mut files) = (dir.join(NODES), BTreeMap::new());
        let new = nodes.canonicalize().map_err(at(&nodes))?.join(host.dir_name());
        let path_of = |name: &Path| Some(Value::from(new.join(name).display().to_string()));
        // Revoking a replaced node's certificate may just have added `tls-crl`.
        let config = dir.read(&self.dir.join(CONFIG))?;
        let present = Self::parse(self.dir.clone(), &config)?;
        for (key, value) in &present.config {
            let path = Path::new(value.as_str().unwrap_or_default());
            let Some(name) = path.file_name().map(Path::new) else { continue };
            let is_new = !self.config.contains_key(key) && key == "tls-crl";
            if is_new
                || !["tls-key", RESCUE_TOKEN].contains(&key.as_str())
                    && self.dir.join(name).is_file()
            {
                files.insert(name.to_owned(), dir.read(&self.dir.join(name))?);
            }
            if self.is_in_place() && path.parent() == Some(self.installed()) {
                keys.push((key.as_str(), path_of(name)));
            }
        }
        if self.is_in_place() {
            keys.push(("data-dir", path_of(Path::new("data"))));
        }
        let config = edit::lines(&config, |old| {
            let set = |text: String, (key, value)| edit::set(&text, None, key, value);
            keys.into_iter().try_fold(old.to_owned(), set)
        })?;
        let pair = cert::issue_node(&dir.join(CA), self.cluster(), Some(id))?;
        let own = [(CONFIG, config), ("node.pem", pair.certificate), ("node-key.pem", pair.key)];
        files.extend(own.map(|(name, text)| (PathBuf::from(name), text)));
        Ok(files)
    }
}

//! What operators and accidents do to a cluster.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use crate::init::three_ports;
use crate::site::Site;

const WAIT_HEALTHY: &str = "status --wait-healthy --timeout 2m";
const NODES: [usize; 3] = [1, 2, 3];
/// Longer than the TTLs of the standby and the consumer, and shorter than the default TTL.
const DOWNTIME: Duration = Duration::from_secs(6);

/// The choices of `init --storage`. All use an ordinary directory, which the events empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Storage {
    Lasting,
    Local,
    Memory,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    /// The arguments of `leasehold`.
    Command(&'static str),
    RollingRestart,
    NodeKilled,
    /// A lasting disk is replaced together with its node, so this does nothing there.
    NodeEmptied,
    PowerCut,
    /// All disks are lost after a backup.
    Restore,
    NodeReplaced,
}

impl Event {
    /// Returns when the cluster grants locks again.
    pub(super) fn apply(self, site: &mut Site, storage: Storage) {
        match self {
            Self::Command(line) => drop(site.operate(line)),
            Self::RollingRestart => {
                for id in NODES {
                    site.stop(id);
                    site.revive(id);
                    site.operate(WAIT_HEALTHY);
                }
            }
            Self::NodeKilled => {
                site.kill(1);
                sleep(DOWNTIME);
                site.revive(1);
                site.operate(WAIT_HEALTHY);
            }
            Self::NodeEmptied if storage == Storage::Lasting => {}
            Self::NodeEmptied => {
                site.kill(2);
                empty(site, 2);
                site.revive(2);
                site.operate(WAIT_HEALTHY);
            }
            Self::PowerCut => outage(site, storage == Storage::Memory, |_| sleep(DOWNTIME)),
            Self::Restore => restore(site, storage),
            Self::NodeReplaced => replace(site),
        }
        // This waits out a quarantine.
        site.operate("lock canary --wait 2m -- true");
    }
}

fn empty(site: &Site, id: usize) {
    fs::remove_dir_all(site.path(&format!("hosts/{}/data", site.node(id)))).expect("it exists");
}

fn outage(site: &mut Site, loses_data: bool, meanwhile: impl FnOnce(&Site)) {
    for id in NODES {
        site.kill(id);
        if loses_data {
            empty(site, id);
        }
    }
    meanwhile(site);
    for id in NODES {
        site.revive(id);
    }
}

fn restore(site: &mut Site, storage: Storage) {
    site.operate(&format!("backup create '{}'", site.path("backup").display()));
    // This leaves 20 s of the ten minutes, which is longer than the TTL of any running recipe.
    let claim = if storage == Storage::Lasting { " --old-cluster-silent-for 580s" } else { "" };
    let line = format!("restore --from backup --config hosts/{}/config.toml{claim}", site.node(1));
    outage(site, true, |site| drop(site.run(&line)));
}

fn replace(site: &mut Site) {
    let port = three_ports();
    site.operate(WAIT_HEALTHY);
    site.kill(3);
    let steps = site.run(&format!("node add 127.0.0.1:{port} --replace 3 --dir prod"));
    site.start_added(port);
    let admit = steps.lines().find_map(|line| line.strip_prefix("  leasehold ")).expect("a step");
    site.operate(&format!("{admit} --yes --timeout 1m"));
}

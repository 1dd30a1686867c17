//! Earlier steps that are repeated, and older copies of the data or of the operator's directory that are put back.

use std::rc::Rc;

use leasehold_protocol::ids::ClusterId;
use leasehold_protocol::quarantine::{Closure, Quarantine};
use leasehold_server::identity::{Installation, accepts_as_installation};

use crate::machine::{Cluster, Machine, Policy};
use crate::world::{Rules, Step, World};

/// The disks of all machines at one moment.
#[derive(Debug, Hash)]
pub(crate) struct Image {
    machines: Vec<Machine>,
    clusters: Vec<Cluster>,
}

impl World {
    pub(crate) fn image(&self) -> Rc<Image> {
        Rc::new(Image { machines: self.machines.clone(), clusters: self.clusters.clone() })
    }

    /// Follows the manual: all machines are stopped for the longest TTL.
    pub(crate) fn put_back(&mut self, image: &Image) {
        self.machines.clone_from(&image.machines);
        self.clusters.clone_from(&image.clusters);
        self.clusters.iter_mut().for_each(|cluster| cluster.has_leader = false);
        let is_open =
            self.clusters.iter().any(|cluster| self.lives(cluster) && !cluster.is_closed());
        // An open cluster cannot tell that it is a copy. Any other owes its wait and the policy all the same.
        if is_open {
            self.owed.ttl_ms = 0;
            self.write_off_policy();
        } else {
            self.owed.by = None;
        }
    }

    /// The copy is from before the first opening.
    pub(crate) fn put_back_directory(&mut self) {
        self.is_directory_old = true;
        let is_noticed = self.rules != Rules::AnyCopy;
        self.installation = if is_noticed { Installation::Copied } else { Installation::Unopened };
    }

    /// Writes off the revocations that no running machine knows.
    pub(crate) fn write_off_policy(&mut self) {
        let running = self.machines.iter().filter(|machine| machine.is_up);
        self.owed.policy = self.owed.policy.min(running.map(Policy::of).max().unwrap_or_default());
    }

    /// Runs `leaseholdd open`, as an installer may at any time. Returns `None` if that changes nothing.
    pub(crate) fn run_installer(&self) -> Option<Step> {
        let cluster = &self.clusters[self.working()?];
        let is_vouched = self.installation.vouches_for(&cluster.id.to_string()).is_ok();
        let is_trusted = self.rules == Rules::Unnamed && cluster.closure() == Some(Closure::Empty);
        (is_vouched || is_trusted).then(|| self.end_quarantine("the installer runs", cluster.id))?
    }

    /// Repeats the `end-quarantine` of the first cluster, on a later one.
    pub(crate) fn repeat_claim(&self) -> Option<Step> {
        let first = self.backup.by?;
        let is_later = self.clusters[self.working()?].id != first;
        is_later.then(|| self.end_quarantine("the first cluster's id is given again", first))?
    }

    fn end_quarantine(&self, name: &str, named: ClusterId) -> Option<Step> {
        let index = self.working()?;
        let cluster = &self.clusters[index];
        accepts_as_installation(cluster.id, cluster.closure(), named).then(|| {
            self.after(name, |world| {
                world.clusters[index].quarantine_ms = 0;
                world.installation = Installation::Used;
            })
        })
    }
}

impl Cluster {
    const fn closure(&self) -> Option<Closure> {
        Quarantine::decode(self.quarantine_ms).closure
    }
}

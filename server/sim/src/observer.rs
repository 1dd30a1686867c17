//! A program that only watches who holds a key, with the library's core, on a machine of its own.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use leasehold::sans_io::ClientCore;
use leasehold::watch::{EventKind, WatchItem};
use leasehold_protocol::ids::Token;

use crate::cluster::Cluster;
use crate::library::Library;
use crate::params::draw_rate_ppm;
use crate::user::{Beliefs, config};
use crate::witness::Witness;

pub(crate) struct Observer {
    /// The token of the last holder that it has heard of.
    known: Rc<Cell<Token>>,
}

impl Observer {
    /// Starts to watch a key. A first state without the grant of `acknowledged` or a later one violates G6.
    pub(crate) fn start(cluster: &Rc<Cluster>, key: &'static [u8], acknowledged: Token) -> Self {
        let known = Rc::new(Cell::new(Token(0)));
        let observer = Self { known: Rc::clone(&known) };
        let world = &cluster.world;
        let domain = world.add_domain(Duration::from_secs(1), draw_rate_ppm(world.rng()));
        let cluster = Rc::clone(cluster);
        drop(world.spawn_in(domain, async move {
            let beliefs = Beliefs::new(0, 0, &Rc::default(), &Witness::new(&cluster, false));
            let seed = cluster.world.rng().next();
            let host = cluster.net.host(domain);
            let library = Library::start(&config(&cluster.voters()), seed, host, beliefs);
            library.ask(ClientCore::connect).await.expect("a majority answers");
            let watch = library.enter(|core, now_ns| core.watch(now_ns, key)).expect("a valid key");
            loop {
                let item = next_item(&library, watch).await;
                known.set(holder_in(&item).unwrap_or(known.get()));
                if matches!(item, WatchItem::State { .. }) && known.get() < acknowledged {
                    let what = format!("a first state lacks token {acknowledged}: {item:?}");
                    cluster.violations.add("G6", &what);
                }
            }
        }));
        observer
    }

    pub(crate) fn knows(&self, token: Token) -> bool {
        self.known.get() == token
    }
}

async fn next_item(library: &Rc<Library>, watch: u64) -> WatchItem {
    loop {
        match library.enter(|core, now_ns| core.take_item(now_ns, watch)) {
            Some(item) => return item.expect("nothing ends the watch"),
            None => library.watched.notified().await,
        }
    }
}

fn holder_in(item: &WatchItem) -> Option<Token> {
    match item {
        WatchItem::State { keys, .. } => Some(keys.first()?.holders.first()?.token),
        WatchItem::Change { events, .. } => events.iter().find_map(|event| match event.kind {
            EventKind::Granted { token, .. } => Some(token),
            _ => None,
        }),
        _ => None,
    }
}

//! The busy program's loads on etcd.

use std::error::Error;
use std::net::SocketAddr;
use std::ops::Range;

use etcd_client::{Compare, CompareOp, GetOptions, PutOptions, Txn, TxnOp, WatchOptions};

use super::busy::{LISTED_KEYS, Neighbour, PREFIX, Role, VALUE_LEN, WATCHED_TASKS, repeat};
use crate::compare::peers::etcd::Owner;
use crate::growth::etcd::connect;
use crate::load::tasks::Locker as _;

pub(super) async fn start(addr: SocketAddr, neighbour: Neighbour) -> Result<(), Box<dyn Error>> {
    let Neighbour { role, count } = neighbour;
    let owner = connect(addr).await?;
    match role {
        Role::Tasks => cycle(&owner, 0..count, 0),
        Role::Values => cycle(&owner, 0..count, VALUE_LEN),
        Role::Connections => {
            for task in 0..count {
                cycle(&connect(addr).await?, task..task + 1, 0);
            }
        }
        Role::Reads => read(&owner, count, None),
        Role::Lists => {
            for number in 0..LISTED_KEYS {
                owner.acquire(&format!("{PREFIX}{number}")).await?;
            }
            read(&owner, count, Some(&GetOptions::new().with_prefix()));
        }
        Role::Watchers => {
            for _ in 0..count {
                let mut client = connect(addr).await?.client;
                let mut watch =
                    client.watch(PREFIX, Some(WatchOptions::new().with_prefix())).await?;
                tokio::spawn(async move { while let Ok(Some(_)) = watch.message().await {} });
            }
            cycle(&owner, 0..WATCHED_TASKS, 0);
        }
    }
    Ok(())
}

fn cycle(owner: &Owner, tasks: Range<usize>, value_len: usize) {
    for task in tasks {
        let client = owner.client.clone();
        let lease = owner.lease;
        repeat(2, move || {
            let mut keys = client.kv_client();
            async move {
                let key = format!("{PREFIX}{task}");
                let absent = Compare::create_revision(&key[..], CompareOp::Equal, 0);
                let options = PutOptions::new().with_lease(lease);
                let put = TxnOp::put(&key[..], vec![7; value_len], Some(options));
                keys.txn(Txn::new().when([absent]).and_then([put])).await?;
                keys.delete(key, None).await.map(drop)
            }
        });
    }
}

fn read(owner: &Owner, tasks: usize, options: Option<&GetOptions>) {
    for _ in 0..tasks {
        let client = owner.client.clone();
        let options = options.cloned();
        repeat(1, move || {
            let mut keys = client.kv_client();
            let options = options.clone();
            async move { keys.get(PREFIX, options).await.map(drop) }
        });
    }
}

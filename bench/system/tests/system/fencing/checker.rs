//! The checks that the libraries offer: `leasehold::fence::Fence`, also with tokens of real locks, and
//! the functions of the C header.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::time::Duration;

use leasehold::fence::Fence;
use leasehold::{Guard, Session, Token};
use leasehold_harness::cluster::Cluster;
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::process::beside_others;
use leasehold_harness::{documents, runtime};

use crate::fencing::support::cluster;
use crate::fencing::table::{self, Answer, Holder, Store};

/// Takes a fence, a token and a floor. Prints the new fence, or fails.
const C_PROGRAM: &str = r#"
#include <stdio.h>
#include <stdlib.h>
#include <leasehold.h>
int main(int argc, char **argv) {
    uint64_t fence = strtoull(argv[1], NULL, 10), token = strtoull(argv[2], NULL, 10),
             floor = strtoull(argv[3], NULL, 10);
    if (token == floor ? !leasehold_fence_admit(&fence, token)
                       : !leasehold_fence_admit_shared(&fence, token, floor)) return 1;
    printf("%llu", (unsigned long long)fence);
}
"#;

/// Values in memory, each with its fence. The function returns the new fence, unless it refuses.
struct Memory<F>(BTreeMap<usize, (u64, u32)>, F);

impl<F: Fn(u64, Holder) -> Option<u64>> Store for Memory<F> {
    fn read(&mut self, item: usize, holder: Holder) -> Answer<u32> {
        let (fence, value) = self.0.entry(item).or_default();
        let admitted = self.1(*fence, holder).inspect(|raised| *fence = *raised);
        Ok(admitted.map(|_| *value))
    }

    fn write(&mut self, item: usize, holder: Holder, value: u32) -> Answer<()> {
        let admitted = self.read(item, holder)?;
        Ok(admitted.map(|_| self.0.get_mut(&item).expect("just read").1 = value))
    }
}

#[test]
fn the_rust_library_fences() {
    table::check(&mut Memory(BTreeMap::new(), |lowest, Holder { token, floor }| {
        let mut fence = Fence::new(Token(lowest));
        let admitted = if token == floor {
            fence.admit(Token(token))
        } else {
            fence.admit_shared(Token(token), Token(floor))
        };
        admitted.ok().map(|()| fence.lowest().0)
    }));
}

#[test]
fn the_c_header_fences() {
    let dir = tempfile::tempdir().expect("a directory");
    fs::write(dir.path().join("admit.c"), C_PROGRAM).expect("writable");
    let mut compiler = Command::new("cc");
    compiler.args(["admit.c", "-o", "admit", "-I"]).arg(documents::root().join("client-c/include"));
    compiler.current_dir(&dir).succeeds();
    table::check(&mut Memory(BTreeMap::new(), |lowest: u64, Holder { token, floor }| {
        let mut admit = Command::new(dir.path().join("admit"));
        let output = admit.args([lowest, token, floor].map(|it| it.to_string())).run();
        output.text().parse().ok()
    }));
}

async fn session(cluster: &Cluster) -> Session {
    let client = cluster.client().await;
    client.session(Duration::from_secs(10)).expect("in range")
}

fn admits(fence: &mut Fence, guard: &Guard) -> bool {
    fence.admit_shared(guard.token(), guard.floor()).is_ok()
}

#[test]
fn a_fence_accepts_those_who_hold_the_lock_and_no_others() {
    let _slot = beside_others();
    let cluster = cluster();
    runtime::with_workers(1).block_on(async {
        let (one, two) = (session(&cluster).await, session(&cluster).await);
        readers_and_writers(&one, &two).await;
        slots(&one, &two).await;
    });
}

async fn readers_and_writers(one: &Session, two: &Session) {
    let mut fence = Fence::default();
    let writer = one.lock("plan").await.expect("free");
    let late = writer.token();
    assert!(admits(&mut fence, &writer) && fence.lowest() == late);
    writer.release().await.expect("held");

    let readers = [
        one.lock("plan").shared().await.expect("free"),
        two.lock("plan").shared().await.expect("shared"),
    ];
    for reader in [&readers[1], &readers[0], &readers[1]] {
        assert!(admits(&mut fence, reader), "readers do not shut each other out");
    }
    assert!(fence.admit(late).is_err(), "the writer before the readers");
    let [reader, other] = readers;
    let late = other.token();
    other.release().await.expect("held");
    let token = reader.upgrade().await.expect("the only one");
    assert!(fence.admit(token).is_ok() && fence.admit(late).is_err());
    // A writer that becomes a reader keeps its token, and other readers do not shut it out.
    reader.downgrade().await.expect("held");
    let other = two.lock("plan").shared().await.expect("shared");
    assert!(admits(&mut fence, &other) && admits(&mut fence, &reader));
}

/// Each slot of a semaphore has a fence of its own.
async fn slots(one: &Session, two: &Session) {
    let mut fences = [Fence::default(); 2];
    let permit = async |session: &Session| session.lock("gpu").permits(1, 2).await.expect("free");
    let slot = async |guard: &Guard| guard.slots().await.expect("held")[0] as usize;
    let (first, second) = (permit(one).await, permit(two).await);
    let (a, b) = (slot(&first).await, slot(&second).await);
    assert_ne!(a, b);
    assert!(fences[b].admit(second.token()).is_ok() && fences[a].admit(first.token()).is_ok());
    let late = first.token();
    first.release().await.expect("held");
    let next = permit(one).await;
    assert_eq!(slot(&next).await, a, "the free slot");
    assert!(fences[a].admit(next.token()).is_ok() && fences[a].admit(late).is_err());
    assert!(fences[b].admit(second.token()).is_ok(), "the other slot's holder goes on");
}

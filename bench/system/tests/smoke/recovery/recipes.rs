//! The programs that must keep working.

use std::fs;
use std::path::Path;

use leasehold_harness::documents::{Document, root};

/// When a recipe starts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Start {
    /// Once. It must never end.
    Service,
    /// Before each event, behind a holder of this key who leaves after the event.
    Behind(&'static str),
    /// After each event.
    After,
}

#[derive(Clone, Copy)]
pub(super) struct Recipe {
    /// Recipes of one name share a log, so only one of them needs to show work.
    pub(super) name: &'static str,
    pub(super) start: Start,
    /// For bash. `$ROUND` differs from event to event, and `feed X` prints lines without end.
    pub(super) script: &'static str,
    /// What it must print after each event.
    pub(super) proof: &'static str,
}

const fn service(name: &'static str, script: &'static str, proof: &'static str) -> Recipe {
    Recipe { name, start: Start::Service, script, proof }
}

const fn job(name: &'static str, start: Start, script: &'static str) -> Recipe {
    Recipe { name, start, script, proof: "worked" }
}

const fn worker(name: &'static str) -> Recipe {
    let script = r#"feed 0.5 | python3 -c "
import leasehold, sys, time
with leasehold.connect() as client:
    for line in sys.stdin:
        with client.permits('workers/images', of=3, patient=True):
            time.sleep(float(line))
            print('worked', flush=True)""#;
    service(name, script, "worked")
}

const STANDBY: Recipe =
    service("hot standby", r#"leasehold guard -- ./standby "$ADDRESS""#, "sends an order");
/// It works in silence: see `CHECKPOINTS`.
const CONSUMER: Recipe = service("stream consumer", "python3 consumer.py", "");
const KEPT: &str = r#"feed 7 | ./accounts "$ADDRESS""#;
const GROUP: &str =
    "leasehold group run g --partitions 1 -- sh -c 'while echo worked; do sleep 0.5; done'";
const CHECKPOINTS: &str = r#"python3 -c "
import sqlite3, time
db = sqlite3.connect('orders.db', timeout=60)
read = lambda: set(db.execute('SELECT part, next FROM checkpoints'))
before = read()
while len(read() - before) < 4:
    time.sleep(0.2)
print('worked')""#;

pub(super) const RECIPES: &[Recipe] = &[
    STANDBY,
    STANDBY,
    CONSUMER,
    CONSUMER,
    job("checkpoints of the stream consumer", Start::After, CHECKPOINTS),
    service("group run", GROUP, "worked"),
    worker("permits in Python 1"),
    worker("permits in Python 2"),
    worker("permits in Python 3"),
    worker("permits in Python 4"),
    job("worker.sh", Start::After, r#"sh "$RECIPES/worker.sh" echo worked"#),
    service("kept locks 1", KEPT, "account 7"),
    service("kept locks 2", KEPT, "account 7"),
    service("observer", "leasehold observe scheduler", "$ROUND"),
    service("watch", "leasehold watch accounts/ --prefix", "granted"),
    Recipe {
        name: "candidate",
        start: Start::Behind("scheduler"),
        script: "leasehold elect scheduler $ROUND --wait forever",
        proof: "leads scheduler",
    },
    job("cron job", Start::After, "sh cron.sh"),
    job("deploy.sh", Start::Behind("deploy/shop"), r#"sh "$RECIPES/deploy.sh" shop 1 echo worked"#),
    job(
        "nightly.sh",
        Start::Behind("jobs/nightly"),
        r#"mkdir $ROUND && sh "$RECIPES/nightly.sh" $ROUND echo worked && cat $ROUND/*"#,
    ),
    job(
        "nightly.py",
        Start::Behind("jobs/nightly"),
        r#"python3 "$RECIPES/nightly.py" $ROUND.db && echo worked"#,
    ),
    // In this order, the first asks for its second key while the other waits for both.
    job(
        "lock --also --each",
        Start::Behind("{t}/a"),
        "leasehold lock {t}/a --also {t}/b --each -- echo worked",
    ),
    job("lock --also", Start::Behind("{t}/a"), "leasehold lock {t}/a --also {t}/b -- echo worked"),
];

/// Saves the programs that exist only on the manual's pages.
pub(super) fn save_programs(dir: &Path) {
    let save = |name: &str, text: &str| fs::write(dir.join(name), text).expect("writable");
    save("standby.c", &first_block("hot-standby", "Write a minimal standby in C"));
    save("consumer.py", &first_block("streams", "Share a stream among workers"));
    let crontab = first_block("jobs", "Run a cron job on one machine");
    let (_, job) = crontab.rsplit_once('*').expect("a schedule");
    // A round is shorter than the minimum hold, so each has its own key.
    let job = job.replace("jobs/backup", "jobs/$ROUND");
    save("cron.sh", &job.replace("/usr/local/bin/backup", "echo worked"));
}

fn first_block(page: &str, heading: &str) -> String {
    let path = format!("docs/recipes/{page}.md");
    let text = fs::read_to_string(root().join(&path)).expect("the page exists");
    let section = Document { path, text }.section(heading).expect("the section exists");
    section.blocks().swap_remove(0).text
}

//! One table of behaviours for the Rust, C, Python, Java and Go libraries. Each row is a test, and
//! all languages go through it together, on one cluster.
//!
//! | Module | Situation | Behaviour |
//! |---|---|---|
//! | `faults` | The shard leader is killed, or freezes | Locks and waits survive |
//! | | The gateway freezes with the shard leader | Locks and waits survive |
//! | | All nodes and gateways are replaced in turn | Locks and waits survive |
//! | | All nodes freeze | The lock is lost for good; the wait is granted afterwards |
//! | | The holder is paused | Its first check finds the loss; the wait is granted afterwards |
//! | | The identity is refused | The lock is lost; the wait fails with the reason |
//! | | The access token is rotated | Locks and waits survive |
//! | `endings` | A wait is cancelled | It leaves the queue |
//! | | Holders release while their waiters are cancelled | All keys become free |
//! | | The client is closed, also in an outage | Its calls end, and it leaves nothing behind |
//! | | A lock is forced free | Asking for it again at once simply waits |
//! | `handovers` | Work ends, in each of seven ways | Its lock passes on afterwards, with the lock-delay if it was interrupted |
//! | `order` | A wait outlasts the TTL | It keeps its place, and gets a valid lock |
//! | | A reader's client waits to write | No later reader overtakes it |
//! | `waiting` | A wait has a limit | It ends there, also in an outage |
//! | | A waiter is paused | It queues again if it is patient, but takes no grant after its limit |
//! | | The majority or all nodes are killed | A patient wait is granted afterwards; others fail |
//! | `progress` | A holder stops reporting progress | Its standby takes over, and not before |
//! | `groups` | A worker starts in an outage | It joins afterwards |
//! | | Workers and shard leaders fail | No partition has two owners, and no record is lost |
//! | `contention` | Contenders, gateways and shard leaders fail | Our checkers and Porcupine find no violation |
//!
//! The command line takes part in `waiting` and `handovers`. Go has no groups.

mod contention;
mod driver;
mod endings;
mod faults;
mod groups;
mod handovers;
mod order;
mod progress;
mod roll_calls;
mod scene;
mod servers;
mod waiting;

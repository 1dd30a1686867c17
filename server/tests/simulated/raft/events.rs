//! A group's sink receives each command's events with the state that this command left, however
//! many commands one log entry carries (G6).

use std::cell::RefCell;
use std::rc::Rc;

use crate::raft_support::{Cluster, opening, run};
use leasehold_core::{Batch, Change, State, What};
use leasehold_protocol::command::{Caller, Command};
use leasehold_protocol::ids::{Number, Secret, Token};
use leasehold_protocol::outcome::Outcome;
use leasehold_server::raft::ApplySink;
use leasehold_testkit::plain;

const KEY: &[u8] = b"k";
const SECRET: Secret = Secret([1; 16]);

/// Records the value of each hold at the time its grant is reported, and for each event its own
/// revision and that of the state.
#[derive(Default)]
struct Witness {
    values: RefCell<Vec<Vec<u8>>>,
    revisions: RefCell<Vec<(u64, u64)>>,
}

impl ApplySink for Witness {
    fn applied(&self, state: &State, events: &[Change]) {
        for event in events {
            self.revisions.borrow_mut().push((event.revision.0, state.revision().0));
            if matches!(event.what, What::Locked { .. }) {
                self.values.borrow_mut().push(event.value.as_deref().unwrap_or_default().to_vec());
            }
        }
    }

    fn answered(&self) {}

    fn installed(&self, _state: &State) {}
}

#[test]
fn a_grant_is_told_with_its_own_value_though_its_end_is_in_the_same_entry() {
    run(1, async {
        let (cluster, leader, leadership) = Cluster::of_three().await;
        let group = cluster.group(leader);
        // No lease can be opened before the token base is set, which the first batch does with its
        // last command.
        group.propose(leadership, opening(1)).await.expect("a majority is there");
        let opened = group.propose(leadership, opening(1)).await.expect("a majority is there");
        let Outcome::Opened { lease, .. } = opened[0] else { panic!("{opened:?}") };
        let witness = Rc::new(Witness::default());
        cluster.running(leader).seen.other.replace(Some(witness.clone()));

        let caller = |number| {
            let (floor, acks) = (Number(0), vec![]);
            Caller { lease, secret: SECRET, number: Number(number), floor, acks }
        };
        let acquire = |number, value: &[u8]| plain::acquire(caller(number), KEY, value.to_vec(), 0);
        let batch = |commands| Batch { wall_ms: 1, commands }.encode().into();
        let first = Token(cluster.running(leader).state.borrow().last_token().0 + 1);
        let commands = vec![
            acquire(1, b"first"),
            Command::SetValue {
                caller: caller(4),
                key: KEY.to_vec(),
                token: first,
                value: b"other".to_vec(),
            },
            Command::Release { caller: caller(3), key: KEY.to_vec(), token: first },
            acquire(7, b"second"),
        ];
        let outcomes = group.propose(leadership, batch(commands)).await.expect("committed");
        assert!(
            matches!(
                outcomes[..],
                [
                    Outcome::Granted(_),
                    Outcome::Changed { .. },
                    Outcome::Released { .. },
                    Outcome::Granted(_)
                ]
            ),
            "INVALID: {outcomes:?}"
        );
        assert_eq!(*witness.values.borrow(), [b"first".to_vec(), b"second".to_vec()]);
        let told = witness.revisions.borrow();
        assert!(told.iter().all(|(event, state)| event == state), "{told:?}");
    });
}

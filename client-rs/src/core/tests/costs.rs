//! What a lock costs the core. On virtual time the counts are exact, so a change that adds an
//! allocation or a message fails here, and one that saves any must lower the figure.

use leasehold_protocol::ids::{NodeId, Revision, Token};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{OutcomeReply, Reply};
use leasehold_testkit::allocations::{self, Counting};

use super::super::{Core, Event, Output, SessionId, Wait};
use super::rig::{Rig, frame, granted, plain, requests, wire_decoder};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

#[derive(Debug, Default, PartialEq, Eq)]
struct Counts {
    allocations: u64,
    requests: usize,
    sent_bytes: usize,
}

/// Drives the core as the engine does, and counts only what the core does.
struct Meter {
    rig: Rig,
    counts: Counts,
    /// The engine too gives each written buffer back.
    spare: Vec<u8>,
}

impl Meter {
    fn core<T>(&mut self, call: impl FnOnce(&mut Core) -> T) -> T {
        let before = allocations::of_thread();
        let result = call(&mut self.rig.core);
        self.counts.allocations += allocations::of_thread() - before;
        result
    }

    /// Answers the requests that the core sends, and returns the resulting event.
    fn answer(&mut self, outcome: Outcome) -> Event {
        let now = self.rig.now;
        let reply = Reply::Outcome(OutcomeReply { outcome, leader: NodeId(0) });
        while let Some(output) = self.core(Core::poll_output) {
            let Output::Write { conn } = output else { panic!("{output:?}") };
            let spare = std::mem::take(&mut self.spare);
            self.spare = self.core(|core| core.take_output(conn, spare));
            self.counts.sent_bytes += self.spare.len();
            for (id, _) in requests(&mut wire_decoder(), &self.spare) {
                self.counts.requests += 1;
                let bytes = frame(id, &reply);
                self.core(|core| core.feed(now, conn, &bytes));
            }
            self.spare.clear();
        }
        std::iter::from_fn(|| self.core(Core::poll_event)).last().expect("an event")
    }

    fn lock_and_release(&mut self, session: SessionId, round: u64) {
        let (now, request) = (self.rig.now, plain(session, b"other", Wait::Unlimited));
        let op = self.core(|core| core.acquire(now, request)).expect("accepted");
        let token = Token(10 + round);
        let event = self.answer(granted(1, token.0, 1 + round));
        assert!(matches!(event, Event::Acquired { result: Ok(_), .. }), "{event:?}");
        self.core(|core| core.release(now, op, true)).expect("held");
        let event = self.answer(Outcome::Released { token, revision: Revision(1) });
        assert!(matches!(event, Event::Released { result: Ok(()), .. }), "{event:?}");
    }
}

#[test]
fn an_acquire_and_its_release() {
    let (mut rig, session, first, held) = Rig::with_hold();
    // The first release opens a second connection.
    rig.release(first, true);
    rig.answer_release(Outcome::Released { token: held.cell.token(), revision: Revision(1) });
    let mut meter = Meter { rig, counts: Counts::default(), spare: Vec::new() };
    // The first rounds grow tables and buffers.
    for round in 0..10 {
        meter.counts = Counts::default();
        meter.lock_and_release(session, round);
    }
    assert_eq!(meter.counts, Counts { allocations: 3, requests: 2, sent_bytes: 262 });
}

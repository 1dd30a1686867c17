//! Clients that write more than the log has room for. What they write replaces what they wrote before, so
//! the state does not grow.

use leasehold_harness::process::{self, POLL};
use leasehold_harness::wire::Wire;
use leasehold_protocol::command::{Caller, Command};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{Number, Token};
use leasehold_protocol::limits::VALUE_LEN_MAX;

use crate::memory::fill::{self, WINDOW, send};
use crate::memory::rig::{MEMORY, Rig, TTL_MS, Witness};
use leasehold_harness::bare::{self, Lease};

/// Number of requests that are sent before the writer looks whether one was refused.
const ROUND: usize = 4_000;
/// Cores that divide the log's share of the memory. Only one of them has a shard.
const CORES: u64 = 8;
/// Sessions whose values fill about half of the state.
const SESSIONS: u64 = 2;

/// A client that sets the value of its lock again and again.
struct Writer {
    wire: Wire,
    lease: Lease,
    token: Token,
    next: u64,
    /// Number of accepted values.
    written: usize,
}

impl Writer {
    fn new(rig: &Rig) -> Self {
        let mut wire = rig.connect(rig.leader());
        let lease = bare::open_lease(&mut wire, TTL_MS);
        let token = bare::grant(&mut wire, &lease, 1, "written").token;
        Self { wire, lease, token, next: 4, written: 0 }
    }

    /// Writes up to `count` values. Returns whether one was refused.
    fn write(&mut self, count: usize) -> bool {
        let (lease, token) = (self.lease, self.token);
        let set = |number: u64| {
            // All answers before those in flight were read.
            let floor = Number(number.saturating_sub(2 * WINDOW as u64));
            bare::command(Command::SetValue {
                caller: Caller { floor, ..lease.caller(number) },
                key: b"written".to_vec(),
                token,
                value: vec![number as u8; VALUE_LEN_MAX],
            })
        };
        let next = &mut self.next;
        let values = (0..count).map(|_| {
            *next += 1;
            set(*next - 1)
        });
        let (accepted, refused) = send(&mut self.wire, values);
        self.written += accepted;
        refused.inspect(|code| assert_eq!(*code, ErrorCode::BUSY)).is_some()
    }

    fn written_bytes(&self) -> u64 {
        (self.written * VALUE_LEN_MAX) as u64
    }
}

#[test]
fn a_long_log_fits_into_memory_also_at_the_next_start() {
    let _alone = process::alone();
    let Some(mut rig) = Rig::start(bare::calm()) else { return };
    let mut witness = Witness::new(&rig);
    let mut writer = Writer::new(&rig);
    let mut refusals = 0;
    while writer.written_bytes() < MEMORY / 2 {
        if writer.write(ROUND) {
            refusals += 1;
            std::thread::sleep(POLL);
        }
    }
    println!("{} values written, {refusals} times refused", writer.written);
    rig.check_nodes("a long log");
    witness.check(&rig);
    fill::fill(&rig, fill::values);
    rig.check_nodes("a long log and a full state");
    witness.check(&rig);
    rig.restart();
    rig.check_nodes("after a restart");
    witness.check(&rig);
}

/// The log shares its memory with those of other cores, so it fills up faster than snapshots of a large
/// state can shorten it.
#[test]
fn a_full_log_refuses_only_what_adds_to_it() {
    let _alone = process::alone();
    let Some(mut rig) = Rig::start(bare::calm().flag("cores", CORES)) else { return };
    let mut witness = Witness::new(&rig);
    for round in 0..SESSIONS {
        let mut wire = rig.connect(rig.leader());
        let lease = bare::open_lease(&mut wire, TTL_MS);
        let (_, refused) = send(&mut wire, fill::values(lease, round));
        assert_eq!(refused, None, "the state itself is full");
    }
    let mut writer = Writer::new(&rig);
    while !writer.write(ROUND) {
        assert!(writer.written_bytes() < MEMORY, "INVALID: the log was never full");
    }
    println!("full after {} values", writer.written);
    witness.check(&rig);
    rig.check_nodes("a full log");
    bare::until("snapshots have made room", || !writer.write(1));
    witness.check_restart(&mut rig);
}

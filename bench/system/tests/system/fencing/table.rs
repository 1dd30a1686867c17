//! The cases that every recipe must pass.

use std::fmt::{Debug, Write as _};
use std::process::Output;

use self::Step::{Begins, CannotRead, CannotWrite, Reads, Writes};

use leasehold_harness::command::Printed as _;

/// Somebody who holds the lock, or believes so.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Holder {
    pub(crate) token: u64,
    pub(crate) floor: u64,
}

/// `None` if the holder was refused for its token; an error if anything else went wrong.
pub(crate) type Answer<T> = Result<Option<T>, String>;

/// Numbers that are stored by way of a recipe. An item that was never written is 0.
pub(crate) trait Store {
    fn read(&mut self, item: usize, holder: Holder) -> Answer<u32>;

    /// Reads in order to write. The holder is then paused until its next `write`.
    fn begin(&mut self, item: usize, holder: Holder) -> Answer<u32> {
        self.read(item, holder)
    }

    fn write(&mut self, item: usize, holder: Holder, value: u32) -> Answer<()>;
}

/// Interprets the output of a program that prints a number, or nothing.
pub(crate) fn answer(output: &Output) -> Answer<u32> {
    let all = output.text();
    match all.trim() {
        _ if !output.status.success() && all.contains("has passed on") => Ok(None),
        _ if !output.status.success() => Err(all),
        "" => Ok(Some(0)),
        number => number.parse().map(Some).map_err(|_| all.clone()),
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Reads(Holder, u32),
    Begins(Holder, u32),
    Writes(Holder, u32),
    CannotRead(Holder),
    CannotWrite(Holder),
}

const fn alone(token: u64) -> Holder {
    Holder { token, floor: token }
}

/// Holders of an exclusive lock, in this order.
const A: Holder = alone(40);
const B: Holder = alone(41);
const C: Holder = alone(50);
/// These share the lock between `B` and `C`.
const READERS: [Holder; 3] =
    [alone(42), Holder { token: 43, floor: 42 }, Holder { token: 44, floor: 42 }];
const MAX: u64 = (1 << 63) - 1;

fn cases() -> Vec<(&'static str, Vec<Step>)> {
    let [first, second, third] = READERS;
    let mut cases = vec![
        ("paused before its read", vec![Writes(B, 2), CannotRead(A), CannotWrite(A), Reads(B, 2)]),
        (
            "paused before its read, and the successor has only read",
            vec![Reads(B, 0), CannotWrite(A), Reads(B, 0)],
        ),
        (
            "paused between read and write",
            vec![Writes(A, 1), Begins(B, 1), Writes(C, 3), CannotWrite(B), Reads(C, 3)],
        ),
        (
            "paused between read and write, and the successor writes the same value again",
            vec![Writes(A, 1), Begins(B, 1), Writes(C, 1), CannotWrite(B), Reads(C, 1)],
        ),
        (
            "paused between read and write, and wakes between those of the successor",
            vec![Begins(A, 0), Begins(B, 0), CannotWrite(A), Writes(B, 2), Reads(B, 2)],
        ),
        (
            "paused after its write",
            vec![Writes(A, 1), Begins(B, 1), Writes(B, 2), CannotWrite(A), Reads(B, 2)],
        ),
        (
            "equal tokens",
            vec![Writes(A, 1), Writes(A, 1), Begins(A, 1), Reads(A, 1), Writes(A, 2), Reads(A, 2)],
        ),
        (
            "shared readers do not shut each other out",
            vec![Writes(B, 2), Reads(third, 2), Reads(first, 2), Reads(second, 2), Reads(first, 2)],
        ),
        (
            "shared readers shut out the writer before them",
            vec![Writes(A, 1), Begins(B, 1), Reads(third, 1), CannotWrite(B), Reads(first, 1)],
        ),
        (
            "the next writer shuts out shared readers",
            vec![Reads(third, 0), Writes(C, 3), CannotRead(third), CannotRead(first), Reads(C, 3)],
        ),
        ("shared readers with the highest tokens", {
            let (last, before) = (Holder { token: MAX, floor: MAX - 1 }, alone(MAX - 1));
            vec![Reads(last, 0), Reads(before, 0), CannotWrite(alone(MAX - 2))]
        }),
    ];
    // A power of ten has one more digit than the token before it. Above 2^53, a double cannot tell
    // neighbours apart.
    for token in [10, 1 << 32, (1 << 53) + 1, 10_u64.pow(18), MAX] {
        let (old, new) = (alone(token - 1), alone(token));
        let steps = vec![Writes(old, 1), Writes(new, 2), CannotWrite(old), Reads(new, 2)];
        cases.push(("neighbouring tokens", steps));
    }
    cases
}

/// Runs each case on an item of its own, and fails with a list of all that went wrong.
pub(crate) fn check(store: &mut impl Store) {
    let mut failures = String::new();
    for (item, (name, steps)) in cases().into_iter().enumerate() {
        if let Some(failure) = steps.into_iter().find_map(|step| take(store, item, step).err()) {
            writeln!(failures, "{name}: {failure}").expect("a string");
        }
    }
    assert!(failures.is_empty(), "the recipe does not fence:\n{failures}");
}

fn take(store: &mut impl Store, item: usize, step: Step) -> Result<(), String> {
    fn compare<T: PartialEq + Debug>(seen: &Answer<T>, expected: Option<T>) -> Result<(), String> {
        if *seen == Ok(expected) { Ok(()) } else { Err(format!("{seen:?}")) }
    }
    let compared = match step {
        Reads(holder, value) => compare(&store.read(item, holder), Some(value)),
        Begins(holder, value) => compare(&store.begin(item, holder), Some(value)),
        Writes(holder, value) => compare(&store.write(item, holder, value), Some(())),
        CannotRead(holder) => compare(&store.read(item, holder), None),
        CannotWrite(holder) => compare(&store.write(item, holder, 666), None),
    };
    compared.map_err(|seen| format!("{step:?}, but the answer was {seen}"))
}

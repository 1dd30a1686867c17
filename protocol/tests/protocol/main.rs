//! The wire protocol: frames, connections, pinned bytes, its documentation and hostile input.

mod conn;
mod docs;
mod frames;
mod golden;
mod hostile;
mod hostile_peers;
mod news;
mod operator;

use leasehold_testkit::hostile::Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

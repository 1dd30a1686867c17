//! The state machine: scenario scripts, a model, exhaustive searches and hostile input.

mod batch;
mod common;
mod hostile;
mod leaders;
mod level_3;
mod model;
mod packed;
mod resize;
mod scripts;
mod search;
mod switch_over;
mod walk;
mod wheel;

use leasehold_testkit::hostile::Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

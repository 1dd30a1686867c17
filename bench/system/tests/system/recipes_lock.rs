//! Other systems' faults in queues and fencing tokens, reproduced on real processes. `LEASEHOLD_LONG=1`
//! selects the long form.

mod answers;
mod draw;
mod fence;
mod frames;
mod pipeline;
mod queue;
mod waits;

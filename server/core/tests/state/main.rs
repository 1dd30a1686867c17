//! The state machine: scenario scripts, a model, exhaustive searches and hostile input.

#[path = "../../../../protocol/tests/hostile_support/mod.rs"]
mod hostile_support;

mod batch;
mod hostile;
mod leaders;
mod model;
mod scripts;
mod search;
mod walk;
mod wheel;

//! The recipes of `docs/fencing` and `docs/start/migrating.md`, run word for word against the real
//! systems. Where one is not installed, its test says `skipped`.

mod checker;
mod consumer;
mod moving;
mod page;
mod postgresql;
mod scripts;
mod services;
mod successors;
mod support;
mod table;
mod waits;

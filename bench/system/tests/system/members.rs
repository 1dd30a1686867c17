//! Membership changes on real processes, made with the operator's command line: 1 → 3 → 5 → 3
//! nodes, the leader removed, all nodes replaced, each under load that the checkers verify; and
//! changes that must be refused, or must not cost the majority.

mod changes;
mod faults;
mod fresh;
mod pipe;
mod refusals;
pub(crate) mod rig;

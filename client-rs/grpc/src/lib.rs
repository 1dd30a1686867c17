//! The code that is generated from `leasehold.proto`. It is internal: the gateway, its tests and the
//! benchmark use it.
#![allow(missing_docs, unused_qualifications, clippy::pedantic, reason = "generated")]

tonic::include_proto!("leasehold.v1");

/// The definitions with their comments, for reflection.
pub const DESCRIPTORS: &[u8] = tonic::include_file_descriptor_set!("descriptors");

//! Messages as gRPC and as JSON.
//!
//! `nested` decodes deep transactions, and `elements` with `decoding` bounds the work for a
//! request. `fuzzing` checks the decoders.

pub(super) mod convert;
pub(super) mod decoding;
pub(super) mod elements;
pub(super) mod from_json;
pub mod fuzzing;
pub(super) mod grpc;
pub(super) mod nested;
pub(super) mod pair_fields;
pub(super) mod stream;
pub(super) mod to_json;
pub(super) mod watch_events;

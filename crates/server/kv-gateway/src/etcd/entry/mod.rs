//! The entry points. `router` finds the handler of a gRPC call, and `json` passes JSON requests to
//! it. `direct` is a short cut for the most frequent calls.

pub(super) mod direct;
pub(super) mod json;
pub(super) mod require_leader;
pub(super) mod router;

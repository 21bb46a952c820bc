//! etcd's API, version 3, with gRPC and with JSON.
//!
//! `api.tsv` lists every method, message and field. [`etcd_messages`] is generated from it, and
//! `schema` reads it for everything that works with any message.
//!
//! The directories are layers, and none imports from one that is listed before it: `entry`,
//! `services`, `large`, `state`, `encoding` and `basics`.
//!
//! Clients compare the texts of errors, and the headers and revisions of responses decide what a
//! client does next, so both are exactly those of etcd.

mod basics;
mod encoding;
mod entry;
mod large;
mod services;
mod state;

pub(crate) use self::basics::meters::{CODE_NAMES, Meters};
pub(crate) use self::basics::paths::{is_grpc_path, stream_kind};
pub use self::encoding::fuzzing;
pub(crate) use self::encoding::grpc::{
    Call as GrpcCall, explain_rejection, grpc_unavailable, is_grpc,
};
pub(crate) use self::entry::json::{json_unavailable, method as json_method};
pub(crate) use self::services::auth::{grpc_token, token};
pub use self::state::server::VERSION;
pub(crate) use self::state::server::{CLUSTER_VERSION, Etcd};

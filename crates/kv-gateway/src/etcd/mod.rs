//! etcd's API, version 3, with gRPC and with JSON.
//!
//! `api.tsv` lists every method, message and field. [`etcd_messages`] is generated from it, and
//! `schema` reads it for everything that works with any message.
//!
//! The modules form layers, and none imports from a layer that is listed before its own:
//!
//! 1. Entry points. `router` finds the handler of a gRPC call, and `json` passes JSON requests to
//!    it. `direct` is a short cut for the most frequent calls.
//! 2. Services, which add their handlers to `Etcd`: `kv` with `transaction` and `writes`; `watch`;
//!    `lease`; `cluster` with `reconfiguration`; `maintenance` with `snapshot` and `alarms`;
//!    `auth`; `locks`; and gRPC's own `health` and `reflection`. `cluster_id` has the cluster id,
//!    and `unary` the result of a handler.
//! 3. `server` has `Etcd`, the state that the services share, with its queue of `renewals`.
//! 4. Large responses. `ranges` and `watch_stream` read from the node. `lists`, `large_revision`
//!    and `assembly` limit the memory, and `delivery` follows the pace of the client. `read_ahead`
//!    and `written` help to assemble the response to a large transaction.
//! 5. Encodings: `stream`, `watch_events`, `grpc`, `from_json`, `to_json`, `nested` for deep
//!    transactions, `elements` with `decoding`, and `convert`. [`fuzzing`] checks the decoders.
//! 6. Basics: `status`, `schema`, `paths`, `format`, `meters` and `blocking`.
//!
//! Clients compare the texts of errors, and the headers and revisions of responses decide what a
//! client does next, so both are exactly those of etcd.

mod alarms;
mod assembly;
mod auth;
mod blocking;
pub(crate) mod cluster;
mod cluster_id;
mod convert;
mod decoding;
mod delivery;
mod direct;
mod elements;
mod format;
mod from_json;
pub mod fuzzing;
mod grpc;
mod health;
mod json;
mod kv;
mod large_revision;
mod lease;
mod lists;
mod locks;
mod maintenance;
mod meters;
mod nested;
mod pair_fields;
mod paths;
mod ranges;
mod read_ahead;
mod reconfiguration;
mod reflection;
mod renewals;
mod require_leader;
mod router;
mod schema;
mod server;
mod snapshot;
mod status;
mod stream;
mod to_json;
mod transaction;
mod unary;
mod watch;
mod watch_events;
mod watch_stream;
mod writes;
mod written;

pub(crate) use self::auth::{grpc_token, token};
pub(crate) use self::grpc::{Call as GrpcCall, explain_rejection, grpc_unavailable, is_grpc};
pub(crate) use self::json::{json_unavailable, method as json_method};
pub(crate) use self::meters::{CODE_NAMES, Meters};
pub(crate) use self::paths::is_grpc_path;
pub use self::server::VERSION;
pub(crate) use self::server::{CLUSTER_VERSION, Etcd};

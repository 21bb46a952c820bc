//! What a node of the store decides, without a socket, thread or clock of its own.
//!
//! ```text
//! request --> admission --> replica --> apply --> state_machine --> reply
//!                 |        (event loop)   |  \--> reads ----------> reply
//!                 `-----> watches <-------'
//! ```
//!
//! `kv-server` runs these parts on threads, and `raft-sim` runs them in seeded steps. Both pass in
//! the same four things: a [`Clock`](clock::Clock), a [`ReplySink`](reply::ReplySink),
//! [`Readers`](reads::Readers) for values on disk, and a [`Host`](apply::Host) for all other slow
//! work. Only the store touches files, through the disk that it was opened on.
//!
//! Each module imports only the modules listed after it.
//!
//! * [`apply`] owns the store: it applies entries, executes queries, and notifies the event loop.
//! * [`reads`] executes reads of keys as memory permits, long ones in slices.
//! * [`shared`] has what the apply thread publishes to all other threads.
//! * `state_machine` pairs the results of entries with their requests, and authorizes queries.
//! * [`maintenance`] decides on compactions and alarms, and compares the states of the nodes.
//! * [`auth`] checks passwords and tokens, and [`audit`] records who changed what.
//! * [`admission`] is the single entry point: it checks every request's permissions and limits.
//! * [`watches`] streams changes to the clients that watch them.
//! * [`activity`] samples requests, responses, changes and watch events, for `top`.
//! * [`repair`] runs a node whose state is damaged, until it has another.
//! * [`snapshots`] offers and verifies snapshots, and [`peers`] tracks whom to connect to.
//! * [`request_memory`] is the budget that all protocols charge their requests to.
//! * [`reply`] has the responses and their sizes.
//! * [`replica`] is the store's part of the event loop: which requests a node rejects, and what a
//!   leader proposes by itself.
//! * [`joins`] decides whether a server may become a member.
//! * [`clock`], [`known_timeline`], [`members`], [`memory`] and [`settings`] are plain values.
//! * [`heap_limit`] shrinks the budgets while the node is short of memory, and grants [`buffers`].
//!
//! This crate is internal: its API may change in any release. It does not implement the rules of
//! Raft (`raft-core`), the meaning of commands (`kv-store`), or any protocol.

pub mod activity;
pub mod admission;
pub mod apply;
pub mod audit;
pub mod auth;
pub mod buffers;
mod client_source;
pub mod clock;
pub mod heap_limit;
pub mod joins;
pub mod known_timeline;
pub mod maintenance;
pub mod member_ids;
pub mod members;
pub mod memory;
pub mod peers;
pub mod reads;
pub mod repair;
pub mod replica;
pub mod reply;
pub mod request_memory;
pub mod settings;
pub mod shared;
pub mod snapshots;
mod state_machine;
pub mod watches;

/// The version of the product, which a node reports.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

//! Watches: one hub reports the changes of the store to all clients that watch them.
//!
//! ```text
//!   apply thread -- "entries are applied" --> Hub -- replies --> clients, gateway
//!        ^                                   |  ^
//!        `-- which changes have these keys? -+  | what is not in memory,
//!                                            v  | read from the state file
//!                                       history readers
//! ```
//!
//! The hub queues no events. The store has all changes in their order ([`kv_store::Feed`]): the
//! latest in memory, and the others in its file. So every client gets them from there, at its own
//! speed:
//!
//! * A `Scan` reads the changes once for many watches, and finds the watches of each
//!   key in a tree. Watches that have reported everything belong to a *live* scan.
//! * A scan that is far behind follows a `Route`, which skips the changes of other
//!   keys.
//! * A client that does not take its events has a small `Window` of them in
//!   memory. Beyond it the hub only remembers the position of each watch, and begins another scan
//!   there when the client has space again.
//! * An event that exceeds the memory of all windows waits like a large read: see `Window`.
//! * A compaction does not take away what a watch is about to report: see `KeptHistory`.
//! * All scans share their latest events, with previous pairs and encodings, through the
//!   `EventCache`.
//! * Everything that needs the disk is done by the history readers, and only the scan that needs it
//!   waits. Watches with previous pairs have a live scan of their own for this reason.
//!
//! Watches are cancelled when an import starts, and rejected until it ends.
//!
//! What the hub does not do: it never waits for a client, a disk or the apply thread.

mod event_cache;
mod excerpt;
mod gate;
mod handle;
mod history;
mod hub;
mod kept_history;
mod key_index;
mod route;
mod runner;
mod scan;
mod shared_event;
mod users;
mod window;

pub use excerpt::Excerpt;
pub use handle::{ClientId, Outlet, WatchCall, WatchUpdate, Watches};
pub use history::HistoryReader;
pub use route::{Search, Searcher};
pub use runner::{WatchOptions, WatchRunner};
pub use shared_event::{SharedEvent, SharedReply};
pub use window::Unfetched;

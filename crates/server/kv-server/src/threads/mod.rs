//! The threads that run the parts of `kv-node`, and the slow work that it leaves to its host.
//!
//! `backend` is the apply thread's part, and owns all others: `watches` runs the hub, `readers`
//! load values from disk, `passwords` runs bcrypt, `audit` writes the `audit_files`,
//! `revision_times` saves when each revision was made, `backups` streams the state to clients, and
//! `log_reads` serves the log to archivers.

mod audit;
mod audit_files;
mod backend;
mod backups;
mod log_reads;
mod passwords;
mod readers;
mod revision_times;
mod watches;

pub(crate) use backend::{BackendParts, KvBackend};
pub use watches::WatchThread;

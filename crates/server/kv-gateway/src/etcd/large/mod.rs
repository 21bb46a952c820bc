//! Responses of any size.
//!
//! `ranges` and `watch_stream` read from the node. `lists`, `large_revision` and `assembly` limit
//! the memory, and `delivery` follows the pace of the client. `read_ahead` and `written` help to
//! assemble the response to a large transaction.

pub(super) mod assembly;
pub(super) mod delivery;
pub(super) mod large_revision;
pub(super) mod lists;
pub(super) mod ranges;
pub(super) mod read_ahead;
pub(super) mod watch_stream;
pub(super) mod written;

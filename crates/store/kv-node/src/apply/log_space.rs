//! [`retention_within`]: the retained log yields to the free space.
//!
//! An entry can be large and store nothing, such as a transaction whose comparison fails. If the
//! log gave way only on a full disk, one client with such writes would stop all others.

use raft_driver::replica::LogRetention;

/// What a leader keeps for a connected follower even on a full disk.
const MIN_BYTES: u64 = 32 << 20;

/// The size changes in these steps, so that the event loop rarely needs a notice.
const STEP_BYTES: u64 = 8 << 20;

/// Returns the retention with which the log takes no more space than it leaves free.
pub(super) fn retention_within(settings: LogRetention, free_bytes: u64) -> LogRetention {
    let share_bytes = (free_bytes / STEP_BYTES * STEP_BYTES).max(MIN_BYTES);
    LogRetention { bytes: settings.bytes.min(share_bytes), ..settings }
}

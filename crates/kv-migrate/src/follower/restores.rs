//! Tells a source that was restored from one that was compacted, before a copy.
//!
//! A restored etcd keeps its cluster ID. With `--bump-revision` it looks compacted, and the keys
//! that it has lost look deleted. Only its Raft log differs, which begins again.
//!
//! What this does not do: a standby does not store a position in that log. So a mirror that starts
//! after the restore notices only a large bump.

use super::Follower;
use crate::error::{Error, Result};

/// Allows for a Quorate source, where one entry can expire many leases, each with a revision.
const MAX_UNLOGGED_REVISIONS: u64 = 100_000;

/// The entries up to `index` have produced no revision above `revision`.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogPosition {
    index: u64,
    revision: u64,
}

impl Follower {
    /// Remembers the position of the source's log, if the source is known to be the same one.
    pub(crate) fn note_log_position(&mut self) -> Result<()> {
        let index = self.source.status()?.raft_applied_index;
        let revision = self.source.header()?.revision.cast_unsigned();

        // A restore closes the connection on which the watch has brought the standby up to date.
        let connection_number = self.source.connection_number();
        if self.watch.as_ref().is_some_and(|watch| watch.connection_number == connection_number) {
            self.log_position = Some(LogPosition { index, revision });
        }
        Ok(())
    }

    /// Fails if the source's log is too short for its `current` revision, which was just read.
    pub(super) fn check_not_restored(&mut self, current: u64) -> Result<()> {
        let reached = self.standby.revision();
        // The revision of an incomplete copy may be older than the source's log.
        if self.standby.is_copying() {
            return Ok(());
        }

        let status = self.source.status()?;
        if (current - reached).saturating_sub(status.raft_index) > MAX_UNLOGGED_REVISIONS {
            let evidence = format!("its revision has jumped from {reached} to {current}");
            return Err(Error::went_back(&evidence));
        }

        // A member that merely lags has no later revision. It reads its index and its revision at
        // different moments, so the index must come from a second response of the same member.
        let Some(known) = self.log_position else { return Ok(()) };
        let first = status.header.unwrap_or_default();
        let second = self.source.status()?;
        let is_same_member = second.header.is_some_and(|it| it.member_id == first.member_id);
        let has_later_revision = first.revision.cast_unsigned() > known.revision;

        if is_same_member && has_later_revision && second.raft_index < known.index {
            let evidence =
                format!("its Raft index has fallen from {} to {}", known.index, second.raft_index);
            return Err(Error::went_back(&evidence));
        }
        Ok(())
    }
}

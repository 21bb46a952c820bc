//! Tells a source that was restored from one that was compacted, before a copy.
//!
//! A restored etcd keeps its cluster ID. With `--bump-revision` it looks compacted, and the keys
//! that it has lost look deleted. Only its Raft log differs, which begins again.
//!
//! 1. A large bump, or an index that has fallen, proves a restore.
//! 2. A restore loses the newest revisions. So a key has really been deleted if the source still
//!    has something that is as new as that key's creation.
//! 3. A copy drops any other key only if the source's log has an entry for each of its revisions,
//!    or if the operator vouches for the source.
//!
//! What this does not do: a restored log passes the last test once it has gained more entries
//! without a revision than the restore has skipped revisions.

use kv_client::kv_proto::standby::Problem;

use super::Follower;
use crate::compare::Joined;
use crate::error::{Error, Result};
use crate::survey;

/// Allows for a Quorate source, where one entry can expire many leases, each with a revision.
const MAX_UNLOGGED_REVISIONS: u64 = 100_000;

/// The entries up to `index` have produced no revision above `revision`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LogPosition {
    index: u64,
    revision: u64,
}

/// What the keys of both stores say about the end of their common history.
#[derive(Debug, Default)]
pub(super) struct Ancestry {
    /// The newest revision of the standby that has left a trace in the source.
    shared_revision: u64,
    /// The youngest key that only the standby has, with the revision that created it.
    dropped: Option<(u64, Vec<u8>)>,
}

impl Ancestry {
    pub(super) fn add(&mut self, joined: &Joined) {
        match joined {
            Joined::Both { ours, theirs } if ours.created == theirs.created => {
                let trace = if ours == theirs { ours.modified } else { ours.created };
                self.shared_revision = self.shared_revision.max(trace);
            }
            // A key with a lease is not meant to outlast an outage.
            Joined::Ours(pair)
                if pair.lease == 0
                    && self.dropped.as_ref().is_none_or(|it| it.0 < pair.created) =>
            {
                self.dropped = Some((pair.created, pair.key.clone()));
            }
            _ => {}
        }
    }
}

impl Follower {
    /// Returns whether the operator has stated that the source has the standby's history.
    pub(crate) fn is_vouched_for(&self) -> bool {
        self.not_restored_since == Some(self.standby.revision())
    }

    /// Fails if a copy of the revision `current` would drop a key that a restore may have lost.
    pub(super) fn check_deletions(&mut self, ancestry: Ancestry, current: u64) -> Result<()> {
        let doubtful = ancestry.dropped.filter(|(created, _)| *created > ancestry.shared_revision);
        let Some((_, key)) = doubtful else { return Ok(()) };
        // A copy that is resumed has passed this check.
        if self.standby.is_copying() || self.is_vouched_for() {
            return Ok(());
        }

        let known = self.log_position.unwrap_or_default();
        let entries = self.source.status()?.raft_index.saturating_sub(known.index);
        if entries >= current.saturating_sub(known.revision) {
            return Ok(());
        }

        let key = survey::key_text(&key);
        Err(self.possible_restore(&format!(
            "it lacks the recent key {key}, and its Raft log is too short for its revision"
        )))
    }

    /// Returns the error for a source that the operator can still vouch for.
    pub(crate) fn possible_restore(&self, evidence: &str) -> Error {
        let revision = self.standby.revision();
        let message = format!(
            "the source may have been restored: {evidence}. The standby keeps its data; to mirror \
             a restored source, use a new cluster. Only if there was no restore after revision \
             {revision}, start the mirror once with --not-restored-since {revision}"
        );
        Error::Source(Problem::WentBack, message)
    }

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

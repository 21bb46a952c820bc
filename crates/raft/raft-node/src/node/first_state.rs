//! [`FirstState`]: makes all members begin with the state of the cluster's first leader.
//!
//! The *first state* is the application's initial state, before any command. The leader appends it
//! to the record that names the timeline, which precedes every command.
//!
//! ```text
//! timeline, digest, size (8 bytes each); for a small state in memory then 1, and its snapshot
//! ```
//!
//! Without that snapshot, a node can only compare. Equal states may be saved as different bytes, so
//! it halts only if the sizes leave no doubt, and otherwise reports another digest.
//!
//! The log of such a state in memory is cut as early as possible, so that emptied members are sent
//! a snapshot. That of a database is kept for late founders until a member is added or rejoins
//! (see `rejoin_filter`). A founder that starts after that accepts a snapshot only if its own
//! database is equal to the cluster's first one, because it may hold the only copy of its data.

use std::io::{self, Write};

use log::warn;
use raft_driver::Problem;

use super::saved_state::StateSummary;
use crate::state::store::StateStore;

/// The record must fit into an entry.
const MAX_SNAPSHOT_BYTES: usize = 512 << 10;

/// A header may make an empty snapshot this much larger than that of another version.
const HEADER_BYTES: u64 = 256;

#[derive(Clone, Debug, Default)]
pub(super) struct FirstState {
    pub(super) summary: StateSummary,
    snapshot: Option<Vec<u8>>,
}

impl FirstState {
    pub(super) fn of<S: StateStore>(state: &S) -> io::Result<Self> {
        let snapshot = (!S::IS_DURABLE).then(Vec::new);
        let summary = StateSummary { digest: state.content_digest()?, size_bytes: 0 };
        let mut first = Self { summary, snapshot };
        state.view()?.write(&mut first)?;
        Ok(first)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let StateSummary { digest, size_bytes } = self.summary;
        let mut bytes = [digest, size_bytes].map(u64::to_le_bytes).concat();
        if let Some(snapshot) = &self.snapshot {
            bytes.push(1);
            bytes.extend_from_slice(snapshot);
        }
        bytes
    }

    /// Returns `None` for the record of a release before 0.1.3.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (summary, rest) = wire::codec::decode(bytes).ok()?;
        Some(Self { summary, snapshot: rest.strip_prefix(&[1]).map(<[u8]>::to_vec) })
    }

    /// Returns false if the log must be cut as early as possible.
    pub(super) fn allows_replay<S: StateStore>(&self) -> bool {
        self.snapshot.is_some() || S::IS_DURABLE
    }

    /// Makes `state`, which `own` describes, equal to this one. Returns a warning if it may differ.
    pub(super) fn adopt<S: StateStore>(
        &self,
        state: &mut S,
        own: &Self,
    ) -> Result<Option<Problem>, Problem> {
        if own.summary.digest == self.summary.digest {
            return Ok(None);
        }

        if let Some(mut snapshot) = self.snapshot.as_deref().filter(|_| !S::IS_DURABLE) {
            warn!("replacing this node's first state with that of the cluster's first leader");
            let unreadable =
                |why| Problem::Incompatible(format!("the cluster's first state: {why}"));
            state.load(&mut snapshot, &[]).map_err(unreadable)?;
            return Ok(None);
        }

        own.check_size(self.summary)?;
        Ok(Some(Problem::FirstStateInDoubt))
    }

    /// Checks that no data is lost if a snapshot replaces this database of a founder. `cluster`
    /// describes the database from which the snapshot descends.
    pub(super) fn check_replaceable(&self, cluster: StateSummary) -> Result<(), Problem> {
        if self.summary.digest == cluster.digest || self.summary.size_bytes == 0 {
            return Ok(());
        }

        self.check_size(cluster)?;
        let why = "it would overwrite this node's database, which has another digest than the one \
                   with which the cluster began. To accept the cluster's data, move this node's \
                   database and data directory away, and restart it with Settings::rejoins";
        Err(Problem::SnapshotRejected(why.to_owned()))
    }

    /// Fails if the sizes leave no doubt that the states differ.
    fn check_size(&self, other: StateSummary) -> Result<(), Problem> {
        let smaller = self.summary.size_bytes.min(other.size_bytes);
        if self.summary.size_bytes.abs_diff(other.size_bytes) > smaller + HEADER_BYTES {
            return Err(Problem::OtherFirstState);
        }
        Ok(())
    }
}

/// Measures a snapshot, and keeps a small one. It never fails: a `save` may panic on an error.
impl Write for FirstState {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.summary.size_bytes += bytes.len() as u64;

        match &mut self.snapshot {
            Some(kept) if kept.len() + bytes.len() <= MAX_SNAPSHOT_BYTES => {
                kept.extend_from_slice(bytes);
            }
            _ => self.snapshot = None,
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

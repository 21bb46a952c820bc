//! [`FirstState`]: makes all members begin with the state of the cluster's first leader.
//!
//! The leader appends it to the record that names the timeline, which precedes every command.
//! Earlier releases read only the name.
//!
//! ```text
//! timeline (8 bytes), digest (8 bytes); for a small state in memory then 1, and its snapshot
//! ```
//!
//! Without that snapshot, a node with another digest halts. To spare emptied members that, the log
//! of a state in memory is cut as early as possible, so that they are sent a snapshot. That of a
//! database is not: a snapshot would overwrite what may be the only copy of a late founder's data.

use std::io::{self, Write};

use log::warn;

use crate::problem::Problem;
use crate::state_store::StateStore;

/// Earlier releases keep the record in every checkpoint.
const MAX_SNAPSHOT_BYTES: usize = 32 << 10;

/// The part of the record after the timeline.
#[derive(Debug, Default)]
pub(super) struct FirstState(pub(super) Vec<u8>);

impl FirstState {
    pub(super) fn of<S: StateStore>(state: &S) -> io::Result<Self> {
        let mut record = state.content_digest()?.to_le_bytes().to_vec();
        if !S::IS_DURABLE {
            let mut snapshot = IfSmall(Some(vec![1]));
            state.view()?.write(&mut snapshot)?;
            record.extend(snapshot.0.unwrap_or_default());
        }
        Ok(Self(record))
    }

    pub(super) fn digest(&self) -> Option<u64> {
        self.0.first_chunk().copied().map(u64::from_le_bytes)
    }

    /// Makes `state` equal to this one. `own` is its digest, if that is known. Returns false if the
    /// log must be cut.
    pub(super) fn adopt<S: StateStore>(
        &self,
        state: &mut S,
        own: Option<u64>,
    ) -> Result<bool, Problem> {
        let own = own.map_or_else(|| state.content_digest(), Ok);
        let own = own.map_err(|error| Problem::StateFailed(error.to_string()))?;
        let snapshot = self.0.get(size_of::<u64>()..).and_then(|rest| rest.strip_prefix(&[1]));
        if self.digest() != Some(own) {
            let mut snapshot =
                snapshot.filter(|_| !S::IS_DURABLE).ok_or(Problem::OtherFirstState)?;
            warn!("replacing this node's first state with that of the cluster's first leader");
            state.load(&mut snapshot, &[]).map_err(|error| {
                Problem::Incompatible(format!("the cluster's first state: {error}"))
            })?;
        }
        Ok(snapshot.is_some() || S::IS_DURABLE)
    }
}

/// Collects a snapshot until it is too large. It never fails: a `save` may panic on an error.
struct IfSmall(Option<Vec<u8>>);

impl Write for IfSmall {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.take_if(|all| all.len() + bytes.len() > MAX_SNAPSHOT_BYTES);
        self.0.iter_mut().for_each(|all| all.extend_from_slice(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

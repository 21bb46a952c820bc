//! [`FirstState`]: makes all members begin with the state of the cluster's first leader.
//!
//! The leader appends it to the record that names the timeline, which precedes every command.
//! Earlier releases read only the name.
//!
//! ```text
//! timeline, digest, size (8 bytes each); for a small state in memory then 1, and its snapshot
//! ```
//!
//! Without that snapshot, a node can only compare. Equal states may be saved as different bytes, so
//! it halts only if the sizes leave no doubt, and otherwise reports another digest.
//!
//! The log of such a state in memory is cut as early as possible, so that emptied members are sent
//! a snapshot. That of a database is not: the snapshot would overwrite what may be the only copy of
//! a late founder's data.

use std::io::{self, Write};

use log::warn;

use crate::problem::Problem;
use crate::state_store::StateStore;

/// The record must fit into an entry, and into the checkpoint in which earlier releases keep it.
const MAX_SNAPSHOT_BYTES: usize = 512 << 10;

/// A header may make an empty snapshot this much larger than that of another version.
const HEADER_BYTES: u64 = 256;

#[derive(Clone, Debug, Default)]
pub(super) struct FirstState {
    digest: u64,
    size_bytes: u64,
    snapshot: Option<Vec<u8>>,
}

impl FirstState {
    pub(super) fn of<S: StateStore>(state: &S) -> io::Result<Self> {
        let snapshot = (!S::IS_DURABLE).then(Vec::new);
        let mut first = Self { digest: state.content_digest()?, size_bytes: 0, snapshot };
        state.view()?.write(&mut first)?;
        Ok(first)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = [self.digest, self.size_bytes].map(u64::to_le_bytes).concat();
        bytes.extend(self.snapshot.iter().flat_map(|snapshot| [1].iter().chain(snapshot)));
        bytes
    }

    /// Returns `None` for the record of an earlier release.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let ((digest, size_bytes), rest) = wire::codec::decode(bytes).ok()?;
        Some(Self { digest, size_bytes, snapshot: rest.strip_prefix(&[1]).map(<[u8]>::to_vec) })
    }

    /// Returns false if the log must be cut.
    pub(super) fn allows_replay<S: StateStore>(&self) -> bool {
        self.snapshot.is_some() || S::IS_DURABLE
    }

    /// Makes `state`, which `own` describes, equal to this one. Returns a warning if it may differ.
    pub(super) fn adopt<S: StateStore>(
        &self,
        state: &mut S,
        own: &Self,
    ) -> Result<Option<Problem>, Problem> {
        if own.digest == self.digest {
            return Ok(None);
        }
        if let Some(mut snapshot) = self.snapshot.as_deref().filter(|_| !S::IS_DURABLE) {
            warn!("replacing this node's first state with that of the cluster's first leader");
            let unreadable =
                |why| Problem::Incompatible(format!("the cluster's first state: {why}"));
            return state.load(&mut snapshot, &[]).map(|()| None).map_err(unreadable);
        }
        let smaller = own.size_bytes.min(self.size_bytes);
        if own.size_bytes.abs_diff(self.size_bytes) > smaller + HEADER_BYTES {
            return Err(Problem::OtherFirstState);
        }
        Ok(Some(Problem::FirstStateInDoubt))
    }
}

/// Measures a snapshot, and keeps a small one. It never fails: a `save` may panic on an error.
impl Write for FirstState {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.size_bytes += bytes.len() as u64;
        self.snapshot.take_if(|all| all.len() + bytes.len() > MAX_SNAPSHOT_BYTES);
        self.snapshot.iter_mut().for_each(|all| all.extend_from_slice(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

//! Compactions that a client asks for.

use kv_proto::{Compact, CompactReply, Revision, RpcError};

use crate::error::Failure;
use crate::store::Store;

impl Store {
    /// Raises the compacted revision. The versions below it are removed in steps, with later
    /// entries.
    pub(super) fn compact(&mut self, compact: Compact) -> Result<CompactReply, Failure> {
        let current = self.replicated.revision;
        let compacted = self.compacted_revision();

        match compact {
            Compact::Revision(asked) if asked > current => {
                return Err(RpcError::FutureRevision { asked, current }.into());
            }
            Compact::Revision(asked) if asked <= compacted => {
                return Err(RpcError::Compacted { asked, compacted }.into());
            }
            Compact::Revision(asked) => self.links.compact(asked),
            Compact::Keep(revisions) => {
                self.links.compact(Revision::new(current.get().saturating_sub(revisions)));
            }
        }

        // `Store::apply` fills in what is overdue, after this command has removed its share.
        Ok(CompactReply { compacted: self.compacted_revision(), overdue: 0 })
    }
}

//! [`RemoteHistory`]: lets the planner of `undo` read the cluster through a client.

use kv_client::Kv;
use kv_client::kv_proto::{
    Event, KeyValue, LeaseChange, LeaseId, LeaseQuery, LeaseReply, Put, Range, Revision, RpcError,
    Transaction, Watch,
};
use kv_undo::{Difference, Events, History, Spans};

use crate::failure::Failure;
use crate::interrupt;
use crate::keys::{diff, readable, retained};

pub(super) struct RemoteHistory<'a>(pub(super) &'a Kv);

impl History for RemoteHistory<'_> {
    type Error = Failure;

    fn readable(&self) -> Result<Vec<Range>, Failure> {
        readable::parts(self.0, b"")
    }

    fn oldest(&self, keys: &Range) -> Result<Revision, Failure> {
        retained::oldest(self.0, keys)
    }

    fn scan(
        &self,
        keys: &Range,
        revisions: &Spans,
        events: Events,
        mut visit: impl FnMut(Event),
    ) -> Result<(), Failure> {
        let Some((first, last)) = revisions.bounds() else { return Ok(()) };

        let mut watch = Watch::new(&*keys.key, &*keys.range_end);
        watch.options.only = events.only_kind();
        watch.options.prev = events == Events::WithPrevious;

        for event in self.0.changes(watch.from_revision(first))? {
            let event = event?;
            interrupt::check()?;
            if event.kv.mod_revision > last {
                break;
            }
            if revisions.contains(event.kv.mod_revision) {
                visit(event);
            }
        }

        // An event lacks its previous value after a compaction, as if the key had been new.
        if events == Events::WithPrevious {
            let oldest = self.oldest(keys)?;
            if first <= oldest {
                return Err(retained::too_old(first, oldest));
            }
        }
        Ok(())
    }

    fn differences(
        &self,
        prefix: &[u8],
        before: Revision,
        after: Revision,
    ) -> Result<Vec<Difference>, Failure> {
        let mut all = diff::differences(self.0, prefix, before, after);
        all.compares_leases = true;
        Ok(all.collect::<Result<_, _>>()?)
    }

    fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, Failure> {
        Ok(self.0.get(key)?)
    }

    fn has_lease(&self, id: LeaseId) -> Result<bool, Failure> {
        let response = self.0.query_leases(LeaseQuery::TimeToLive { id, keys: false })?;
        Ok(response.reply != LeaseReply::Unknown)
    }

    fn is_foreign_lease(&self, id: LeaseId, key: &[u8]) -> Result<bool, Failure> {
        let user = self.0.with(|client| client.auth_status().ok()?.user);
        if user.is_none() {
            return Ok(false);
        }

        // No request reveals the owner of a lease. But the cluster authorizes both branches of a
        // transaction, and never executes the second one if there is no comparison.
        let is_denied = |lease| {
            let put = Put { lease, ..Put::new(key, b"") };
            let probe = Transaction::new([], []).or_else([put.into()]);
            let outcome = self.0.transaction(&probe);
            outcome.is_err_and(|error| error.rpc_error() == Some(RpcError::NotPermitted))
        };
        Ok(is_denied(LeaseChange::Attach(id)) && !is_denied(LeaseChange::Detach))
    }
}

//! [`Preview`]: the dry run of `delete`, `txn`, `cp`, `mv` and `lease revoke`.
//!
//! It lists keys and no values, and does not check the right to write. The JSON has a list of
//! `changes`, each with its `action` (`put` or `delete`) and its `key`.

use std::collections::BTreeMap;
use std::io::Write;

use kv_client::kv_proto::{
    ClusterSettings, EventKind, LeaseChange, LeaseQuery, LeaseReply, Limits, Operation, Part, Put,
    Range, RpcError, Setting, Transaction,
};
use kv_client::{Client, Kv};
use serde_json::json;

use crate::failure::Failure;
use crate::output::pairs::json_text;
use crate::output::{self, Format, events, written};
use crate::{escape, interrupt};

/// What a command would do to each key.
#[derive(Default)]
pub(crate) struct Preview(BTreeMap<Vec<u8>, EventKind>);

impl Preview {
    /// Notes a change, in place of an earlier one of the same key.
    pub(crate) fn add(&mut self, kind: EventKind, key: &[u8]) {
        self.0.insert(key.to_vec(), kind);
    }

    /// Notes the changes of the branch that would run. Returns whether the comparisons hold.
    pub(super) fn add_transaction(
        &mut self,
        transaction: &Transaction<'_>,
        client: &mut Client,
    ) -> Result<bool, Failure> {
        let [_, settings] = client.settings()?.reply;
        check_limits(transaction, &settings).map_err(kv_client::Error::from)?;

        let kv = Kv::with_config(client.endpoints().all(), client.config())?;

        // The cluster authorizes both branches, but checks revisions only in the one that runs.
        let operations = transaction.then.iter().chain(&transaction.otherwise);
        for range in operations.filter_map(returned_keys) {
            check_read(&range, &kv)?;
        }

        let compared = kv.transaction(&Transaction::new(transaction.compare.clone(), []))?;
        let holds = compared.reply.succeeded;

        let branch = if holds { &transaction.then } else { &transaction.otherwise };
        for operation in branch {
            match operation {
                Operation::Put(put) => {
                    check_put(put, &kv)?;
                    self.add(EventKind::Put, put.key);
                }
                Operation::Delete(delete) => {
                    let mut range = Range::new(delete.key.to_vec(), delete.range_end.to_vec());
                    range.options.revision = Some(compared.header.revision);
                    range.options.keys_only = true;
                    for pair in kv.pairs(range) {
                        interrupt::check()?;
                        self.add(EventKind::Delete, &pair?.key);
                    }
                }
                Operation::Range(query) if query.range.options.revision.is_some() => {
                    check_read(&query.range, &kv)?;
                }
                _ => {}
            }
        }
        Ok(holds)
    }

    pub(crate) fn print(&self, format: Format, out: &mut impl Write) -> Result<(), Failure> {
        let changes = self.0.iter().map(|(key, kind)| (events::name(*kind), key));
        if format == Format::Json {
            let changes: Vec<_> = changes.map(|(action, key)| to_json(action, key)).collect();
            written(output::json(out, &json!({ "changes": changes })))?;
        } else {
            let rows = changes.map(|(action, key)| [action.to_owned(), escape::cell(key)]);
            written(output::rows(out, format, ["action", "key"], rows))?;
        }
        written(out.flush())?;

        let puts = self.0.values().filter(|kind| **kind == EventKind::Put).count();
        let deletions = self.0.len() - puts;
        output::note(&format!("dry run: {puts} would be written, {deletions} would be deleted"));
        Ok(())
    }
}

/// Fails as the cluster would before it reads any key.
fn check_limits(transaction: &Transaction<'_>, settings: &ClusterSettings) -> Result<(), RpcError> {
    let limits = Limits::of(settings);
    transaction.validate(&limits)?;
    transaction.check_operations(settings.limit(Setting::MaxTxnOps))?;

    let mut request = Vec::new();
    transaction.encode(&mut request)?;
    let size_bytes = request.len() as u64;
    let limit_bytes = limits.max_request_bytes.into();
    if size_bytes > limit_bytes {
        return Err(RpcError::TooLarge { part: Part::Request, size_bytes, limit_bytes });
    }
    Ok(())
}

/// Returns the keys that the response to `operation` can show.
fn returned_keys(operation: &Operation<'_>) -> Option<Range> {
    let (key, range_end) = match operation {
        Operation::Range(query) => (&*query.range.key, &*query.range.range_end),
        Operation::Put(put) if put.prev => (put.key, &[][..]),
        Operation::Delete(delete) if delete.prev => (delete.key, delete.range_end),
        _ => return None,
    };
    Some(Range::new(key.to_vec(), range_end.to_vec()))
}

/// Fails as the store would for a read without permission, or of a revision that it does not have.
fn check_read(range: &Range, kv: &Kv) -> Result<(), kv_client::Error> {
    // The values could exceed the limit of a response, even if the transaction deletes them first.
    let mut count = range.clone();
    count.options.count_only = true;
    kv.range(&count).map(drop)
}

/// Fails as the store would for a put with a lease that does not exist.
fn check_put(put: &Put<'_>, kv: &Kv) -> Result<(), kv_client::Error> {
    let LeaseChange::Attach(lease) = put.lease else { return Ok(()) };

    let reply = kv.query_leases(LeaseQuery::TimeToLive { id: lease, keys: false })?.reply;
    if reply == LeaseReply::Unknown {
        return Err(RpcError::LeaseNotFound { lease }.into());
    }
    Ok(())
}

fn to_json(action: &str, key: &[u8]) -> serde_json::Value {
    match json_text(key) {
        (key, None) => json!({ "action": action, "key": key }),
        (key, Some(encoding)) => json!({ "action": action, "key": key, "key_encoding": encoding }),
    }
}

//! The retained history of the store, and how far back it reaches.

use kv_client::kv_proto::{Range, Revision, RpcError};
use kv_client::{Client, Error, Kv};

use crate::args::since::Since;
use crate::failure::Failure;

/// Returns the oldest revision that can be read. Unlike [`Kv::oldest_revision`], this needs no
/// permission beyond the first key of `keys`.
pub(super) fn oldest(kv: &Kv, keys: &Range) -> Result<Revision, Failure> {
    let mut range = Range::key(keys.key.clone());
    range.options.count_only = true;
    range.options.revision = Some(Revision::FRESH);

    // A read at the very first revision either succeeds, or fails with the oldest one.
    match kv.range(&range) {
        Ok(_) => Ok(Revision::FRESH),
        Err(Error::Server(RpcError::Compacted { compacted, .. })) => Ok(compacted),
        Err(error) => Err(error.into()),
    }
}

/// Returns the revision that was current at the time of `--since`. It may have been compacted.
pub(super) fn revision_at(since: Since, client: &mut Client) -> Result<Revision, Failure> {
    let nodes = client.cluster_status()?.nodes;
    let mut known = Vec::new();
    for node in nodes.iter().filter(|node| node.status.is_ok()) {
        if let Some(address) = &node.member.client_address
            && let Ok(Some(revision)) = client.revision_ago(address, since.elapsed())
        {
            known.push(revision);
        }
    }

    // A minority may have been paused or cut off at that time, and would date old writes as new.
    match known.iter().max() {
        Some(revision) if known.len() > nodes.len() / 2 => Ok(*revision),
        _ => Err(Failure::Usage(
            "most nodes have no record of that time, so its revision is unknown: name a later \
             time, or a revision from 'kv-cli history'"
                .into(),
        )),
    }
}

/// Explains why the change of revision `changed` cannot be reverted.
pub(super) fn too_old(changed: Revision, oldest: Revision) -> Failure {
    Failure::Usage(format!(
        "nothing was changed: the state before revision {changed} was compacted, and only changes \
         after revision {oldest} can be undone; a backup may still have it"
    ))
}

//! Whether this node's state, which the pages show, is behind the leader's.
//!
//! A follower cannot tell by itself, because its commit index never exceeds its own log.

use kv_proto::Rpc;
use serde_json::{Value, json};

use crate::failure::Result;
use crate::node::{Node, Requests};

/// Returns the revisions that this node lacks, or `null` if no lag is known.
pub(crate) fn measure(node: &impl Node) -> Result {
    let (_, status) = node.status()?;
    let leader = status.members.iter().find(|it| Some(it.id) == status.node.leader);
    let response = leader.map(|it| node.with_member(it, |peer| peer.call(Rpc::Status)));
    let Some(Ok((leader, _))) = response else { return Ok(Value::Null) };

    // Every follower of a busy cluster is a moment behind.
    if node.reaches(leader.revision) {
        return Ok(Value::Null);
    }

    let (own, _) = node.status()?;
    Ok(match leader.revision.get().saturating_sub(own.revision.get()) {
        0 => Value::Null,
        revisions => json!({ "node": own.node_id.to_string(), "revisions": revisions }),
    })
}

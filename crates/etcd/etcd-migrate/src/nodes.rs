//! Asks each node of a standby about itself.

use std::collections::BTreeSet;

use kv_client::Client;
use kv_client::kv_proto::standby::{Notes, StandbyNode};

use crate::error::Result;
use crate::writer;

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) id: u64,
    /// Where the node has responded.
    pub(crate) address: String,
    pub(crate) report: StandbyNode,
}

/// Adds `news` to every node's notes, and returns their reports. Skips the nodes that do not
/// respond.
pub(crate) fn ask(standby: &mut Client, news: Notes) -> Result<Vec<Node>> {
    // The client learns every advertised address, and may have others behind a port mapping.
    let rows = standby.cluster_status()?.nodes;
    let down = rows.into_iter().filter(|row| row.status.is_err());
    let silent: BTreeSet<_> = down.filter_map(|row| row.member.client_address).collect();

    let mut nodes = Vec::new();
    for address in standby.endpoints().all().iter().filter(|address| !silent.contains(*address)) {
        match standby.standby_node(address, news) {
            Ok(answer) => {
                let id = answer.header.node_id;
                nodes.push(Node { id, address: address.clone(), report: answer.reply });
            }
            Err(error) if writer::is_denial(&error) => return Err(error.into()),
            Err(_) => {}
        }
    }

    nodes.sort_by_key(|node| node.id);
    nodes.dedup_by_key(|node| node.id);
    Ok(nodes)
}

/// Returns what any of the nodes knows about the source's changes.
pub(crate) fn merged_notes(nodes: &[Node]) -> Notes {
    let mut merged = Notes::default();
    for node in nodes {
        merged.merge(node.report.notes);
    }

    // An exposure concerns only one node.
    merged.exposure = None;
    merged
}

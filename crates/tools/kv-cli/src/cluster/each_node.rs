//! Requests to single nodes, for commands whose result is wrong if they overlook one.
//!
//! `Client::cluster_status` gives up on a node after a moment, so that `status` is quick while one
//! is down. Here, a slow node has the whole `--timeout`.

use std::{panic, thread};

use kv_client::Client;
use kv_client::kv_proto::Member;

use crate::failure::Failure;

/// Returns the members according to a node that responds. Needs no quorum.
pub(crate) fn members(client: &mut Client) -> Result<Vec<Member>, Failure> {
    // This request fails over until it has found such a node.
    client.membership()?;
    Ok(client.status(client.endpoints().current())?.reply.members)
}

/// Calls `ask` for all nodes concurrently, so that silent ones cost one timeout together.
pub(crate) fn in_parallel<N: Sync, T: Send>(nodes: &[N], ask: impl Fn(&N) -> T + Sync) -> Vec<T> {
    thread::scope(|scope| {
        let threads: Vec<_> = nodes.iter().map(|node| scope.spawn(|| ask(node))).collect();
        let results = threads.into_iter().map(thread::ScopedJoinHandle::join);
        results.map(|result| result.unwrap_or_else(|why| panic::resume_unwind(why))).collect()
    })
}

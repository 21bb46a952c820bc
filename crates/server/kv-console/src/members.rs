//! Sends requests to the members of the cluster.
//!
//! A member responds with the rights of this node, so a call must check its caller's rights itself.

use std::thread;

use kv_proto::admin::ReportTopic;
use kv_proto::{AdminCall, AdminReply, Member, Rpc, RpcReply};

use crate::node::{Node, Peer};

/// A member's response, or the reason for its absence as the page shows it.
pub(crate) type MemberResult<T> = Result<T, String>;

/// Asks all members concurrently, so that the timeouts of those that are down do not add up.
pub(crate) fn ask_all<T: Send>(
    node: &impl Node,
    members: &[Member],
    ask: impl Fn(&Member, &mut dyn Peer) -> MemberResult<T> + Sync,
) -> Vec<MemberResult<T>> {
    thread::scope(|scope| {
        let start = |member| {
            let ask = &ask;
            let work = move || node.with_member(member, |peer| ask(member, peer));
            thread::Builder::new().name("console".into()).spawn_scoped(scope, work)
        };
        let threads: Vec<_> = members.iter().map(start).collect();

        let results = threads.into_iter().map(|thread| match thread {
            Ok(thread) => thread.join().unwrap_or_else(|_| Err("the request has failed".into())),
            Err(why) => Err(why.to_string()),
        });
        results.collect()
    })
}

/// Returns a member's report, or `None` for a response of another kind.
pub(crate) fn report(peer: &mut dyn Peer, topic: ReportTopic) -> MemberResult<Option<String>> {
    Ok(match admin(peer, AdminCall::Report(topic))? {
        Some(AdminReply::Report { text, .. }) => Some(text),
        _ => None,
    })
}

/// Sends an administrative request. Returns `None` for a response of another kind.
pub(crate) fn admin(peer: &mut dyn Peer, call: AdminCall) -> MemberResult<Option<AdminReply>> {
    Ok(match peer.call(Rpc::Admin(call))? {
        (_, RpcReply::Admin(reply)) => Some(*reply),
        _ => None,
    })
}

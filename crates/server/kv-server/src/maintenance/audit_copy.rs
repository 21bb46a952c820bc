//! The thread that copies the audit logs of other members, as an [`AuditCopier`] decides.

use std::io;
use std::time::Duration;

use crossbeam_channel::{Receiver, TryRecvError, select};
use kv_node::audit::{AuditCopier, AuditLog, CopyHost, MemberView, Patch};
use kv_node::replica::{Event, Notice};
use kv_proto::audit::{AuditPage, AuditQuery};
use kv_proto::auth::{AuthCall, AuthReply};
use kv_proto::{AdminCall, AdminReply, Consistency, Rpc, RpcReply};

use super::Maintenance;
use super::connections::Connections;
use crate::cluster::node_calls::inspect_now;

/// How long the audit thread may take for a patch, which can make it rewrite several files.
const MERGE_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts a thread that exits when `stop` is disconnected.
pub(super) fn start(node: &Maintenance, stop: Receiver<()>) -> io::Result<()> {
    let log = node.shared.audit.clone();
    let events = node.events.clone();
    let member_changes = log.member_changes();
    let mut copier = AuditCopier::new(log.clone(), node.node_id, node.role);
    let connections = Connections::new(node.calls.clone(), node.timeout());
    let mut host = Host { log, connections, stop: stop.clone() };

    let run = move || {
        let mut reported = None;
        loop {
            let view = || inspect_now(&events, Consistency::Stale, MemberView::of).flatten();
            let pause = copier.round(view, &mut host);
            host.connections.retain(|id| copier.is_peer(id));

            let ready = copier.ready_learners();
            if ready != reported {
                // Sending fails only if the loop has stopped.
                let _ = events.send(Event::Notice(Notice::ReadyLearners(ready.clone())));
                reported = ready;
            }

            select! {
                recv(stop) -> _ => return,
                recv(member_changes) -> _ => {}
                default(pause) => {}
            }
        }
    };
    std::thread::Builder::new().name("audit-copy".into()).spawn(run).map(drop)
}

struct Host {
    log: AuditLog,
    connections: Connections,
    stop: Receiver<()>,
}

impl CopyHost for Host {
    fn page(&mut self, member: u64, query: &AuditQuery) -> Result<AuditPage, String> {
        if self.stop.try_recv() == Err(TryRecvError::Disconnected) {
            return Err("this node is shutting down".into());
        }

        let call = Rpc::Auth(Box::new(AuthCall::Audit(query.clone())));
        let response = self.connections.call(member, call).map_err(|why| why.to_string())?;
        if let RpcReply::Admin(reply) = response.reply
            && let AdminReply::Auth(AuthReply::Audit(page)) = *reply
        {
            return Ok(page);
        }
        Err("the reply is not a page of the audit log".into())
    }

    fn merge(&mut self, patch: Patch) -> Result<(), String> {
        let result = self.log.submit(patch).recv_timeout(MERGE_TIMEOUT);
        result.map_err(|_| "the audit thread is busy")?.map_err(|why| why.to_string())
    }

    fn is_reachable(&mut self, member: u64) -> bool {
        self.connections.call(member, Rpc::Admin(AdminCall::Timeline)).is_ok()
    }
}

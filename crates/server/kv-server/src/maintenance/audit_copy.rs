//! The thread that copies the audit logs of other members, as an [`AuditCopier`] decides.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, TryRecvError, bounded, select};
use kv_client::{Answer, ConnectionError};
use kv_node::audit::{AuditCopier, AuditLog, CopyHost, MemberView, Patch};
use kv_node::replica::{Event, Notice};
use kv_proto::audit::{AuditPage, AuditQuery};
use kv_proto::auth::{AuthCall, AuthReply};
use kv_proto::{AdminCall, AdminReply, Consistency, Rpc, RpcReply};

use super::Maintenance;
use super::connections::Connections;
use crate::cluster::node_calls::{NodeCalls, inspect_now};

/// How long the audit thread may take for a patch, which can make it rewrite several files.
const MERGE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the calls to a member wait in total, from one of its responses to the next.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts a thread that exits when `stop` is disconnected.
pub(super) fn start(node: &Maintenance, stop: Receiver<()>) -> io::Result<()> {
    let log = node.shared.audit.clone();
    let events = node.events.clone();
    let member_changes = log.member_changes();
    let mut copier = AuditCopier::new(log.clone(), node.node_id, node.role);
    let mut host = Host {
        log,
        calls: node.calls.clone(),
        timeout: node.timeout(),
        links: BTreeMap::new(),
        stop: stop.clone(),
    };

    let run = move || {
        let mut reported = None;
        loop {
            let view = || inspect_now(&events, Consistency::Stale, MemberView::of).flatten();
            let pause = copier.round(view, &mut host);
            host.links.retain(|id, _| copier.is_peer(*id));

            for id in copier.take_receiving_learners() {
                let _ = events.send(Event::Notice(Notice::ReceivingLearner(id)));
            }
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
    calls: NodeCalls,
    timeout: Duration,
    links: BTreeMap<u64, Link>,
    stop: Receiver<()>,
}

type CallResult = Result<Answer<RpcReply>, ConnectionError>;

/// The calls to one member. Each runs on a thread of its own, because a connection to a hung
/// machine blocks for much longer than a vote should wait.
#[derive(Default)]
struct Link {
    idle: Option<Connections>,
    /// The call in flight, which returns the connection with its result.
    pending: Option<Receiver<(Connections, CallResult)>>,
    /// How long calls have waited since the member's last response.
    silence: Duration,
}

impl Link {
    /// Waits for the call in flight, which continues after the timeout.
    fn finish(&mut self, timeout: Duration) -> CallResult {
        let began_at = Instant::now();
        let finished = self.pending.as_ref().and_then(|it| it.recv_timeout(timeout).ok());
        self.silence += began_at.elapsed();

        let (connections, result) = finished.ok_or(ConnectionError::TimedOut)?;
        self.pending = None;
        self.idle = Some(connections);
        if matches!(result, Ok(_) | Err(ConnectionError::Refused(_))) {
            self.silence = Duration::ZERO;
        }
        result
    }
}

impl Host {
    /// Sends a call to a member. Only a call that is slow by nature gets the whole timeout.
    fn call(&mut self, member: u64, call: Rpc<'static>, is_slow: bool) -> CallResult {
        if member == self.calls.node_id {
            return self.calls.call(&call, self.timeout);
        }

        // A late result is discarded, but it shows that the member responds again.
        let link = self.links.entry(member).or_default();
        let _ = link.finish(Duration::ZERO);
        if link.pending.is_some() {
            return Err(ConnectionError::TimedOut);
        }

        let new = || Connections::new(self.calls.clone(), self.timeout);
        let mut connections = link.idle.take().unwrap_or_else(new);
        let (sender, pending) = bounded(1);
        let run = move || {
            let result = connections.call(member, call);
            let _ = sender.send((connections, result));
        };
        let spawned = std::thread::Builder::new().name("audit-call".into()).spawn(run);
        spawned.map_err(|why| ConnectionError::Unreachable(why.to_string()))?;
        link.pending = Some(pending);

        link.finish(if is_slow {
            self.timeout
        } else {
            SILENCE_TIMEOUT.saturating_sub(link.silence)
        })
    }
}

impl CopyHost for Host {
    fn page(&mut self, member: u64, query: &AuditQuery) -> Result<AuditPage, String> {
        if self.stop.try_recv() == Err(TryRecvError::Disconnected) {
            return Err("this node is shutting down".into());
        }

        let call = Rpc::Auth(Box::new(AuthCall::Audit(query.clone())));
        // A first page is small, and a later one is requested only from a member that responds.
        let response =
            self.call(member, call, query.after.is_some()).map_err(|why| why.to_string())?;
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
        self.call(member, Rpc::Admin(AdminCall::Timeline), false).is_ok()
    }

    fn is_silent(&self, member: u64) -> bool {
        self.links.get(&member).is_some_and(|link| link.silence >= SILENCE_TIMEOUT)
    }
}

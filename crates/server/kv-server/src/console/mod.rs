//! [`Console`]: executes the calls of the web console on this node.
//!
//! A call waits for the node and for other members, so it gets a thread of its own. Without an open
//! page, there is none.

mod members;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use crossbeam_channel::bounded;
use handoff::Sender;
use kv_console::{DemoControl, Peer};
use kv_gateway::Responder;
use kv_node::admission::inspect;
use kv_node::audit::{AuditLog, Client};
use kv_node::replica::Event;
use kv_proto::{Caller, Consistency, Member, Principal, Rpc, RpcError, RpcResult};
use kv_store::{Need, SharedAuth, Store};
use log::debug;

pub(crate) use self::members::Members;

/// The maximum number of concurrent calls. A browser sends up to six.
const MAX_CALLS: usize = 32;

const FORBIDDEN: u16 = 403;

#[derive(Debug)]
pub(crate) struct Console {
    pub(crate) members: Members,
    pub(crate) events: Sender<Event>,
    /// How long the node may take to respond.
    pub(crate) timeout: Duration,
    pub(crate) auth: SharedAuth,
    pub(crate) audit: AuditLog,
    pub(crate) is_paced: bool,
    pub(crate) demo: Option<DemoControl>,
    pub(crate) calls_in_flight: AtomicUsize,
}

/// One call. It counts as in flight until it is dropped.
struct Call {
    console: Arc<Console>,
    caller: Caller,
    /// A request was denied, and the node has recorded that.
    is_denial_audited: AtomicBool,
}

impl Console {
    /// Starts a call. Drops `responder` if there are too many.
    pub(crate) fn call(
        self: &Arc<Self>,
        caller: Caller,
        name: String,
        request: Vec<u8>,
        responder: Responder<(u16, String)>,
    ) {
        let others = self.calls_in_flight.fetch_add(1, Ordering::Relaxed);
        let call = Call { console: Arc::clone(self), caller, is_denial_audited: false.into() };
        let execute = move || responder.send(call.execute(&name, &request));
        if others < MAX_CALLS
            && let Err(why) = thread::Builder::new().name("console".into()).spawn(execute)
        {
            debug!("cannot start a thread for the console: {why}");
        }
    }
}

impl Call {
    fn execute(&self, name: &str, request: &[u8]) -> (u16, String) {
        let (status, body) = kv_console::call(self, name, request);

        // The console denies some calls by itself, without a request that the node would audit.
        if status == FORBIDDEN && !self.is_denial_audited.load(Ordering::Relaxed) {
            let auth = self.console.auth.get();
            let source = self.caller.source();
            let client = Client { name: auth.name_of(self.caller.principal()), source };
            self.console.audit.denied(client, ("console", None), &RpcError::NotPermitted);
        }
        (status, body)
    }

    /// Returns the sender of a request. A page polls the keys that it shows, which must not make
    /// them the busiest keys. `top` counts only requests with a source port, so a read has the
    /// user's rights and host, but no port. A read that will be denied keeps it for the audit log.
    fn sender(&self, call: &Rpc<'_>) -> Caller {
        let Rpc::Range(range) = call else { return self.caller };

        let principal = self.caller.principal();
        let need = Need::Read(&range.key, &range.range_end);
        match (self.console.auth.get().authorize(principal, need), self.caller) {
            (Ok(()), Caller::Client(address, _)) => {
                Caller::Client((address.ip(), 0).into(), principal)
            }
            _ => self.caller,
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.console.calls_in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

impl kv_console::Node for Call {
    fn principal(&self) -> Principal {
        self.caller.principal()
    }

    fn send(&self, call: &Rpc<'_>) -> RpcResult {
        let (sender, result) = bounded(1);
        let Console { members, timeout, .. } = &*self.console;
        let respond = move |done| _ = sender.send(done);
        members.calls.relay.send(self.sender(call), call.to_body()?, *timeout, respond);

        // Without a result, the gateway has stopped, and the outcome of a write is unknown.
        let result = result.recv().unwrap_or(Err(RpcError::LeadershipLost));
        if result.as_ref().is_err_and(RpcError::is_denial) {
            self.is_denial_audited.store(true, Ordering::Relaxed);
        }
        result
    }

    fn inspect<T: Send + 'static>(
        &self,
        look: impl Fn(&Store) -> T + Send + Sync + 'static,
    ) -> Result<T, RpcError> {
        let (sender, result) = bounded(1);
        let Console { events, timeout, members, .. } = &*self.console;
        let own = members.calls.node_id;

        inspect(self.caller, events, Consistency::Stale, *timeout, move |node| {
            // The rules of stale reads apply. An incomplete state may even lack the users.
            let outcome = if node.replica.is_corrupt {
                Err(RpcError::Diverged { node: own, index: node.store.applied_index() })
            } else if node.is_complete {
                Ok(look(node.store))
            } else {
                Err(RpcError::NoLeader)
            };
            let _ = sender.try_send(outcome);
        });
        result.recv().unwrap_or(Err(RpcError::Busy))
    }

    fn with_member<T>(
        &self,
        member: &Member,
        ask: impl Fn(&mut dyn Peer) -> Result<T, String>,
    ) -> Result<T, String> {
        self.console.members.ask(member, self.caller, ask)
    }

    fn is_paced(&self) -> bool {
        self.console.is_paced
    }

    fn demo(&self) -> Option<&DemoControl> {
        self.console.demo.as_ref()
    }
}

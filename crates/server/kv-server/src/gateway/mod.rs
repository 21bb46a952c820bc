//! [`GatewayEntrance`]: the way from `kv-gateway` (etcd's API, probes and metrics) into the node.
//!
//! The gateway has no other access to the node, and every operation here passes [`admit`].

mod snapshot;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use handoff::{SendError, Sender};
use kv_gateway::{
    Audited, Credential, Defragmentation, LeaseKeys, MemberConnection, Node, OpenSnapshot, Pin,
    Responder, WatchCall,
};
use kv_node::admission::{Action, inspect};
use kv_node::admission::{Admitted, Operation, admit, admit_request};
use kv_node::audit::Client;
use kv_node::known_timeline::BootstrapKind;
use kv_node::member_ids::MemberIds;
use kv_node::memory::ResponseMemory;
use kv_node::replica::{Event, Request, RequestId};
use kv_node::reply::Reply;
use kv_node::request_memory::RequestMemory;
use kv_node::shared::SharedState;
use kv_node::watches::{ClientId, Outlet};
use kv_port::submit;
use kv_proto::{
    Bytes, Caller, Consistency, LeaseId, Limits, Principal, Rpc, RpcError, RpcRequest, Setting,
};
use kv_report::{Awaited, Report};
use kv_store::{Need, Pins};
use log::debug;

use crate::cluster::node_calls::NodeCalls;
use crate::config::Timing;
use crate::console::Console;
use crate::readiness::Readiness;
use crate::report::{self, Reporter};
use crate::system::unix_millis;

/// The maximum size of a request besides its write: ID, timeout and write ID.
const WRITE_OVERHEAD_BYTES: usize = 64;

/// The default election timeout of etcd.
const ETCD_ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// The node, as the gateway sees it.
#[derive(Debug)]
pub(crate) struct GatewayEntrance {
    /// How long the node may take to respond.
    pub(crate) timeout: Duration,
    pub(crate) events: Sender<Event>,
    pub(crate) calls: NodeCalls,
    pub(crate) shared: SharedState,
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) readiness: Arc<Readiness>,
    pub(crate) console: Arc<Console>,
    pub(crate) pins: Pins,
}

/// Returns how long a node with this timing may take to respond. A read may wait for an election.
/// This is etcd's formula. Faster elections do not shorten it, because they make no disk faster.
pub(crate) fn request_timeout(timing: &Timing) -> Duration {
    Duration::from_secs(5) + 2 * timing.election_timeout_max.max(ETCD_ELECTION_TIMEOUT)
}

impl Node for GatewayEntrance {
    type Request = Request;

    fn admit(&self, caller: Caller, request: RpcRequest<'_>) -> Result<Request, RpcError> {
        // A write may be forwarded, so it must fit into a request of the native protocol.
        let size_bytes = match request.call {
            Rpc::WriteOnce(_, bytes) | Rpc::Write(bytes) => bytes.len() + WRITE_OVERHEAD_BYTES,
            _ => 0,
        };

        let limits = self.shared.settings.request_limits();
        let auth = self.shared.auth.get();
        let connection = RequestId::GATEWAY;
        match admit_request(caller, connection, request, size_bytes, &limits, &auth, &unix_millis)?
        {
            Admitted::Request(request) => Ok(request),
            _ => Err(RpcError::invalid("this request needs a dedicated connection")),
        }
    }

    fn admit_action(&self, caller: Caller, action: Action) -> Result<(), RpcError> {
        if action != Action::Observe && !self.shared.has_complete_state.load(Ordering::Acquire) {
            return Err(RpcError::NoLeader);
        }

        let auth = self.shared.auth.get();
        admit(caller, Operation::Gateway(action), &Limits::default(), &auth, &unix_millis).map(drop)
    }

    fn audit(&self, caller: Caller, operation: Audited<'_>, denial: Option<&RpcError>) {
        let auth = self.shared.auth.get();
        let client = Client { name: auth.name_of(caller.principal()), source: caller.source() };
        match denial {
            Some(error) => self.shared.audit.denied(client, operation, error),
            None => self.shared.audit.administered(client, operation.0),
        }
    }

    fn identify(&self, credential: Credential<'_>) -> Option<Principal> {
        match credential {
            Credential::Token(token) => self.shared.identify(token),
            Credential::Certificate(user) => {
                let auth = self.shared.auth.get();
                auth.certified(user).or((!auth.is_enabled()).then_some(Principal::Anonymous))
            }
        }
    }

    fn submit(&self, mut requests: Vec<Request>) {
        self.reporter.clients.arrived(&mut requests, Instant::now());

        let sent = submit(&self.events, requests);
        if let Err(SendError(Event::Requests(rejected))) = sent {
            let responses = rejected
                .iter()
                .map(|it| Reply::failed(it.waiter, RpcError::ShuttingDown).into_response());
            self.reporter.http.respond(responses, ());
        }
    }

    fn watch(&self, caller: Caller, stream: u64, call: WatchCall) -> Result<(), RpcError> {
        let hub = &self.reporter.watches;
        let client = ClientId::Stream(stream);

        // The hub keeps the outlet of a client's first call.
        let (id, call, outlet): (_, _, Outlet) = match call {
            WatchCall::Create { id, watch, responses } => {
                let outlet = move |response| responses.send(response);
                (id, Rpc::Watch(watch), Box::new(outlet))
            }
            WatchCall::Progress(id) => (id, Rpc::WatchProgress, Box::new(drop)),
            WatchCall::Cancel(id) => (id, Rpc::EndWatch, Box::new(drop)),
            // Not a request: the client has disconnected.
            WatchCall::Close => {
                hub.close(client);
                return Ok(());
            }
        };

        let operation = Operation::Rpc(RequestId::GATEWAY, RpcRequest::new(id, 0, call));
        let auth = self.shared.auth.get();
        let call = match admit(caller, operation, &Limits::default(), &auth, &unix_millis)? {
            Admitted::Watch(call) => call,
            // The watch is denied. The gateway lets the node catch up, and tries again.
            Admitted::Request(denied) => {
                auth.authorize(denied.waiter.principal, Need::Root)?;
                return Err(RpcError::NotPermitted);
            }
            Admitted::Forward(_) | Admitted::InPlace => return Err(RpcError::NotPermitted),
        };

        hub.call(client, id, call, outlet);
        Ok(())
    }

    fn report(&self, caller: Caller, responder: Responder<Report>) {
        // The apply thread must not wait for the file system, so that part is collected here.
        let partial = self.reporter.collect(&self.calls.round_trips);
        let credentials = self.readiness.awaits_credentials().then_some(Awaited::Credentials);

        let readiness = Arc::clone(&self.readiness);
        inspect(caller, &self.events, Consistency::Stale, self.timeout, move |node| {
            let vote = readiness.awaits_vote(&node).then_some(Awaited::Vote);
            let awaited = credentials.or(vote);
            responder.send(Report { awaited, ..report::complete(&partial, node) });
        });
    }

    fn confirm_read(&self, caller: Caller, responder: Responder<()>) {
        inspect(caller, &self.events, Consistency::Linearizable, self.timeout, move |_| {
            responder.send(());
        });
    }

    fn connect(&self, id: u64, responder: Responder<MemberConnection>) {
        let calls = self.calls.clone();
        let connect = move || -> Result<MemberConnection, kv_client::ConnectionError> {
            let connection = calls.connect(id, calls.timeout)?;
            Ok(MemberConnection {
                stream: connection.stream(),
                welcome: connection.welcome().clone(),
            })
        };

        // Connecting blocks, and each thread of the gateway opens one connection at a time.
        let thread = std::thread::Builder::new().name("connect".into());
        let spawned = thread.spawn(move || match connect() {
            Ok(connection) => responder.send(connection),
            Err(why) => debug!("cannot forward requests to node {id}: {why}"),
        });
        if let Err(why) = spawned {
            debug!("cannot start a thread to connect to node {id}: {why}");
        }
    }

    fn snapshot(
        &self,
        caller: Caller,
        consistency: Consistency,
        responder: Responder<OpenSnapshot>,
    ) {
        let timeout = self.timeout;
        inspect(caller, &self.events, consistency, timeout, move |node| {
            let may_serve = consistency != Consistency::Stale || node.may_serve_stale();
            if let Some(snapshots) = node.store.snapshots().filter(|_| may_serve) {
                responder.send(snapshot::opener(snapshots, timeout));
            }
        });
    }

    fn own_leases(&self, caller: Caller, responder: Responder<Result<Vec<LeaseId>, RpcError>>) {
        inspect(caller, &self.events, Consistency::Stale, self.timeout, move |node| {
            let list = || {
                let mut all: Vec<_> =
                    node.store.browse(caller.principal())?.leases(None)?.collect();
                all.sort_by_key(|lease| lease.remaining_millis);
                Ok(all.iter().map(|lease| lease.id).collect())
            };
            responder.send(if node.may_serve_stale() { list() } else { Err(RpcError::NoLeader) });
        });
    }

    fn defragment(&self, caller: Caller, responder: Responder<Option<Defragmentation>>) {
        inspect(caller, &self.events, Consistency::Stale, self.timeout, move |node| {
            responder.send(node.store.defragment().map(|work| -> Defragmentation {
                Box::new(move || work.is_done().map_err(|why| format!("cannot defragment: {why}")))
            }));
        });
    }

    fn console_file(&self, path: &str) -> Option<(&'static str, &'static str)> {
        kv_console::file(path)
    }

    fn console_call(
        &self,
        caller: Caller,
        name: String,
        body: Vec<u8>,
        responder: Responder<(u16, String)>,
    ) {
        self.console.call(caller, name, body, responder);
    }

    fn lease_keys(&self, lease: LeaseId, after: Option<Bytes>, responder: Responder<LeaseKeys>) {
        // Only the first page needs a quorum. The later pages see at least the same state.
        let consistency =
            if after.is_none() { Consistency::Linearizable } else { Consistency::Stale };
        inspect(Caller::Local, &self.events, consistency, self.timeout, move |node| {
            responder.send(node.store.lease_keys(lease, after.as_deref().unwrap_or_default()));
        });
    }

    fn pin(&self) -> Pin {
        Arc::new(self.pins.pin())
    }

    fn request_memory(&self) -> RequestMemory {
        self.shared.request_memory.clone()
    }

    fn response_memory(&self) -> ResponseMemory {
        self.shared.memory.clone()
    }

    fn bootstrap(&self) -> Option<BootstrapKind> {
        self.calls.timeline.bootstrap()
    }

    fn member_ids(&self) -> MemberIds {
        self.calls.timeline.member_ids()
    }

    fn limit(&self, setting: Setting) -> u64 {
        self.shared.settings.get(setting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::TimingMode;

    #[test]
    fn a_request_has_at_least_the_seven_seconds_of_etcd() {
        assert_eq!(request_timeout(&TimingMode::Fast.timing()), Duration::from_secs(7));
        assert_eq!(request_timeout(&TimingMode::Debug.timing()), Duration::from_secs(11));
    }
}

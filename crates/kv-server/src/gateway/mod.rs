//! [`Observer`]: collects the numbers of the node for `kv-gateway`.

use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use handoff::{SendError, Sender};
use kv_gateway::{
    Answer, Arrivals, ClientReport, Connections, Durations, Founding, Gateway, LogReport,
    MemberConnection, Node, PeerReport, Report, RequestReport, StoreReport, WatchAnswer, WatchCall,
};
use kv_proto::{AnyCall, AnyRequest, Error, Limits, Part, Setting};
use log::debug;
use raft_core::NodeId;
use raft_net_tcp::PeerStats;
use raft_node::{Histogram, Meters};

use crate::clients::{Bounds, ClientCounters, HELLO_TIMEOUT, Reply, check};
use crate::cluster::node_calls::NodeCalls;
use crate::config::Timing;
use crate::replica::{Call, Event, Query, Request, RequestId};
use crate::watches::{self, ClientId, Watches};

/// The most bytes around a write in its request: number, timeout and identity.
const WRITE_OVERHEAD_BYTES: u64 = 64;

/// How long another member may take for the handshake of the native protocol.
const MEMBER_HELLO_TIMEOUT: Duration = Duration::from_secs(2);

/// The node, as the gateway sees it. What its threads count is read here; the rest comes from the
/// event loop and the apply thread, through which the report passes like a request.
#[derive(Debug)]
pub(crate) struct Observer {
    pub(crate) cluster_id: u64,
    pub(crate) node_id: u64,
    pub(crate) data_dir: PathBuf,
    pub(crate) state_file: PathBuf,
    /// How long the node may take to answer.
    pub(crate) timeout: Duration,
    pub(crate) events: Sender<Event>,
    pub(crate) meters: Meters,
    pub(crate) clients: Arc<ClientCounters>,
    pub(crate) bounds: Bounds,
    pub(crate) limits: Limits,
    pub(crate) http: Connections,
    pub(crate) watches: Watches,
    pub(crate) calls: NodeCalls,
}

/// Returns how long a node with this timing may take to answer a question. A read may wait for an
/// election. etcd allows its requests the same time.
pub(crate) fn answer_timeout(timing: &Timing) -> Duration {
    Duration::from_secs(5) + 2 * timing.election_timeout_max
}

impl Observer {
    /// Starts to serve `arrivals`. Browsers may reach the node as `name`, and pages of
    /// `allowed_origins` may use it.
    ///
    /// # Errors
    ///
    /// If the operating system refuses a resource.
    pub(crate) fn serve(
        self,
        arrivals: Arrivals,
        name: &str,
        allowed_origins: Vec<String>,
    ) -> io::Result<Gateway> {
        let settings = kv_gateway::Settings {
            names: vec![name.to_owned()],
            allowed_origins,
            cluster_id: self.cluster_id,
            node_id: self.node_id,
            scratch_dir: self.data_dir.clone(),
            answer_timeout: self.timeout,
            head_timeout: HELLO_TIMEOUT,
        };
        Gateway::start(arrivals, self, settings)
    }

    fn ask(&self, query: Query) {
        self.request(query.into_call());
    }

    fn request(&self, call: Call) {
        // The answer has a way of its own. So this belongs to no connection: the errors for it are
        // dropped, and with them the answer.
        let waiter = RequestId::default();
        let request = Request { waiter, timeout: self.timeout, call };
        // If the loop is gone, the answer is dropped.
        let _ = self.events.send(Event::Requests(vec![request]));
    }

    fn peers(&self) -> (Vec<PeerReport>, u64) {
        let stats = self.meters.network.stats();
        let peer = |(id, peer): (&NodeId, &PeerStats)| PeerReport {
            id: id.get(),
            is_connected: peer.connected,
            is_learner: false,
            lag_entries: None,
            sent_bytes: peer.sent_bytes,
            received_bytes: peer.received_bytes,
            failed_messages: peer.dropped_queue_full + peer.dropped_unreachable,
        };
        (stats.peers.iter().map(peer).collect(), stats.connections_refused)
    }

    fn clients(&self) -> ClientReport {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let request =
            |(operation, histogram)| RequestReport { operation, durations: durations(histogram) };
        ClientReport {
            connections: count(&self.clients.connections),
            http_connections: self.http.open() as u64,
            max_connections: self.bounds.max_connections as u64,
            refused_connections: count(&self.clients.refused_connections),
            received_bytes: count(&self.clients.received_bytes),
            sent_bytes: count(&self.clients.sent_bytes),
            requests: self.clients.requests().map(request).collect(),
            failures: self.clients.failures().collect(),
        }
    }

    /// Returns the size of the log's files.
    fn log_size_bytes(&self) -> u64 {
        let files = fs::read_dir(&self.data_dir).into_iter().flatten().flatten();
        let logs = files.filter(|file| file.path().extension().is_some_and(|end| end == "log"));
        logs.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
    }

    fn free_bytes(&self) -> Option<u64> {
        let disk = rustix::fs::statvfs(&self.data_dir).ok()?;
        Some(disk.f_bavail.saturating_mul(disk.f_frsize))
    }
}

impl Node for Observer {
    type Request = Request;

    fn check(&self, request: AnyRequest<'_>) -> Result<Request, Error> {
        // A write may have to be sent on, and the leader closes a connection with too long a frame.
        if let AnyCall::Write(_, bytes) | AnyCall::Call(kv_proto::Call::Write(bytes)) = request.call
        {
            let size_bytes = bytes.len() as u64 + WRITE_OVERHEAD_BYTES;
            let limit_bytes = u64::from(self.limits.max_request_bytes);
            if size_bytes > limit_bytes {
                return Err(Error::TooLarge { part: Part::Request, size_bytes, limit_bytes });
            }
        }
        check(RequestId::GATEWAY, request, &self.limits)
    }

    fn connect(&self, id: u64, client_address: Option<String>, answer: Answer<MemberConnection>) {
        let calls = self.calls.clone();
        let connect = move || -> Result<MemberConnection, kv_client::ConnectionError> {
            let connection = calls.connect(id, client_address.as_deref(), MEMBER_HELLO_TIMEOUT)?;
            let stream = connection.as_fd().try_clone_to_owned()?.into();
            Ok(MemberConnection { stream, welcome: connection.welcome().clone() })
        };
        // Connecting blocks, and the gateway opens one connection at a time.
        let thread = std::thread::Builder::new().name("connect".into());
        let spawned = thread.spawn(move || match connect() {
            Ok(connection) => answer.send(connection),
            Err(why) => debug!("requests cannot be forwarded to node {id}: {why}"),
        });
        if let Err(why) = spawned {
            debug!("no thread to connect to node {id}: {why}");
        }
    }

    fn founding(&self) -> Option<Founding> {
        self.calls.timeline.founding()
    }

    fn limit(&self, setting: Setting) -> u64 {
        self.bounds.settings.get(setting)
    }

    fn submit(&self, mut requests: Vec<Request>) {
        self.clients.arrived(&mut requests, Instant::now());
        if let Err(SendError(Event::Requests(refused))) =
            self.events.send(Event::Requests(requests))
        {
            let refused = refused.iter().map(|it| Reply::shutting_down(it).into_response());
            self.http.answer(refused.collect(), ());
        }
    }

    fn report(&self, answer: Answer<Report>) {
        let (peers, peer_connections_refused) = self.peers();
        let report = Report {
            node_id: self.node_id,
            version: env!("CARGO_PKG_VERSION"),
            peers,
            peer_connections_refused,
            log: LogReport {
                size_bytes: self.log_size_bytes(),
                syncs: durations(&self.meters.log_syncs),
                ..LogReport::default()
            },
            store: StoreReport {
                size_bytes: fs::metadata(&self.state_file).map_or(0, |file| file.len()),
                free_bytes: self.free_bytes(),
                ..StoreReport::default()
            },
            clients: self.clients(),
            watches: self.watches.report(),
            ..Report::default()
        };
        self.ask(Query::Report(Box::new(report), answer));
    }

    fn confirm_read(&self, answer: Answer<()>) {
        self.ask(Query::ConfirmRead(answer));
    }

    fn transfer_leadership(&self, to: u64, answer: Answer<()>) {
        self.request(Call::TransferLeadership(Some(NodeId::new(to)), Query::ConfirmRead(answer)));
    }

    fn watch(&self, stream: u64, call: WatchCall) {
        let client = ClientId::Stream(stream);
        let call_node = |id, call, outlet| self.watches.call(client, id, call, outlet);
        match call {
            WatchCall::Create { id, watch, answers } => {
                let outlet = move |answer: watches::Answer| {
                    let watches::Answer { id, header, reply, unfetched } = answer;
                    answers.send(WatchAnswer::new(id, header, reply, Some(Box::new(unfetched))));
                };
                call_node(id, watches::WatchCall::Create(watch), Box::new(outlet));
            }
            WatchCall::Progress(id) => {
                call_node(id, watches::WatchCall::Progress, Box::new(drop));
            }
            WatchCall::Cancel(id) => call_node(id, watches::WatchCall::Cancel, Box::new(drop)),
            WatchCall::Close => self.watches.close(client),
        }
    }
}

fn durations(histogram: &Histogram) -> Durations {
    Durations { counts: histogram.counts(), total_seconds: histogram.total().as_secs_f64() }
}

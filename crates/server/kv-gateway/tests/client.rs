//! A gateway with a function in place of the node, and a client that writes its requests by hand.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use kv_gateway::{Connections, Gateway, HttpVersion, Node, Report, Responder, Settings, WatchCall};
use kv_node::admission::Action;
use kv_proto::{Caller, RpcError, RpcRequest};
use kv_report::RaftReport;

/// The timeout of operations that should take a moment.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The number of the gateway's threads, whatever the machine has.
pub(crate) const THREADS: usize = 3;

/// A node that answers with the results of a function.
///
/// It is not generic, because the gateway is: each type of node would compile all of it again.
struct Fake(Box<dyn Fn() -> Said + Send + Sync>);

/// What a [`Fake`] says: its numbers, and whether a majority confirms reads. `None` for no answer.
pub(crate) type Said = (Option<Report>, Option<()>);

impl Node for Fake {
    type Request = ();

    fn admit(&self, _: Caller, _: RpcRequest<'_>) -> Result<(), RpcError> {
        Err(RpcError::Busy)
    }

    fn submit(&self, _: Vec<()>) {}

    fn report(&self, _: Caller, answer: Responder<Report>) {
        if let Some(report) = (self.0)().0 {
            answer.send(report);
        }
    }

    fn confirm_read(&self, _: Caller, answer: Responder<()>) {
        if let Some(confirmed) = (self.0)().1 {
            answer.send(confirmed);
        }
    }

    fn admit_action(&self, _: Caller, _: Action) -> Result<(), RpcError> {
        Ok(())
    }

    fn watch(&self, _: Caller, _: u64, _: WatchCall) -> Result<(), RpcError> {
        Ok(())
    }
}

pub(crate) struct Served {
    gateway: Gateway,
    pub(crate) connections: Connections,
    listener: TcpListener,
}

/// Starts a gateway in front of a node that says this.
pub(crate) fn serve(say: impl Fn() -> Said + Send + Sync + 'static) -> Served {
    serve_with(TIMEOUT, say)
}

/// Does the same with a limit for the time in which a client must send the head of a request.
pub(crate) fn serve_with(
    head_timeout: Duration,
    say: impl Fn() -> Said + Send + Sync + 'static,
) -> Served {
    let names = vec!["node1.example".to_owned()];
    let settings = Settings {
        names,
        clients_use_tls: false,
        peers_use_tls: false,
        member_rules: kv_gateway::MemberRules::default(),
        allowed_origins: vec!["https://admin.example".to_owned()],
        cluster_id: 7,
        node_id: 1,
        response_timeout: TIMEOUT,
        election_timeout: Duration::from_secs(1),
        head_timeout,
        max_concurrent_streams: None,
        ping_interval: None,
        gate: kv_gateway::Gate::opened(),
    };

    let (connections, inboxes) = kv_gateway::connections(THREADS);
    let gateway = Gateway::start(inboxes, Fake(Box::new(say)), settings).unwrap();
    Served { gateway, connections, listener: TcpListener::bind("127.0.0.1:0").unwrap() }
}

/// The report of a healthy leader.
pub(crate) fn healthy() -> Report {
    let raft = RaftReport { is_leader: true, leader: Some(1), ..RaftReport::default() };
    Report { node_id: 1, version: "1.2.3", raft, ..Report::default() }
}

impl Served {
    /// Connects, sends `first` and hands the connection over, as the server does.
    pub(crate) fn connect(&self, version: HttpVersion, first: &[u8]) -> TcpStream {
        let client = TcpStream::connect(self.listener.local_addr().unwrap()).unwrap();
        client.set_read_timeout(Some(TIMEOUT)).unwrap();
        let (stream, _) = self.listener.accept().unwrap();
        self.connections.accept(stream, version, first.to_vec());
        client
    }

    /// Waits until no connection is open. A client can see the end of one before it is counted.
    pub(crate) fn wait_until_all_closed(&self) {
        let start = Instant::now();
        while self.connections.open() > 0 {
            assert!(start.elapsed() < TIMEOUT, "{} are still open", self.connections.open());
            thread::sleep(Duration::from_millis(1));
        }
    }

    /// Returns the whole answer to a request on a new connection.
    pub(crate) fn ask(&self, request: &str) -> String {
        // The server has read a part of the request already.
        let (first, rest) = request.split_at(request.len().min(5));
        let mut client = self.connect(HttpVersion::Http1, first.as_bytes());
        client.write_all(rest.as_bytes()).unwrap();

        let mut answer = String::new();
        client.read_to_string(&mut answer).unwrap();
        answer
    }

    /// Returns the status and the body for a path.
    pub(crate) fn get(&self, path: &str) -> (u16, String) {
        let answer = self.ask(&format!(
            "GET {path} HTTP/1.1\r\nHost: 10.0.0.1:9080\r\nConnection: close\r\n\r\n"
        ));
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
    }

    /// Stops the gateway, and waits until it has ended.
    pub(crate) fn stop(self) {
        self.gateway.stop();
    }
}

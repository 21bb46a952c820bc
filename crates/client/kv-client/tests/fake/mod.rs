// A scripted server. It speaks the real protocol on a real socket, and can violate it.
//
// The examples of the documentation include this file, so it cannot begin with the comment of a
// module.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread;
use std::time::Duration;

use kv_proto::{
    ClientHello, Command, Compact, CompactReply, DeleteReply, Difference, DigestsReply, DiskState,
    Header, KeyValue, LeaseCommand, LeaseId, Limits, LogCommand, MAX_HELLO_BYTES, Member,
    NodeStatus, PROTOCOL_VERSION, PutReply, Range, RangeReply, Revision, Role, Rpc, RpcError,
    RpcReply, RpcRequest, RpcResponse, ServerHello, Span, StatusReply, Watch, WatchReply, Welcome,
    Write as KvWrite, WriteId,
};
use kv_store::{Feed, FeedPosition, Options as StoreOptions, Position, Previous};
use tempfile::TempDir;
use wire::frame::FrameReader;

/// Returns an address at which nothing listens. Its port belongs to a connection of this program,
/// so that no test reaches a server of someone else.
pub fn nobody() -> String {
    static CONNECTION: OnceLock<(TcpListener, TcpStream)> = OnceLock::new();
    let (_, client) = CONNECTION.get_or_init(|| {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let client = TcpStream::connect(listener.local_addr().expect("a bound socket"));
        (listener, client.expect("it listens"))
    });
    client.local_addr().expect("a bound socket").to_string()
}

/// What the server does with a request.
pub enum Play {
    Reply(RpcReply),
    Fail(RpcError),
    /// Sends no response, and keeps the connection open.
    Hang,
    /// Closes the connection.
    Drop,
    /// Sends these bytes unchanged.
    Raw(Vec<u8>),
    /// A response of any protocol version, at this revision of the store.
    At(Revision, RpcReply),
}

type Script = dyn Fn(&Rpc<'_>) -> Play + Send + Sync;

/// Reaction to a watch: replies, each with the revision for its header. Afterwards the connection
/// is closed, unless the last reply is [`WatchReply::Progress`].
type WatchScript = dyn Fn(&Watch) -> Vec<(u64, WatchReply)> + Send + Sync;

/// A running server, stopped on drop.
pub struct Fake {
    pub address: String,
    shared: Arc<Server>,
}

struct Server {
    node_id: u64,
    script: Box<Script>,
    greeting: Greeting,
    limits: Limits,
    difference: OnceLock<Difference>,
    watches: OnceLock<Box<WatchScript>>,
    feed: OnceLock<Feed>,
    time: OnceLock<u64>,
    term: OnceLock<u64>,
    identities: Mutex<Vec<WriteId>>,
    connections: Mutex<Vec<TcpStream>>,
    ended_watches: AtomicUsize,
    withholds_report: AtomicBool,
    is_stopped: AtomicBool,
}

/// Reaction to a handshake.
pub enum Greeting {
    Welcome { cluster_id: u64 },
    Refuse(RpcError),
    Silence,
    Raw(Vec<u8>),
}

impl Fake {
    /// Starts a server that passes every request to `script`.
    pub fn start(script: impl Fn(&Rpc<'_>) -> Play + Send + Sync + 'static) -> Self {
        Self::start_with(1, Greeting::Welcome { cluster_id: 7 }, script)
    }

    pub fn start_with(
        node_id: u64,
        greeting: Greeting,
        script: impl Fn(&Rpc<'_>) -> Play + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("a bound socket").to_string();
        let shared = Arc::new(Server {
            node_id,
            script: Box::new(script),
            greeting,
            limits: Limits::default(),
            difference: OnceLock::new(),
            watches: OnceLock::new(),
            feed: OnceLock::new(),
            time: OnceLock::new(),
            term: OnceLock::new(),
            identities: Mutex::default(),
            connections: Mutex::default(),
            ended_watches: AtomicUsize::new(0),
            withholds_report: AtomicBool::new(false),
            is_stopped: AtomicBool::new(false),
        });

        let accepting = Arc::clone(&shared);
        thread::spawn(move || {
            for stream in listener.incoming() {
                if accepting.is_stopped.load(Ordering::SeqCst) {
                    return;
                }

                let Ok(stream) = stream else { return };
                let clone = stream.try_clone().expect("a second handle");
                accepting.connections.lock().expect("no panic").push(clone);
                let serving = Arc::clone(&accepting);
                thread::spawn(move || serving.serve(&stream));
            }
        });

        Self { address, shared }
    }

    /// Starts a cluster of one node that keeps its keys in memory.
    pub fn store() -> Self {
        let store = Mutex::new(Store::default());
        Self::single(move |call| store.lock().expect("no panic").call(call))
    }

    /// Starts a cluster of one node with a real store: with revisions, history, transactions and
    /// watches.
    pub fn real_store() -> Self {
        let dir = TempDir::new().expect("a directory");
        let store = kv_store::Store::open(&dir.path().join("state"), &StoreOptions::default());
        let store = store.expect("a new file");
        let feed = store.feed().expect("it is on disk");
        let store = Mutex::new(store);

        let server = Self::single(move |call| {
            // The closure owns the directory, which has to outlive the store.
            let _ = &dir;

            let mut store = store.lock().expect("no panic");
            let applied = match call {
                Rpc::Write(bytes) => {
                    let mut command = Vec::new();
                    let mut write = match KvWrite::decode(bytes) {
                        Ok(write) => write,
                        Err(error) => return Play::Fail(error),
                    };
                    let index = store.position().index + 1;

                    // The node that proposes a lease chooses its id.
                    let mut bytes = bytes.to_vec();
                    if let KvWrite::Lease(LeaseCommand::Grant { id: id @ None, .. }) = &mut write {
                        *id = Some(LeaseId::new(index));
                        bytes.clear();
                        write.encode(&mut bytes).expect("it is short");
                    }

                    write.enclose(&bytes, &mut command).expect("it is short");
                    let applied = store.apply(Position { term: 1, index }, &command);
                    applied.expect("the disk is fine").result
                }
                Rpc::Range(range) => store.range(range).map(RpcReply::Range),
                _ => return Play::Drop,
            };

            match applied {
                Ok(reply) => Play::At(store.revision(), reply),
                Err(error) => Play::Fail(error),
            }
        });

        assert!(server.shared.feed.set(feed).is_ok(), "it is set once");
        server
    }

    /// Lets the server support write IDs, with this time of the store.
    #[must_use]
    pub fn with_time(self, millis: u64) -> Self {
        self.shared.time.set(millis).expect("it is set once");
        self
    }

    /// Lets the server report this term instead of 3.
    #[must_use]
    pub fn with_term(self, term: u64) -> Self {
        self.shared.term.set(term).expect("it is set once");
        self
    }

    /// Returns the IDs of the writes that have arrived since the last call.
    pub fn identities(&self) -> Vec<WriteId> {
        std::mem::take(&mut self.shared.identities.lock().expect("no panic"))
    }

    #[must_use]
    pub fn with_watches(
        self,
        script: impl Fn(&Watch) -> Vec<(u64, WatchReply)> + Send + Sync + 'static,
    ) -> Self {
        assert!(self.shared.watches.set(Box::new(script)).is_ok(), "it is set once");
        self
    }

    /// Starts a cluster of one node that handles status requests, and passes all others to
    /// `script`.
    pub fn single(script: impl Fn(&Rpc<'_>) -> Play + Send + Sync + 'static) -> Self {
        let address = Arc::new(OnceLock::new());
        let own = Arc::clone(&address);
        let server = Self::start(move |call| match call {
            Rpc::Status => Play::Reply(status(1, Role::Leader, &[(1, own.get().cloned())])),
            _ => script(call),
        });

        address.set(server.address.clone()).expect("it is set once");
        server
    }

    /// Lets the server report a difference to other nodes.
    #[must_use]
    pub fn with_difference(self, difference: Difference) -> Self {
        self.shared.difference.set(difference).expect("it is set once");
        self
    }

    /// Lets the server leave a request for its own report without a response.
    #[must_use]
    pub fn withholding_its_report(self) -> Self {
        self.shared.withholds_report.store(true, Ordering::SeqCst);
        self
    }

    /// Closes every connection, as a restart would, and continues to accept new ones.
    pub fn hang_up(&self) {
        for stream in self.shared.connections.lock().expect("no panic").drain(..) {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }

    /// Returns the number of watches that clients have cancelled.
    pub fn ended_watches(&self) -> usize {
        self.shared.ended_watches.load(Ordering::SeqCst)
    }

    /// Returns the number of accepted connections that are still open.
    pub fn accepted(&self) -> usize {
        self.shared.connections.lock().expect("no panic").len()
    }
}

impl Drop for Fake {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Ordering::SeqCst);
        // A connection wakes the accepting thread, which then sees the flag.
        let _ = TcpStream::connect(&self.address);
        self.hang_up();
    }
}

impl Server {
    fn serve(&self, mut stream: &TcpStream) {
        let mut frames = FrameReader::new(MAX_HELLO_BYTES);
        let mut out = Vec::new();
        let mut greeted = false;
        let mut running: Vec<RunningWatch> = Vec::new();

        loop {
            while let Ok(Some(body)) = frames.next_frame() {
                let keep = if greeted {
                    self.respond(body, &mut running, &mut out)
                } else {
                    greeted = true;
                    ClientHello::decode(body).is_ok() && self.greet(&mut out)
                };
                if stream.write_all(&out).is_err() || !keep {
                    let _ = stream.shutdown(Shutdown::Both);
                    return;
                }
                out.clear();
            }

            if greeted {
                frames.set_max_body_bytes(self.limits.max_request_bytes as usize);
            }
            if !running.is_empty() {
                stream.set_read_timeout(Some(POLL_INTERVAL)).expect("a valid time");
            }
            match frames.fill(&mut stream) {
                Ok(count) if count > 0 => {}
                // A connection with watches waits only for a moment, and then looks at the store.
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                _ => return,
            }

            for watch in &mut running {
                watch.report(self, &mut out);
            }
            if stream.write_all(&out).is_err() {
                return;
            }
            out.clear();
        }
    }

    /// Appends the server's hello to `out`. Returns whether the connection stays open.
    fn greet(&self, out: &mut Vec<u8>) -> bool {
        let hello = match &self.greeting {
            Greeting::Silence => return true,
            Greeting::Raw(bytes) => {
                out.extend_from_slice(bytes);
                return true;
            }
            Greeting::Refuse(error) => ServerHello::Refused(error.clone()),
            Greeting::Welcome { cluster_id } => ServerHello::Welcome(Welcome {
                version: PROTOCOL_VERSION,
                cluster_id: *cluster_id,
                node_id: self.node_id,
                limits: self.limits,
                server: "0.0.0".into(),
            }),
        };
        hello.write(out).is_ok() && matches!(hello, ServerHello::Welcome(_))
    }

    /// Appends the report of a healthy node without limits to `out`, unless it is withheld.
    fn report(&self, id: u64, out: &mut Vec<u8>) -> bool {
        if self.withholds_report.load(Ordering::SeqCst) {
            return true;
        }

        let now = std::time::UNIX_EPOCH.elapsed().expect("it is after 1970");
        let unix_millis = now.as_millis().try_into().expect("it fits");
        let node_id = self.node_id;
        let max = u64::MAX;
        let text = format!(
            r#"{{"node_id": {node_id}, "unix_millis": {unix_millis}, "leases": {{"max": {max}}},
                "store": {{"memory_limit_bytes": {max}}},
                "clients": {{"max_connections": {max}, "max_watches": {max}}}}}"#
        );

        let reply = RpcReply::Admin(kv_proto::AdminReply::Report { unix_millis, text }.into());
        RpcResponse::Done { id, header: self.header(), reply }.write(out).is_ok()
    }

    /// Appends the response to one request to `out`. Returns whether the connection stays open.
    fn respond(&self, body: &[u8], running: &mut Vec<RunningWatch>, out: &mut Vec<u8>) -> bool {
        let request = RpcRequest::decode(body).expect("the client sends requests");
        let id = request.id;

        // The script decides whether this server reaches a leader.
        let call = match request.call {
            Rpc::Forward(forward) => RpcRequest::decode(forward.request).expect("a request").call,
            call => call,
        };
        let call = match call {
            call @ (Rpc::Write(_)
            | Rpc::Range(_)
            | Rpc::Status
            | Rpc::Backup(_)
            | Rpc::Digests
            | Rpc::Lease(_)
            | Rpc::Auth(_)) => call,
            Rpc::WriteOnce(identity, command) => {
                self.identities.lock().expect("no panic").push(identity);
                Rpc::Write(command)
            }
            // The script sees the question as a write without a command.
            Rpc::Outcome(_) => Rpc::Write(&[]),
            Rpc::Time => {
                let reply = RpcReply::Time(self.time.get().copied());
                return RpcResponse::Done { id, header: self.header(), reply }.write(out).is_ok();
            }
            Rpc::Admin(kv_proto::AdminCall::Health) => {
                let mut health = kv_proto::admin::Health::default();
                health.has_complete_state = true;
                let reply = RpcReply::Admin(kv_proto::AdminReply::Health(health).into());
                return RpcResponse::Done { id, header: self.header(), reply }.write(out).is_ok();
            }
            Rpc::Admin(kv_proto::AdminCall::Settings) => {
                let set = kv_proto::ClusterSettings::default();
                let settings = kv_proto::AdminReply::Settings { in_force: set.clone(), set };
                let reply = RpcReply::Admin(settings.into());
                return RpcResponse::Done { id, header: self.header(), reply }.write(out).is_ok();
            }
            Rpc::Admin(kv_proto::AdminCall::Report(kv_proto::admin::ReportTopic::Node)) => {
                return self.report(id, out);
            }
            Rpc::Watch(watch) => match self.feed.get() {
                None => return self.watch(id, &watch, out),
                Some(feed) => {
                    running.push(RunningWatch::start(self, id, watch, feed, out));
                    return true;
                }
            },
            Rpc::WatchProgress if self.feed.get().is_none() => {
                let reply = RpcReply::Watch(WatchReply::Progress);
                return RpcResponse::Done { id, header: self.header(), reply }.write(out).is_ok();
            }
            Rpc::WatchProgress => {
                let asked = running.iter_mut().filter(|watch| watch.id == id);
                asked.for_each(|watch| watch.is_asked = true);
                return true;
            }
            Rpc::EndWatch => {
                running.retain(|watch| watch.id != id);
                self.ended_watches.fetch_add(1, Ordering::SeqCst);
                let reply = RpcReply::Watch(WatchReply::Ended(kv_proto::WatchEnd::Cancelled));
                return RpcResponse::Done { id, header: self.header(), reply }.write(out).is_ok();
            }
            // A server without a timeline does not respond.
            Rpc::Admin(kv_proto::AdminCall::Timeline) => return true,
            call => panic!("no test expects {call:?}"),
        };

        let played = match &call {
            // By default, the state of a server does not differ from the others.
            Rpc::Digests => {
                let difference = self.difference.get().cloned();
                Play::Reply(RpcReply::Digests(DigestsReply {
                    difference,
                    ..DigestsReply::default()
                }))
            }
            call => (self.script)(call),
        };

        let response = match played {
            Play::Reply(reply) => RpcResponse::Done { id, header: self.header(), reply },
            Play::Fail(error) => RpcResponse::Failed { id, error },
            Play::At(revision, reply) => {
                let header = Header { revision, ..self.header() };
                return RpcResponse::Done { id, header, reply }.write(out).is_ok();
            }
            Play::Hang => return true,
            Play::Drop => return false,
            Play::Raw(bytes) => {
                out.extend_from_slice(&bytes);
                return true;
            }
        };
        response.write(out).is_ok()
    }

    fn watch(&self, id: u64, watch: &Watch, out: &mut Vec<u8>) -> bool {
        let replies = self.watches.get().expect("the test expects watches")(watch);
        let mut goes_on = false;
        for (revision, reply) in replies {
            goes_on = reply == WatchReply::Progress;
            let header = Header { revision: Revision::new(revision), ..self.header() };
            RpcResponse::Done { id, header, reply: RpcReply::Watch(reply) }
                .write(out)
                .expect("it is short");
        }
        goes_on
    }

    fn header(&self) -> Header {
        let cluster_id = match self.greeting {
            Greeting::Welcome { cluster_id } => cluster_id,
            _ => 0,
        };
        let term = self.term.get().copied().unwrap_or(3);
        Header { cluster_id, node_id: self.node_id, revision: Revision::new(REVISION), term }
    }
}

/// How often a watch looks at the store.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A watch of a real store.
struct RunningWatch {
    id: u64,
    watch: Watch,
    feed: Feed,
    at: FeedPosition,
    /// The client has asked for its progress.
    is_asked: bool,
}

impl RunningWatch {
    fn start(server: &Server, id: u64, watch: Watch, feed: &Feed, out: &mut Vec<u8>) -> Self {
        let before = |from: Revision| feed.after(Revision::new(from.get() - 1));
        let at = watch.options.from.map_or_else(|| Ok(feed.end()), before);
        let running = Self {
            id,
            watch,
            feed: feed.clone(),
            at: at.expect("no test compacts"),
            is_asked: false,
        };
        running.send(server, feed.end().revision, WatchReply::Created, out);
        running
    }

    /// Appends the changes since the last call.
    fn report(&mut self, server: &Server, out: &mut Vec<u8>) {
        let changes = self.feed.read(self.at, 1 << 20).expect("no test compacts");
        let mut previous = self.feed.previous_pairs(kv_store::Lookup::MemoryAndFile);
        let mut events = Vec::new();

        for change in changes.iter() {
            let options = &self.watch.options;
            let is_watched = self.watch.span().expect("it is valid").contains(change.key())
                && options.only.is_none_or(|only| only == change.kind());
            if is_watched {
                let before =
                    options.prev.then(|| previous.get(change.number).expect("the disk is fine"));
                events.push(change.event(match before {
                    Some(Previous::Known(pair)) => pair,
                    _ => None,
                }));
            }
        }

        self.at = changes.end();
        if !events.is_empty() {
            let reply = WatchReply::Events { events, continues: false };
            self.send(server, self.at.revision, reply, out);
        } else if self.is_asked && changes.is_empty() {
            self.is_asked = false;
            self.send(server, self.at.revision, WatchReply::Progress, out);
        }
    }

    fn send(&self, server: &Server, revision: Revision, reply: WatchReply, out: &mut Vec<u8>) {
        let header = Header { revision, ..server.header() };
        RpcResponse::Done { id: self.id, header, reply: RpcReply::Watch(reply) }
            .write(out)
            .expect("it is short");
    }
}

/// Returns the status of node `id` in a cluster of these members: `(id, client address)`.
pub fn status(id: u64, role: Role, members: &[(u64, Option<String>)]) -> RpcReply {
    let members: Vec<Member> = members
        .iter()
        .map(|(id, client_address)| Member {
            id: *id,
            raft_address: format!("127.0.0.1:{}", 8_079 + id),
            client_address: client_address.clone(),
        })
        .collect();
    let member = members.iter().find(|member| member.id == id).expect("it is a member").clone();

    RpcReply::Status(StatusReply {
        node: NodeStatus {
            member,
            role,
            term: 3,
            leader: Some(1),
            commit_index: 11,
            applied_index: 10,
            last_index: 12,
            state_digest: 0,
            version: "0.0.0".into(),
            disk: DiskState::Fine,
            sending: Vec::new(),
        },
        members,
    })
}

/// The revision in the header of every response.
pub const REVISION: u64 = 42;

/// Keys in memory. The first put has the revision after [`REVISION`].
pub struct Store {
    keys: BTreeMap<Vec<u8>, KeyValue>,
    revision: u64,
}

impl Default for Store {
    fn default() -> Self {
        Self { keys: BTreeMap::new(), revision: REVISION }
    }
}

impl Store {
    pub fn call(&mut self, call: &Rpc<'_>) -> Play {
        match call {
            // A real cluster records the command, and executes it later.
            Rpc::Write(bytes)
                if matches!(LogCommand::decode(bytes), Ok(LogCommand::Cluster(_))) =>
            {
                let compacted = Revision::new(1);
                Play::Reply(RpcReply::Compact(CompactReply { compacted, overdue: 0 }))
            }
            Rpc::Write(bytes) => match Command::decode(bytes) {
                Ok(command) => Play::Reply(self.write(command)),
                Err(error) => Play::Fail(error),
            },
            Rpc::Range(range) => Play::Reply(RpcReply::Range(self.range(range))),
            Rpc::Status => Play::Reply(status(1, Role::Leader, &[(1, None)])),
            _ => Play::Drop,
        }
    }

    fn write(&mut self, command: Command<'_>) -> RpcReply {
        self.revision += 1;
        let revision = Revision::new(self.revision);

        match command {
            Command::Put(put) => {
                let prev = self.keys.remove(put.key);
                let kv = KeyValue {
                    key: put.key.into(),
                    value: put.value.unwrap_or_default().into(),
                    create_revision: prev.as_ref().map_or(revision, |prev| prev.create_revision),
                    mod_revision: revision,
                    version: prev.as_ref().map_or(0, |prev| prev.version) + 1,
                    lease: None,
                };
                self.keys.insert(put.key.to_vec(), kv);
                RpcReply::Put(PutReply { prev: prev.filter(|_| put.prev) })
            }
            Command::Delete(delete) => {
                let span = Span::parse(delete.key, delete.range_end).expect("validated");
                let before = self.keys.len();
                self.keys.retain(|key, _| !span.contains(key));
                let deleted = (before - self.keys.len()) as u64;
                RpcReply::Delete(DeleteReply { deleted, prev: Vec::new() })
            }
            Command::Compact(compact) => {
                let compacted = match compact {
                    Compact::Revision(revision) => revision,
                    Compact::Keep(keep) => Revision::new(REVISION.saturating_sub(keep)),
                };
                RpcReply::Compact(CompactReply { compacted, overdue: 0 })
            }
        }
    }

    /// Returns two pairs per response, so that a longer range needs several.
    fn range(&self, range: &Range) -> RangeReply {
        let span = range.span().expect("validated");
        let limit = range.options.limit.unwrap_or(2).min(2) as usize;
        let mut found = self.keys.range::<[u8], _>(span.bounds()).map(|(_, kv)| kv);
        let kvs: Vec<KeyValue> = found.by_ref().take(limit).cloned().collect();
        let next_key = found.next().map(|kv| kv.key.clone());

        RangeReply {
            count: self.keys.range::<[u8], _>(span.bounds()).count() as u64,
            kvs,
            more: next_key.is_some(),
            next_key,
        }
    }
}

//! The connection of one client: turns bytes into requests, and replies into bytes.
//!
//! A *timeline* is an ID that tells separately created clusters apart, even with the same members.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;
use std::time::Duration;

use kv_gateway::HttpVersion;
use kv_node::admission::{Admitted, Forwarded, admit_request};
use kv_node::buffers::Buffers;
use kv_node::heap_limit::Allowance;
use kv_node::known_timeline::KnownTimeline;
use kv_node::replica::{Call, Denied, Query, Request};
use kv_node::reply::reply_bytes;
use kv_node::request_memory::Login;
use kv_node::settings::SettingsInForce;
use kv_node::watches::{SharedEvent, SharedReply};
use kv_node::watches::{WatchCall, WatchUpdate};
use kv_proto::auth::{AuthCall, AuthReply, CertifiedUser};
use kv_proto::response::write_events;
use kv_proto::{
    AdminReply, Caller, ClientHello, Header, Limits, MAX_HELLO_BYTES, Part, Principal, Rpc,
    RpcError, RpcReply, RpcRequest, RpcResponse, ServerHello, Welcome,
};
use kv_store::{Auth, Need, SharedAuth};
use log::{debug, trace};
use mio::Registry;
use mio::unix::SourceFd;
use wire::frame::{FrameError, FrameReader};
use wire::transport::Transport;

use crate::bounds::FREE_HELD_BYTES;
use crate::counters::ClientCounters;
use crate::first_bytes::{Protocol, protocol};
use crate::handshakes::Opened;
use crate::joins::JoinCheck;
use crate::permits::Permit;
use crate::unread::Share;
use crate::uploads::{Permission, Uploads};
use crate::watch_responses::{self, WatchResponses};
use crate::{Reply, Services};

/// Users filter their logs by this name, so it is independent of the module's path.
const LOG_TARGET: &str = "kv_server::clients::connection";

/// How long a new connection may take to send its hello.
pub const HELLO_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum number of encoded bytes that wait for a client. Beyond it, the client is not read,
/// and further replies are not encoded yet.
const MAX_UNSENT_BYTES: usize = 8 << 20;

/// How often one connection is read in a row, so that the others are served too.
const MAX_READS_IN_A_ROW: usize = 8;

/// An empty send buffer that is larger than this is freed.
const KEPT_BUFFER_BYTES: usize = 256 << 10;

/// The space for the envelope around a forwarded request, which may have the maximum size itself.
const ENVELOPE_BYTES: usize = 4 << 10;

pub(crate) struct Connection {
    id: usize,
    pub(crate) caller: Caller,
    /// With `--client-cert-auth` or `--secure`, the user in the client's verified certificate.
    pub(crate) certified: Option<Arc<CertifiedUser>>,
    /// Whether that certificate was valid for any request of this connection.
    was_certified: bool,
    /// `None` for another node.
    pub(crate) permit: Option<Permit>,
    /// The connection is in the [reserve](crate::reserve), and closes after its calls in flight.
    pub(crate) is_leaving: bool,
    joins: Option<Arc<dyn JoinCheck>>,
    unix_millis: fn() -> u64,

    stream: Arc<dyn Transport>,
    peer: SocketAddr,
    reader: FrameReader,
    pub(crate) uploads: Uploads,
    buffers: Buffers,
    _allowance: Option<Allowance>,

    /// The encoded output.
    unsent: Vec<u8>,
    /// The number of bytes at the front of `unsent` that were sent.
    sent: usize,
    /// Replies that do not fit into `unsent` yet. They are not encoded, so that they share large
    /// values.
    waiting: VecDeque<Reply>,
    waiting_bytes: usize,
    /// `None` until the connection has a watch.
    watch_responses: Option<Box<WatchResponses>>,
    /// The number of bytes that were sent on the connection.
    pub(crate) all_sent: u64,

    /// The largest possible size of the replies to the requests in flight.
    promised_bytes: usize,
    max_owed_bytes: usize,
    /// The part of `unfetched_bytes` that is included in the sum over all connections.
    pub(crate) unread: Share,
    in_flight: u32,
    max_in_flight: u32,

    stage: ConnectionStage,
    /// Reading has stopped before the end of the input, because a limit is reached.
    is_paused: bool,

    counters: Arc<ClientCounters>,
    timeline: KnownTimeline,
    /// The id of a request for the timeline that has no response yet.
    timeline_request: Option<u64>,
}

/// What a thread has read from all its connections in one round.
#[derive(Debug, Default)]
pub(crate) struct Incoming {
    pub(crate) requests: Vec<Request>,
    /// Each with its connection, and the client's number for the watch.
    pub(crate) watch_calls: Vec<(usize, u64, WatchCall)>,
    pub(crate) forwarded: Vec<Forwarded>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ConnectionStage {
    /// The client has not sent its hello.
    New,
    Open,
    /// The server has shut down its half of the connection.
    Finished,
    /// The gateway has taken the socket.
    HandedOver,
}

/// Why reading from a connection has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reading {
    /// All input is read, or a limit is reached.
    Done,
    /// There may be more input, but the other connections come first.
    More,
    Http(HttpVersion),
    /// A request got no memory, and was rejected. There may be more input.
    OutOfMemory,
    Closed,
}

impl Connection {
    /// `waker` must make the thread read this connection again.
    pub(crate) fn new(
        id: usize,
        caller: Caller,
        Opened { stream, peer, certified, permit }: Opened,
        max_owed_bytes: usize,
        counters: Arc<ClientCounters>,
        services: &Services,
        waker: Waker,
    ) -> Self {
        // Other nodes have no permit, and are few.
        let allowance = permit.is_some().then(|| services.request_memory.heap().allow_connection());
        let buffers = allowance.as_ref().map_or_default(Allowance::buffers);

        Self {
            id,
            caller,
            certified,
            was_certified: false,
            joins: services.joins.clone(),
            unix_millis: services.unix_millis,
            permit,
            is_leaving: false,
            stream,
            peer,
            reader: FrameReader::new(MAX_HELLO_BYTES),
            uploads: Uploads::new(services.request_memory.clone(), buffers, waker),
            buffers,
            _allowance: allowance,
            unsent: Vec::new(),
            sent: 0,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            watch_responses: None,
            all_sent: 0,
            promised_bytes: 0,
            max_owed_bytes,
            unread: Share::new(buffers),
            in_flight: 0,
            max_in_flight: 0,
            stage: ConnectionStage::New,
            is_paused: false,
            counters,
            timeline: services.timeline.clone(),
            timeline_request: None,
        }
    }

    pub(crate) fn is_client(&self) -> bool {
        matches!(self.caller, Caller::Client(..))
    }

    pub(crate) fn is_new(&self) -> bool {
        self.stage == ConnectionStage::New
    }

    /// Returns how long the connection may be idle, if it began in the reserve.
    pub(crate) fn stay(&self) -> Option<Duration> {
        self.permit.as_ref()?.stay
    }

    /// Returns whether the connection is open, and between two calls.
    pub(crate) fn is_idle(&self) -> bool {
        !self.is_new()
            && self.in_flight == 0
            && !self.has_unsent()
            && !self.uploads.is_in_progress()
    }

    /// Reads the input. Adds valid requests to `incoming`, and rejects invalid ones immediately.
    pub(crate) fn read(
        &mut self,
        welcome: &Welcome,
        settings: &SettingsInForce,
        auth: &Auth,
        incoming: &mut Incoming,
    ) -> Reading {
        for _ in 0..MAX_READS_IN_A_ROW {
            let may_be_http = self.is_new() && self.is_client();
            let protocol =
                if may_be_http { protocol(self.reader.unread()) } else { Some(Protocol::Native) };
            match protocol {
                Some(Protocol::Http(version)) => return Reading::Http(version),
                Some(Protocol::Native) if !self.take_frames(welcome, settings, auth, incoming) => {
                    return Reading::Closed;
                }
                Some(Protocol::Native) | None => {}
            }
            self.uploads.trim(&mut self.reader);

            // A wait for memory must also end on a paused connection.
            self.is_paused = self.is_saturated();
            let is_waiting = self.uploads.waits_until().is_some();
            if (is_waiting || !self.is_paused)
                && let Some(stopped) = self.await_memory(auth)
            {
                return stopped;
            }
            if self.is_paused {
                return Reading::Done;
            }

            match self.uploads.read(&mut self.reader, &mut &*self.stream) {
                Ok(0) => return self.closed("it closed the connection"),
                Ok(count) => self.count(&self.counters.received_bytes, count),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Reading::Done,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return self.closed(&error.to_string()),
            }
        }
        Reading::More
    }

    /// Gives the connection to another thread, with the bytes that were read. This thread hears no
    /// more of it.
    pub(crate) fn hand_over(
        mut self,
        registry: &Registry,
    ) -> io::Result<(Arc<dyn Transport>, Vec<u8>)> {
        registry.deregister(&mut SourceFd(&self.stream.socket().as_raw_fd()))?;
        self.stage = ConnectionStage::HandedOver;
        Ok((Arc::clone(&self.stream), self.reader.unread().to_vec()))
    }

    /// Tells the client that the server is stopping, and has accepted none of the requests that
    /// lack a response. While a request is in flight, that would be false, so nothing is sent.
    pub(crate) fn finish(&mut self) {
        if self.in_flight == 0 && self.waiting.is_empty() {
            self.say_goodbye(RpcError::ShuttingDown);
        }
    }

    /// Sends the remaining output, shuts down the server's half of the connection, and ignores
    /// further input. Closing a socket with unread input would reset the connection, and the client
    /// could lose responses.
    pub(crate) fn linger(&mut self) -> Reading {
        if !self.send() {
            return Reading::Closed;
        }

        if !self.has_unsent() && self.stage != ConnectionStage::Finished {
            self.stage = ConnectionStage::Finished;
            if let Err(error) = self.stream.end_sending() {
                return self.closed(&error.to_string());
            }
        }

        let mut ignored = [0; 16 << 10];
        for _ in 0..MAX_READS_IN_A_ROW {
            match self.stream.receive(&mut ignored) {
                Ok(0) => return self.closed("it closed the connection"),
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Reading::Done,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return self.closed(&error.to_string()),
            }
        }
        Reading::More
    }

    fn count(&self, counter: &AtomicU64, bytes: usize) {
        if self.is_client() {
            counter.fetch_add(bytes as u64, Ordering::Relaxed);
        }
    }

    fn closed(&self, why: &str) -> Reading {
        trace!(target: LOG_TARGET, "client {} disconnected: {why}", self.peer);
        Reading::Closed
    }

    /// Returns true if a limit of this connection stops further reading.
    fn is_saturated(&self) -> bool {
        let is_at_request_limit = !self.is_new() && self.in_flight >= self.max_in_flight;
        let is_at_byte_limit = self.unfetched_bytes() + self.promised_bytes >= self.max_owed_bytes;

        // A client can ask for watches faster than the node creates them.
        let is_at_watch_limit = self.uncreated_bytes() >= self.buffers.limit(FREE_HELD_BYTES);

        is_at_request_limit || is_at_byte_limit || is_at_watch_limit || !self.has_space()
    }

    fn uncreated_bytes(&self) -> usize {
        self.watch_responses.as_ref().map_or(0, |responses| responses.uncreated_bytes())
    }

    /// Handles complete frames while no limit is reached. Returns false if the connection must be
    /// closed.
    fn take_frames(
        &mut self,
        welcome: &Welcome,
        settings: &SettingsInForce,
        auth: &Auth,
        incoming: &mut Incoming,
    ) -> bool {
        let limits = settings.request_limits();
        while !self.is_saturated() {
            let is_new = self.is_new();
            let body = match self.reader.next_frame() {
                Ok(None) => return true,
                Ok(Some(body)) => body,
                Err(error) => return self.fail(self.explain(error)),
            };

            if is_new {
                match ClientHello::decode(body).and_then(|hello| hello.negotiate()) {
                    Ok(version) => self.open(version, welcome, &limits),
                    Err(error) => return self.fail(error),
                }
                continue;
            }

            let mut request = match RpcRequest::decode(body) {
                Ok(request) => request,
                // Without the ID of the request, nothing can be responded to.
                Err(error) => return self.fail(error),
            };
            let id = request.id;

            let upload = self.uploads.finish();
            if let Some(upload) = &upload {
                request.timeout_millis = upload.remaining_millis();
            }

            if let Some(certified) = &self.certified {
                // A login replaces the certificate, also if it fails. Until then the name is looked
                // up each time, because its user may be added or deleted while the client stays.
                let is_login = match &request.call {
                    Rpc::Auth(call) => matches!(**call, AuthCall::Login(_)),
                    _ => false,
                };
                let user = auth.certified(certified).filter(|_| !is_login);
                self.caller = self.caller.identified_as(user.unwrap_or_default());

                let is_valid = user.map(|user| auth.name_of(user).is_some());
                // The client may have a new certificate by now, which only a new connection uses.
                if self.was_certified && is_valid == Some(false) {
                    // The goodbye promises that every accepted request has its response.
                    if self.in_flight == 0 && self.waiting.is_empty() {
                        self.fail(RpcError::ShuttingDown);
                    }
                    return false;
                }

                self.was_certified |= is_valid == Some(true);
                if is_login {
                    self.certified = None;
                }
            }

            if let Some(joins) = &self.joins
                && let Err(error) = joins.check_call(&request.call, self.caller, &*self.stream)
            {
                self.counters.failed(&error);
                self.write(&RpcResponse::Failed { id, error });
                continue;
            }

            let size_bytes = body.len().saturating_sub(envelope_bytes(self.caller));
            let mut admitted = admit_request(
                self.caller,
                self.id as u64,
                request,
                size_bytes,
                &limits,
                auth,
                &self.unix_millis,
            );
            if self.certified.is_some()
                && self.caller.principal() == Principal::Anonymous
                && auth.is_enabled()
            {
                admitted = admitted.map(denied_after_catching_up);
            }

            // A new connection may get an ordinary place, so the client must not retry on this one.
            if matches!(admitted, Ok(Admitted::Watch(WatchCall::Create(..))))
                && self.permit.as_ref().is_some_and(|permit| !permit.may_watch)
            {
                self.is_leaving = true;
                admitted = Err(RpcError::Busy);
            }

            let is_in_flight = matches!(admitted, Ok(Admitted::Request(_) | Admitted::Forward(_)));
            if let Some(upload) = upload.filter(|_| is_in_flight) {
                self.uploads.keep(upload);
            }

            match admitted {
                Ok(Admitted::Request(mut request)) => {
                    request.waiter.is_forwarded = !self.is_client();
                    self.in_flight += 1;
                    self.promised_bytes += request.waiter.max_reply_bytes;
                    incoming.requests.push(request);
                }
                Ok(Admitted::Forward(forwarded)) => {
                    self.in_flight += 1;
                    self.promised_bytes += forwarded.waiter.max_reply_bytes;
                    incoming.forwarded.push(*forwarded);
                }
                Ok(Admitted::Watch(call)) => {
                    let responses = self.watch_responses.get_or_insert_default();
                    if matches!(call, WatchCall::Create(..)) {
                        responses.expect(id, size_bytes);
                    }
                    incoming.watch_calls.push((self.id, id, call));
                }
                // The request for the timeline is the only one that a connection serves by itself.
                Ok(Admitted::InPlace) => {
                    self.timeline_request = Some(id);
                    self.announce_timeline();
                }
                Err(error) => {
                    self.counters.failed(&error);
                    self.write(&RpcResponse::Failed { id, error });
                }
            }
        }
        true
    }

    /// Tells the client why its connection is closed. Returns false.
    #[cold]
    fn fail(&mut self, error: RpcError) -> bool {
        debug!(target: LOG_TARGET, "closing the connection of client {}: {error}", self.peer);
        self.say_goodbye(error);
        false
    }

    fn explain(&self, error: FrameError) -> RpcError {
        match error {
            FrameError::TooLarge { announced, limit } => RpcError::TooLarge {
                part: Part::Request,
                size_bytes: u64::from(announced),
                limit_bytes: limit as u64,
            },
            FrameError::NotAFrame | FrameError::BadChecksum => {
                RpcError::malformed(format!("client {} sent {error}", self.peer))
            }
        }
    }

    fn open(&mut self, version: u16, welcome: &Welcome, configured: &Limits) {
        self.stage = ConnectionStage::Open;
        if let Some(permit) = &mut self.permit {
            permit.mark_known();
        }

        // The settings may change while the connection is open, so each request is checked later.
        self.reader.set_max_body_bytes(match self.caller {
            Caller::Joining => MAX_HELLO_BYTES,
            caller => Limits::highest().max_request_bytes as usize + envelope_bytes(caller),
        });

        let limits = Limits { max_in_flight: welcome.limits.max_in_flight, ..*configured };
        let welcome = Welcome { version, limits, ..welcome.clone() };
        self.max_in_flight = limits.max_in_flight;
        self.say_hello(&ServerHello::Welcome(welcome));
    }

    fn say_hello(&mut self, hello: &ServerHello) {
        if let Err(error) = hello.write_with_timeline(self.timeline.id(), &mut self.unsent) {
            debug!(target: LOG_TARGET, "cannot send the hello to client {}: {error}", self.peer);
        }
    }

    /// Sends the reason for closing the connection, in the form that the client expects at this
    /// stage.
    pub(crate) fn say_goodbye(&mut self, error: RpcError) {
        match self.stage {
            ConnectionStage::New => self.say_hello(&ServerHello::Refused(error)),
            ConnectionStage::Open => self.write(&RpcResponse::Closing { error }),
            ConnectionStage::Finished | ConnectionStage::HandedOver => {}
        }
    }

    pub(crate) fn reply(&mut self, mut reply: Reply, auth: &SharedAuth) {
        if self.has_lost_certificate(&reply, auth) || self.was_misidentified(&reply, auth) {
            // Every client retries this error immediately.
            reply.result = Err(RpcError::Overwritten);
        }

        self.in_flight = self.in_flight.saturating_sub(1);
        self.uploads.release(reply.request_id.request);
        self.promised_bytes = self.promised_bytes.saturating_sub(reply.request_id.max_reply_bytes);

        // A successful login changes the user of the connection.
        if let Ok((_, RpcReply::Admin(reply))) = &mut reply.result
            && let AdminReply::Auth(AuthReply::LoggedIn { principal, .. }) = &mut **reply
        {
            self.caller = self.caller.identified_as(*principal);
            *principal = principal.with_proof(None);
        }

        if self.waiting.is_empty() && self.has_space() {
            return self.write(&reply.into_response());
        }
        self.waiting_bytes += reply_bytes(&reply.result);
        self.waiting.push_back(reply);
    }

    /// Returns true if a request has failed because the certificate of this connection was revoked
    /// while it was open. The next request closes the connection.
    fn has_lost_certificate(&self, reply: &Reply, auth: &SharedAuth) -> bool {
        let is_revoked = |certified: &CertifiedUser| {
            let auth = auth.get();
            auth.certified(certified).is_some_and(|user| auth.name_of(user).is_none())
        };
        reply.result.as_ref().is_err_and(RpcError::needs_login)
            && self.was_certified
            && self.certified.as_deref().is_some_and(is_revoked)
    }

    /// Returns true if a reply says that the client is no user, but the node has found the user of
    /// its certificate since the request arrived.
    fn was_misidentified(&self, reply: &Reply, auth: &SharedAuth) -> bool {
        let Some(certified) = &self.certified else { return false };
        let is_nobody = match &reply.result {
            Ok((_, RpcReply::Admin(reply))) => {
                matches!(**reply, AdminReply::Auth(AuthReply::Status { user: None, .. }))
            }
            Ok(_) => false,
            Err(error) => error.needs_login(),
        };
        is_nobody
            && auth.get().certified(certified).is_some_and(|it| it != reply.request_id.principal)
    }

    pub(crate) fn respond_to_watch(&mut self, response: WatchUpdate) {
        self.watch_responses.get_or_insert_default().add(response);
    }

    pub(crate) fn has_watches(&self) -> bool {
        self.watch_responses.is_some()
    }

    /// Encodes responses to watches while there is little to send.
    fn encode_watch_responses(&mut self) {
        while self.unsent_bytes() < watch_responses::MAX_UNSENT_BYTES
            && let Some(response) =
                self.watch_responses.as_mut().and_then(|responses| responses.next())
        {
            let WatchUpdate { id, header, reply, mut unfetched, .. } = response;
            // From here on, the output counts as unread.
            drop(unfetched.take_charge());
            let is_written = match &reply {
                SharedReply::Events { events, continues } => {
                    self.write_events(id, header, events, *continues)
                }
                _ => false,
            };
            if !is_written {
                self.write(&RpcResponse::Done { id, header, reply: RpcReply::Watch(reply.into()) });
            }

            let end = self.all_sent + self.unsent_bytes() as u64;
            if let Some(responses) = &mut self.watch_responses {
                responses.encoded(end, unfetched);
            }
        }
    }

    /// Adds events that other watches may have encoded already. Returns false after an error, which
    /// [`write`](Self::write) knows how to report.
    fn write_events(
        &mut self,
        id: u64,
        header: Header,
        events: &[SharedEvent],
        continues: bool,
    ) -> bool {
        // The client must know the cluster before it sees anything of its state.
        if self.timeline_request.is_some() {
            self.announce_timeline();
        }

        let events = events.iter().map(|event| (&**event, event.native()));
        write_events(&mut self.unsent, id, header, &events, continues).is_ok()
    }

    /// Responds to the request for the timeline, if this node has one by now.
    #[cold]
    fn announce_timeline(&mut self) {
        if let Some(timeline) = self.timeline.id()
            && let Some(id) = self.timeline_request.take()
        {
            let reply = RpcReply::Admin(Box::new(AdminReply::Timeline(timeline)));
            self.write(&RpcResponse::new(id, Ok((Header::default(), reply))));
        }
    }

    fn write(&mut self, response: &RpcResponse) {
        // The client must know the cluster before it sees anything of its state.
        if self.timeline_request.is_some() {
            self.announce_timeline();
        }

        let Err(error) = response.write(&mut self.unsent) else { return };

        let Some(id) = response.id() else { return };
        let error = RpcError::Internal { reason: format!("cannot send the response: {error}") };
        if let Err(error) = (RpcResponse::Failed { id, error }).write(&mut self.unsent) {
            debug!(target: LOG_TARGET, "cannot respond to client {}: {error}", self.peer);
        }
    }

    /// Encodes waiting replies while there is space.
    fn encode_waiting(&mut self) {
        // The rest is moved only after more than half was sent, so that the cost of moving stays
        // proportional to the bytes sent.
        let kept_bytes = self.buffers.limit(KEPT_BUFFER_BYTES);
        if self.sent >= kept_bytes && self.sent >= self.unsent_bytes() {
            if self.waiting.is_empty() {
                // Only the unsent bytes are counted, so a stalled client must not keep the rest.
                self.unsent = self.unsent[self.sent..].to_vec();
            } else {
                self.unsent.drain(..self.sent);
            }
            self.sent = 0;
        }

        while self.has_space()
            && let Some(reply) = self.waiting.pop_front()
        {
            self.waiting_bytes -= reply_bytes(&reply.result);
            self.write(&reply.into_response());
        }
        if self.watch_responses.is_some() {
            self.encode_watch_responses();
        }
    }

    fn unsent_bytes(&self) -> usize {
        self.unsent.len() - self.sent
    }

    /// Returns the size of the output that the client has not fetched.
    pub(crate) fn unfetched_bytes(&self) -> usize {
        let of_watches =
            self.watch_responses.as_ref().map_or(0, |responses| responses.waiting_bytes());
        self.unsent_bytes() + self.waiting_bytes + of_watches
    }

    fn has_space(&self) -> bool {
        self.unsent_bytes() < MAX_UNSENT_BYTES
    }

    pub(crate) fn has_unsent(&self) -> bool {
        self.unsent_bytes() > 0
            || !self.waiting.is_empty()
            || self.watch_responses.as_ref().is_some_and(|responses| !responses.is_empty())
    }

    /// Gets the memory of the request that is arriving. Returns why reading stops, if it must.
    fn await_memory(&mut self, auth: &Auth) -> Option<Reading> {
        // A member has charged the requests that it forwards to its own budget.
        if !self.is_client() {
            return None;
        }

        let login = || login(self.caller, self.certified.as_deref(), auth);
        match self.uploads.prepare(&mut self.reader, login) {
            Ok(Permission::Granted) => None,
            Ok(Permission::Pending) => Some(Reading::Done),
            Ok(Permission::Rejected(id)) => {
                let error = RpcError::Busy;
                self.counters.failed(&error);
                self.write(&RpcResponse::Failed { id, error });
                Some(Reading::OutOfMemory)
            }
            Err(error) => {
                self.fail(error);
                Some(Reading::Closed)
            }
        }
    }

    /// Returns true if the client has stopped in the middle of a request whose memory others need.
    pub(crate) fn has_stalled_upload(&mut self) -> bool {
        let waits_for_node = self.is_paused && (self.in_flight > 0 || self.uncreated_bytes() > 0);
        self.uploads.is_stalled() && !waits_for_node
    }

    /// Returns true if reading can continue after a limit was reached.
    pub(crate) fn can_resume(&self) -> bool {
        self.is_paused && !self.is_saturated()
    }

    /// Sends as much output as the socket accepts. Returns false if the connection has ended.
    pub(crate) fn send(&mut self) -> bool {
        loop {
            self.encode_waiting();
            if !self.has_unsent() {
                break;
            }

            match self.stream.send(&self.unsent[self.sent..]) {
                Ok(0) => return false,
                Ok(count) => {
                    self.sent += count;
                    self.all_sent += count as u64;
                    if let Some(responses) = &mut self.watch_responses {
                        responses.sent(self.all_sent);
                    }
                    self.count(&self.counters.sent_bytes, count);
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return true,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => {
                    self.closed(&error.to_string());
                    return false;
                }
            }
        }

        self.sent = 0;
        if self.unsent.capacity() > self.buffers.limit(KEPT_BUFFER_BYTES) {
            self.unsent = Vec::new();
        } else {
            self.unsent.clear();
        }
        true
    }
}

fn login(caller: Caller, certified: Option<&CertifiedUser>, auth: &Auth) -> Login {
    // `caller` has the user of a certificate only after the first complete request.
    let principal = certified.and_then(|it| auth.certified(it)).unwrap_or(caller.principal());
    Login::of(&auth.authorize(principal, Need::AnyUser))
}

/// Returns by how much a frame of this caller may exceed the limit of a request.
fn envelope_bytes(caller: Caller) -> usize {
    if matches!(caller, Caller::Member(_)) { ENVELOPE_BYTES } else { 0 }
}

/// Delays a denial until a linearizable read has completed. This is for a certificate whose user
/// the node does not know, because the node may merely lag behind.
#[cold]
fn denied_after_catching_up(admitted: Admitted) -> Admitted {
    let (waiter, timeout) = match admitted {
        Admitted::Request(Request { waiter, timeout, call: Call::Local(_) }) => (waiter, timeout),
        Admitted::Forward(forwarded) => (forwarded.waiter, forwarded.timeout),
        other => return other,
    };
    Admitted::Request(Request { waiter, timeout, call: Query::Denied(Denied::Root).into_call() })
}

impl Drop for Connection {
    fn drop(&mut self) {
        if self.stage == ConnectionStage::HandedOver {
            return;
        }
        // The end of the stream is sent before the socket is closed, so that a refused client can
        // read the reason.
        if let Err(error) = self.stream.end_sending()
            && error.kind() != io::ErrorKind::NotConnected
        {
            debug!(target: LOG_TARGET, "client {} was not closed cleanly: {error}", self.peer);
        }
    }
}

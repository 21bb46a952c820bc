//! [`Crowd`]: many connections with one habit, in any protocol. They all run on one thread.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use etcd_messages::{
    Compare, CompareTarget, DeleteRangeRequest, LeaseGrantRequest, LockRequest, PutRequest,
    RangeRequest, RequestOp, RequestOpRequest, SortTarget, TxnRequest, WatchCreateRequest,
    WatchRequest, WatchRequestRequestUnion, WatchResponse,
};
use kv_proto::{
    ClientHello, Command, Delete, LeaseCommand, Operation, Put, Range, Revision, Rpc, RpcReply,
    RpcRequest, RpcResponse, SortBy, Transaction, Watch, WatchReply, Write,
};
use kv_testkit::grpc::encode;
use prost::Message;
use prost::bytes::{Buf, Bytes, BytesMut};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Barrier;
use tokio::task::JoinSet;

use super::protocols::{Protocol, TXN};

/// The range of the keys in [`Data`].
pub(super) const FIRST_KEY: &[u8] = b"data/";
const END_KEY: &[u8] = b"data0";

pub(super) const LOCK: &str = "/v3lockpb.Lock/Lock";

/// Longer than any test takes.
const TIMEOUT_MILLIS: u32 = 600_000;
const DEADLINE: &str = "600S";

/// What the node holds before the crowds begin.
#[derive(Debug)]
pub(super) struct Data {
    pub(super) keys: usize,
    pub(super) value_bytes: usize,
    /// The revisions of the first events, which a watcher waits for.
    pub(super) revisions: Vec<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Habit {
    /// Writes a value of this size.
    Put(usize),
    Get,
    List,
    SortedList,
    /// Creates a key that exists, or else gets it.
    GetOrCreate,
    /// Deletes a key, and gets its value.
    Take,
    /// Writes a key, and lists some others in the same transaction.
    PutAndList,
    Grant,
    Watch,
    /// Creates this many watches of long keys in each call, and cancels none.
    Leak(usize),
    /// Takes a lock, or waits for it, and never releases it. A native client waits with a watch.
    Lock,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reader {
    Prompt,
    Slow,
    Stalled,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Crowd {
    pub(super) habit: Habit,
    pub(super) protocol: Protocol,
    pub(super) connections: usize,
    /// The concurrent calls of each connection. HTTP/1 has only one.
    pub(super) calls: usize,
    pub(super) reader: Reader,
}

/// The size of a response, or the error.
pub(super) type Outcome = Result<usize, String>;

/// One connection of a crowd.
struct Client {
    crowd: Crowd,
    data: Rc<Data>,
    /// The path and the content of each call. All calls of the native protocol are in the first.
    requests: Vec<(&'static str, Bytes)>,
}

pub(super) fn key(number: usize) -> Vec<u8> {
    format!("data/{number:05}").into_bytes()
}

fn lock_name(key: &[u8]) -> Vec<u8> {
    [b"lock-", key].concat()
}

impl Crowd {
    /// Connects, waits at `start`, and then makes the calls. Returns the outcome of each.
    pub(super) async fn run(
        self,
        address: String,
        data: Rc<Data>,
        start: Rc<Barrier>,
    ) -> Vec<Outcome> {
        let calls = if self.protocol == Protocol::Json { 1 } else { self.calls };
        let crowd = Self { calls, ..self };
        let requests = |first: usize| {
            let keys = (0..calls).map(|call| key((first + call) % data.keys));
            let mut requests: Vec<_> = keys.map(|key| crowd.request(&key, &data)).collect();
            if crowd.protocol == Protocol::Native {
                requests = vec![("", crowd.frames(first, &data))];
            }
            requests
        };

        // Only small requests differ between connections, because the others would fill the memory.
        let shared = matches!(self.habit, Habit::Put(_) | Habit::Leak(_)).then(|| requests(0));
        let mut connected = Vec::new();
        for number in 0..self.connections {
            let requests = shared.clone().unwrap_or_else(|| requests(number * calls));
            let client = Rc::new(Client { crowd, data: Rc::clone(&data), requests });
            let socket = TcpStream::connect(&address).await.unwrap();
            socket.set_nodelay(true).unwrap();
            connected.push((client, Link::open(self, socket).await));
        }
        start.wait().await;

        let mut tasks = JoinSet::new();
        for (client, link) in connected {
            tasks.spawn_local(async move {
                let outcomes = match link {
                    Link::Native(socket) => client.call_native(socket).await,
                    Link::Grpc(sender) => Ok(client.call_grpc(sender).await),
                    Link::Json(socket) => client.call_json(socket).await.map(|it| vec![it]),
                };
                outcomes.unwrap_or_else(|error| vec![Err(error.to_string())])
            });
        }
        tasks.join_all().await.concat()
    }

    fn request(self, key: &[u8], data: &Data) -> (&'static str, Bytes) {
        match self.protocol {
            Protocol::Native => ("", Bytes::new()),
            Protocol::Grpc => self.habit.grpc(key, data),
            Protocol::Json => {
                let (path, body) = self.habit.json(key, data);
                // With HTTP/1.0, a response has no chunks.
                let headers = format!("Grpc-Timeout: {DEADLINE}\r\nContent-Length: {}", body.len());
                (path, format!("POST /v3/{path} HTTP/1.0\r\n{headers}\r\n\r\n{body}").into())
            }
        }
    }

    fn frames(self, first: usize, data: &Data) -> Bytes {
        let mut frames = Vec::new();
        for id in 0..self.calls * self.habit.requests_per_call() {
            let mut write = Vec::new();
            let call = self.habit.native(&key((first + id) % data.keys), data, &mut write);
            RpcRequest::new(id as u64, TIMEOUT_MILLIS, call).write(&mut frames).unwrap();
        }
        frames.into()
    }
}

impl Habit {
    const LEAKED_KEY: [u8; 1000] = [b'k'; 1000];
    const LISTED_KEYS: u32 = 4;

    fn requests_per_call(self) -> usize {
        if let Self::Leak(watches) = self { watches } else { 1 }
    }

    fn native<'a>(self, key: &[u8], data: &Data, out: &'a mut Vec<u8>) -> Rpc<'a> {
        let mut list = Range::prefix(FIRST_KEY);
        let value = vec![7; if let Self::Put(bytes) = self { bytes } else { 0 }];
        let write = match self {
            Self::Get => return Rpc::Range(Range::key(key)),
            Self::List => return Rpc::Range(list),
            Self::SortedList => {
                list.options.sort_by = SortBy::ModRevision;
                return Rpc::Range(list);
            }
            Self::Watch => {
                let watch =
                    Watch::prefix(FIRST_KEY).from_revision(Revision::new(data.revisions[0]));
                return Rpc::Watch(watch);
            }
            Self::Leak(_) => return Rpc::Watch(Watch::key(Self::LEAKED_KEY)),
            Self::Lock => return Rpc::Watch(Watch::key(lock_name(key))),
            Self::Put(_) => Write::Command(Command::Put(Put::new(key, &value))),
            Self::Take => {
                Write::Command(Command::Delete(Delete { prev: true, ..Delete::key(key) }))
            }
            Self::Grant => Write::Lease(LeaseCommand::Grant { id: None, ttl_millis: 60_000 }),
            Self::GetOrCreate => {
                let missing = kv_proto::Compare::missing(key);
                let create = Transaction::new([missing], [Put::new(key, b"").into()]);
                Write::Transaction(create.or_else([Operation::from(Range::key(key))]))
            }
            Self::PutAndList => {
                list.options.limit = Some(Self::LISTED_KEYS);
                Write::Transaction(Transaction::new(
                    [],
                    [Put::new(b"other", b"").into(), list.into()],
                ))
            }
        };
        write.encode(out).unwrap();
        Rpc::Write(out)
    }

    fn grpc(self, key: &[u8], data: &Data) -> (&'static str, Bytes) {
        use kv_testkit::etcd::{PUT, RANGE};
        const WATCH: &str = "/etcdserverpb.Watch/Watch";

        let key = Bytes::copy_from_slice(key);
        let put =
            |key, bytes| PutRequest { key, value: vec![7; bytes].into(), ..PutRequest::default() };
        let get = RangeRequest { key: key.clone(), ..RangeRequest::default() };
        let list = RangeRequest { key: FIRST_KEY.into(), range_end: END_KEY.into(), ..get.clone() };
        let operation = |request| RequestOp { request: Some(request) };
        let watch = |options| {
            let request_union = Some(WatchRequestRequestUnion::CreateRequest(options));
            encode(&WatchRequest { request_union })
        };

        match self {
            Self::Put(bytes) => (PUT, encode(&put(key, bytes))),
            Self::Get => (RANGE, encode(&get)),
            Self::List => (RANGE, encode(&list)),
            Self::SortedList => {
                (RANGE, encode(&RangeRequest { sort_target: SortTarget::Mod as i32, ..list }))
            }
            Self::GetOrCreate => {
                let target = CompareTarget::Create as i32;
                let request = TxnRequest {
                    compare: vec![Compare { key: key.clone(), target, ..Compare::default() }],
                    success: vec![operation(RequestOpRequest::RequestPut(put(key, 0)))],
                    failure: vec![operation(RequestOpRequest::RequestRange(get))],
                };
                (TXN, encode(&request))
            }
            Self::Take => {
                let request = DeleteRangeRequest { key, range_end: Bytes::new(), prev_kv: true };
                ("/etcdserverpb.KV/DeleteRange", encode(&request))
            }
            Self::PutAndList => {
                let list = RangeRequest { limit: Self::LISTED_KEYS.into(), ..list };
                let success = vec![
                    operation(RequestOpRequest::RequestPut(put("other".into(), 0))),
                    operation(RequestOpRequest::RequestRange(list)),
                ];
                (TXN, encode(&TxnRequest { success, ..TxnRequest::default() }))
            }
            Self::Grant => {
                let request = LeaseGrantRequest { ttl: 60, ..LeaseGrantRequest::default() };
                ("/etcdserverpb.Lease/LeaseGrant", encode(&request))
            }
            Self::Watch => {
                let options = WatchCreateRequest {
                    key: list.key,
                    range_end: list.range_end,
                    start_revision: data.revisions[0].cast_signed(),
                    ..WatchCreateRequest::default()
                };
                (WATCH, watch(options))
            }
            Self::Leak(watches) => {
                let key = Bytes::from_static(&Self::LEAKED_KEY);
                let request = watch(WatchCreateRequest { key, ..WatchCreateRequest::default() });
                (WATCH, request.repeat(watches).into())
            }
            Self::Lock => (LOCK, encode(&LockRequest { name: lock_name(&key).into(), lease: 0 })),
        }
    }

    fn json(self, key: &[u8], data: &Data) -> (&'static str, String) {
        let base64 = |bytes: &[u8]| BASE64_STANDARD.encode(bytes);
        let lock = base64(&lock_name(key));
        let key = base64(key);
        let [first, end] = [FIRST_KEY, END_KEY].map(base64);
        let list = |name: &str, value: u64| json!({ "key": first, "range_end": end, name: value });

        let (path, body) = match self {
            Self::Put(bytes) => {
                let value = "BwcH".repeat(bytes / 3);
                return ("kv/put", format!(r#"{{"key":"{key}","value":"{value}"}}"#));
            }
            Self::Leak(watches) => {
                let request = json!({ "create_request": { "key": base64(&Self::LEAKED_KEY) } });
                return ("watch", request.to_string().repeat(watches));
            }
            Self::Get => ("kv/range", json!({ "key": key })),
            Self::List => ("kv/range", list("limit", 0)),
            Self::SortedList => ("kv/range", list("sort_target", SortTarget::Mod as u64)),
            Self::GetOrCreate => {
                let request = json!({
                    "compare": [{ "key": key, "target": "CREATE" }],
                    "success": [{ "request_put": { "key": key } }],
                    "failure": [{ "request_range": { "key": key } }],
                });
                ("kv/txn", request)
            }
            Self::Take => ("kv/deleterange", json!({ "key": key, "prev_kv": true })),
            Self::PutAndList => {
                let put = json!({ "request_put": { "key": base64(b"other") } });
                let list = json!({ "request_range": list("limit", Self::LISTED_KEYS.into()) });
                ("kv/txn", json!({ "success": [put, list] }))
            }
            Self::Lock => ("lock/lock", json!({ "name": lock })),
            Self::Grant => ("lease/grant", json!({ "TTL": 60 })),
            Self::Watch => {
                ("watch", json!({ "create_request": list("start_revision", data.revisions[0]) }))
            }
        };
        (path, body.to_string())
    }
}

/// A connection that has completed its handshake.
enum Link {
    Native(TcpStream),
    Grpc(h2::client::SendRequest<Bytes>),
    Json(TcpStream),
}

impl Link {
    async fn open(crowd: Crowd, mut socket: TcpStream) -> Self {
        match crowd.protocol {
            Protocol::Native => {
                let mut hello = Vec::new();
                ClientHello::default().write(&mut hello).unwrap();
                socket.write_all(&hello).await.unwrap();
                read_frame(&mut socket, Reader::Prompt).await.unwrap();
                Self::Native(socket)
            }
            Protocol::Grpc => {
                let mut builder = h2::client::Builder::new();
                // gRPC's libraries begin with windows of 64 KiB, which grow only if they read fast.
                if crowd.reader == Reader::Prompt {
                    builder.initial_window_size(256 << 10).initial_connection_window_size(1 << 20);
                }
                let (sender, mut connection) = builder.handshake(socket).await.unwrap();
                let mut pings = connection.ping_pong().unwrap();
                tokio::spawn(connection);
                // Like gRPC's libraries, it begins when it has the node's settings.
                pings.ping(h2::Ping::opaque()).await.unwrap();
                Self::Grpc(sender)
            }
            Protocol::Json => Self::Json(socket),
        }
    }
}

impl Reader {
    /// Waits until the client reads on.
    async fn pause(self) {
        match self {
            Self::Prompt => {}
            Self::Slow => tokio::time::sleep(Duration::from_millis(200)).await,
            Self::Stalled => std::future::pending().await,
        }
    }
}

/// Returns the body of a native frame.
async fn read_frame(
    socket: &mut (impl AsyncReadExt + Unpin),
    reader: Reader,
) -> io::Result<Vec<u8>> {
    let mut header = [0; wire::frame::HEADER_BYTES];
    socket.read_exact(&mut header).await?;

    let mut body = vec![0; header.as_slice().get_u32_le() as usize];
    for chunk in body.chunks_mut(64 << 10) {
        reader.pause().await;
        socket.read_exact(chunk).await?;
    }
    Ok(body)
}

/// What one call has received so far.
#[derive(Clone, Default)]
struct Progress {
    bytes: usize,
    responses: usize,
    revisions: Vec<u64>,
}

impl Client {
    /// Returns the outcome of a watch that has all it has waited for.
    fn end_of_watch(&self, progress: &Progress) -> Option<Outcome> {
        let expected = &self.data.revisions;
        match self.crowd.habit {
            Habit::Watch if progress.revisions.len() >= expected.len() => {
                assert_eq!(progress.revisions[..expected.len()], *expected, "{:?}", self.crowd);
                Some(Ok(progress.bytes))
            }
            Habit::Leak(watches) if progress.responses >= watches => Some(Ok(progress.bytes)),
            _ => None,
        }
    }

    /// Keeps leaked watches until the end of the test.
    fn leak(&self, connection: impl Sized + 'static) {
        if matches!(self.crowd.habit, Habit::Leak(_)) {
            tokio::task::spawn_local(async move {
                let _connection = connection;
                std::future::pending::<()>().await;
            });
        }
    }

    async fn call_native(&self, mut socket: TcpStream) -> io::Result<Vec<Outcome>> {
        let Crowd { habit, calls, reader, .. } = self.crowd;
        let (mut receiver, mut sender) = socket.split();
        let receive = async {
            let mut progress = vec![Progress::default(); calls];
            let mut outcomes = vec![None; calls];
            while outcomes.contains(&None) {
                let body = read_frame(&mut receiver, reader).await?;
                let response = RpcResponse::decode(&body).unwrap();
                let id = usize::try_from(response.id().unwrap_or(0)).unwrap();
                let call = id / habit.requests_per_call();
                let progress = &mut progress[call];
                progress.bytes += body.len();
                progress.responses += 1;

                let outcome = match response.into_result() {
                    Ok((_, RpcReply::Watch(reply))) => {
                        if let WatchReply::Events { events, .. } = reply {
                            progress
                                .revisions
                                .extend(events.iter().map(|it| it.kv.mod_revision.get()));
                        }
                        self.end_of_watch(progress)
                    }
                    Ok(_) => Some(Ok(progress.bytes)),
                    Err(error) => Some(Err(error.to_string())),
                };
                outcomes[call] = outcomes[call].take().or(outcome);
            }
            Ok(outcomes.into_iter().flatten().collect())
        };

        let ((), outcomes) = tokio::try_join!(sender.write_all(&self.requests[0].1), receive)?;
        self.leak(socket);
        Ok(outcomes)
    }

    async fn call_grpc(self: Rc<Self>, sender: h2::client::SendRequest<Bytes>) -> Vec<Outcome> {
        let mut calls = JoinSet::new();
        for (path, message) in self.requests.clone() {
            let client = Rc::clone(&self);
            let sender = sender.clone();
            calls.spawn_local(async move {
                let outcome = client.grpc_stream(sender, path, message).await;
                outcome.unwrap_or_else(|error| Err(error.to_string()))
            });
        }
        calls.join_all().await
    }

    async fn grpc_stream(
        &self,
        sender: h2::client::SendRequest<Bytes>,
        path: &str,
        message: Bytes,
    ) -> Result<Outcome, h2::Error> {
        let is_watch = matches!(self.crowd.habit, Habit::Watch | Habit::Leak(_));
        let request = http::Request::post(format!("http://localhost{path}"))
            .header("content-type", "application/grpc")
            .header("grpc-timeout", DEADLINE);
        let (response, mut stream) =
            sender.ready().await?.send_request(request.body(()).unwrap(), false)?;
        stream.send_data(message, !is_watch)?;

        let (head, mut body) = response.await?.into_parts();
        let mut progress = Progress::default();
        let mut unread = BytesMut::new();
        while let Some(data) = body.data().await.transpose()? {
            self.crowd.reader.pause().await;
            body.flow_control().release_capacity(data.len())?;
            progress.bytes += data.len();
            if !is_watch {
                continue;
            }

            unread.extend_from_slice(&data);
            while let Some(length) = unread.get(1..5).map(|mut it| it.get_u32() as usize)
                && unread.len() >= 5 + length
            {
                let response =
                    WatchResponse::decode(unread.split_to(5 + length).freeze().slice(5..));
                let pairs = response.unwrap().events.into_iter().filter_map(|event| event.kv);
                progress.revisions.extend(pairs.map(|pair| pair.mod_revision.cast_unsigned()));
                progress.responses += 1;
            }
            if let Some(outcome) = self.end_of_watch(&progress) {
                self.leak((stream, body));
                return Ok(outcome);
            }
        }

        let status = body.trailers().await?.unwrap_or(head.headers);
        let is_ok = status.get("grpc-status").is_some_and(|code| code == "0");
        Ok(if is_ok {
            Ok(progress.bytes)
        } else {
            Err(format!("{:?}", status.get("grpc-message")))
        })
    }

    async fn call_json(&self, mut socket: TcpStream) -> io::Result<Outcome> {
        let is_watch = matches!(self.crowd.habit, Habit::Watch | Habit::Leak(_));
        socket.write_all(&self.requests[0].1).await?;

        let mut progress = Progress::default();
        let mut unread = String::new();
        let mut buffer = vec![0; 32 << 10];
        while let count @ 1.. = socket.read(&mut buffer).await? {
            self.crowd.reader.pause().await;
            let text = str::from_utf8(&buffer[..count]).unwrap();
            let is_first = progress.bytes == 0;
            progress.bytes += count;
            if is_first && !text.starts_with("HTTP/1.0 200") {
                return Ok(Err(text.lines().next().unwrap_or_default().to_owned()));
            }
            if !is_watch {
                continue;
            }

            let Some((lines, rest)) = text.rsplit_once('\n') else {
                unread.push_str(text);
                continue;
            };
            let lines = std::mem::replace(&mut unread, rest.to_owned()) + lines;
            progress.responses += lines.matches(r#""result""#).count();
            let revisions = lines.split(r#""mod_revision":""#).skip(1);
            let revisions =
                revisions.map(|it| it.split_once('"').unwrap().0.parse::<u64>().unwrap());
            progress.revisions.extend(revisions);
            if let Some(outcome) = self.end_of_watch(&progress) {
                self.leak(socket);
                return Ok(outcome);
            }
        }
        Ok(if is_watch { Err("the watch has ended".into()) } else { Ok(progress.bytes) })
    }
}

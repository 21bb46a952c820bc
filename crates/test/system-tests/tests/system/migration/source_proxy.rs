//! [`SourceProxy`]: stands between a mirror and its source, to act at an exact request, and to
//! show traits of etcd that a Quorate source lacks.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::{net, thread};

use etcd_messages::{MemberListResponse, RangeRequest, WatchResponse};
use h2::RecvStream;
use h2::client::SendRequest;
use h2::server::SendResponse;
use http::{Request, Response};
use prost::Message;
use prost::bytes::{Buf, Bytes, BytesMut};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;

/// Watches report this key with 5,000 bytes, which only etcd can store.
pub(super) const OVERSIZED_KEY: &[u8] = b"oversized";

const PREFIX_BYTES: usize = 5;
const WINDOW_BYTES: u32 = 16 << 20;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The requests that wait for the test's hook.
pub(super) enum Read {
    Page { is_current: bool },
    Snapshot,
}

pub(super) struct SourceProxy {
    pub(super) address: String,
    shared: Arc<Shared>,
}

struct Shared {
    target: Mutex<String>,
    hook: Box<dyn Fn(Read) + Send + Sync>,
    max_page_bytes: AtomicUsize,
    largest_page_bytes: AtomicUsize,
    hides_members: AtomicBool,
    auth_responses: AtomicUsize,
    disconnection: Notify,
}

impl SourceProxy {
    pub(super) fn start(target: String, hook: impl Fn(Read) + Send + Sync + 'static) -> Self {
        let listener = net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap().to_string();

        let shared = Arc::new(Shared {
            target: target.into(),
            hook: Box::new(hook),
            max_page_bytes: usize::MAX.into(),
            largest_page_bytes: 0.into(),
            hides_members: false.into(),
            auth_responses: 0.into(),
            disconnection: Notify::new(),
        });
        let served = Arc::clone(&shared);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        thread::spawn(move || runtime.block_on(accept(listener, served)));
        Self { address, shared }
    }

    /// Rejects larger responses, as gRPC does.
    pub(super) fn limit_pages(&self, bytes: usize) {
        self.shared.max_page_bytes.store(bytes, Ordering::SeqCst);
    }

    pub(super) fn largest_page_bytes(&self) -> usize {
        self.shared.largest_page_bytes.load(Ordering::SeqCst)
    }

    /// Lists neither the members nor the cluster's ID, like `etcd grpc-proxy`.
    pub(super) fn hide_members(&self) {
        self.shared.hides_members.store(true, Ordering::SeqCst);
    }

    /// Returns how often a target has told the version of its users.
    pub(super) fn auth_responses(&self) -> usize {
        self.shared.auth_responses.load(Ordering::SeqCst)
    }

    /// Sends later calls elsewhere, but keeps the clients' connections, like a balancer of HTTP/2.
    pub(super) fn redirect(&self, target: String) {
        *self.shared.target.lock().unwrap() = target;
    }

    /// Closes all connections.
    pub(super) fn disconnect(&self) {
        self.shared.disconnection.notify_waiters();
    }
}

async fn accept(listener: net::TcpListener, shared: Arc<Shared>) {
    let listener = TcpListener::from_std(listener).unwrap();
    while let Ok((socket, _)) = listener.accept().await {
        let shared = Arc::clone(&shared);
        tokio::spawn(async move {
            tokio::select! {
                _ = serve(socket, &shared) => {}
                () = shared.disconnection.notified() => {}
            }
        });
    }
}

async fn serve(socket: TcpStream, shared: &Arc<Shared>) -> Result<(), Failure> {
    let mut target = shared.target.lock().unwrap().clone();
    let mut source = connect(&target).await?;
    socket.set_nodelay(true)?;

    let mut calls = h2::server::handshake(socket).await?;
    while let Some(call) = calls.accept().await {
        let latest = shared.target.lock().unwrap().clone();
        if latest != target {
            source = connect(&latest).await?;
            target = latest;
        }

        let (request, responder) = call?;
        tokio::spawn(forward(request, responder, source.clone(), Arc::clone(shared)));
    }
    Ok(())
}

async fn connect(target: &str) -> Result<SendRequest<Bytes>, Failure> {
    let to_source = TcpStream::connect(target).await?;
    to_source.set_nodelay(true)?;
    let mut client = h2::client::Builder::new();
    client.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
    let (source, connection) = client.handshake(to_source).await?;
    tokio::spawn(connection);
    Ok(source)
}

/// Forwards a call with one request, which is all that a mirror sends.
async fn forward(
    request: Request<RecvStream>,
    mut responder: SendResponse<Bytes>,
    source: SendRequest<Bytes>,
    shared: Arc<Shared>,
) -> Result<(), Failure> {
    let (head, body) = request.into_parts();
    let method = head.uri.path().rsplit('/').next().unwrap_or_default().to_owned();
    let mut requests = Messages { body, buffer: BytesMut::new() };
    let message = requests.next().await?.ok_or("no request")?;

    let read = match &*method {
        "Range" => {
            let range = RangeRequest::decode(message.clone())?;
            (!range.count_only).then_some(Read::Page { is_current: range.revision == 0 })
        }
        "Snapshot" => Some(Read::Snapshot),
        _ => None,
    };
    if let Some(read) = read {
        let shared = Arc::clone(&shared);
        tokio::task::spawn_blocking(move || (shared.hook)(read)).await?;
    }

    let (response, mut sender) =
        source.ready().await?.send_request(Request::from_parts(head, ()), false)?;
    sender.send_data(framed(&message), method != "Watch")?;
    let (head, body) = response.await?.into_parts();
    let mut responses = Messages { body, buffer: BytesMut::new() };
    let mut next = responses.next().await?;

    shared.auth_responses.fetch_add((method == "AuthStatus").into(), Ordering::SeqCst);

    let page_bytes = next.as_ref().filter(|_| method == "Range").map_or(0, Bytes::len);
    shared.largest_page_bytes.fetch_max(page_bytes, Ordering::SeqCst);
    if page_bytes > shared.max_page_bytes.load(Ordering::SeqCst) {
        responder.send_response(Response::builder().header("grpc-status", 8).body(())?, true)?;
        return Ok(());
    }

    let mut out = responder.send_response(Response::from_parts(head, ()), false)?;
    while let Some(message) = next {
        let message = match &*method {
            "Watch" => lengthen_keys(message)?,
            "MemberList" if shared.hides_members.load(Ordering::SeqCst) => {
                MemberListResponse::default().encode_to_vec().into()
            }
            _ => message,
        };
        out.send_data(framed(&message), false)?;
        next = responses.next().await?;
    }
    Ok(out.send_trailers(responses.body.trailers().await?.unwrap_or_default())?)
}

fn lengthen_keys(message: Bytes) -> Result<Bytes, Failure> {
    let mut response = WatchResponse::decode(message)?;
    let pairs = response.events.iter_mut().filter_map(|event| event.kv.as_mut());
    for pair in pairs.filter(|pair| pair.key == OVERSIZED_KEY) {
        pair.key = vec![b'k'; 5000].into();
    }
    Ok(response.encode_to_vec().into())
}

fn framed(message: &[u8]) -> Bytes {
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    [&[0], &length[..], message].concat().into()
}

struct Messages {
    body: RecvStream,
    buffer: BytesMut,
}

impl Messages {
    async fn next(&mut self) -> Result<Option<Bytes>, Failure> {
        loop {
            let length = self.buffer.get(1..PREFIX_BYTES).map(|mut it| it.get_u32() as usize);
            if let Some(length) = length.filter(|it| PREFIX_BYTES + it <= self.buffer.len()) {
                self.buffer.advance(PREFIX_BYTES);
                return Ok(Some(self.buffer.split_to(length).freeze()));
            }

            let Some(data) = self.body.data().await.transpose()? else { return Ok(None) };
            self.body.flow_control().release_capacity(data.len())?;
            self.buffer.extend_from_slice(&data);
        }
    }
}

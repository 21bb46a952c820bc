//! [`Leader`]: forwards requests to the node that leads, in the native protocol. The node opens the
//! connection ([`Node::connect`]) and makes sure that it leads to that member.

use std::collections::HashMap;
use std::future::poll_fn;
use std::io::{self, Read};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use kv_proto::{
    Caller, Forward, FrameReader, HEADER_BYTES, Origin, Outcome, Rpc, RpcError, RpcRequest,
    RpcResponse,
};
use log::debug;
use tokio::io::{AsyncRead, AsyncWriteExt, ReadBuf, ReadHalf, WriteHalf, split};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};

use crate::node::{Answer, MemberConnection, Node};
use crate::socket::Socket;
use kv_proto::RpcResult;

/// The first protocol version with [`Forward`].
const FORWARD_SINCE_VERSION: u16 = 6;

/// How long an answer may come after the deadline of its request.
const ANSWER_GRACE: Duration = Duration::from_millis(250);

/// The most requests that are written at once, and that wait for it.
const WRITTEN_TOGETHER: usize = 256;

/// Another node that leads.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) id: u64,
    /// Needed only if it runs an earlier release.
    pub(crate) client_address: Option<Arc<str>>,
}

/// The connection to the leader. It is opened when it is needed.
#[derive(Debug, Default)]
pub(crate) struct Leader(Mutex<Link>);

#[derive(Debug, Default)]
struct Link {
    leader: u64,
    next_id: u64,
    queue: Option<Queue>,
}

#[derive(Clone, Debug)]
struct Queue {
    requests: Sender<Asked>,
    /// Until this is set, no request was sent.
    is_connected: Arc<AtomicBool>,
}

/// A request with its answer still to come.
#[derive(Debug)]
struct Asked {
    id: u64,
    timeout_millis: u32,
    origin: Origin,
    frame: Vec<u8>,
    waiter: Waiter,
}

#[derive(Debug)]
struct Waiter {
    answer: oneshot::Sender<RpcResult>,
    deadline: Instant,
}

/// The requests that were written.
type Waiting = Mutex<HashMap<u64, Waiter>>;

impl Leader {
    /// Asks the leader to execute an operation. Gives up when `superseded` completes.
    pub(crate) async fn ask(
        &self,
        node: &Arc<impl Node>,
        leader: &Target,
        (caller, call): (Caller, Rpc<'_>),
        timeout: Duration,
        superseded: impl Future<Output = ()>,
    ) -> RpcResult {
        let timeout_millis = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        let (answer, answered) = oneshot::channel();
        let (id, Queue { requests, is_connected }) = self.connection_to(node, leader);
        let mut frame = Vec::new();
        RpcRequest::new(id, timeout_millis, call).write(&mut frame)?;
        let deadline = Instant::now() + timeout;
        // The leader adds the time, so that times follow the order of the log.
        let origin = Origin::new(caller.principal(), caller.source(), 0);
        let asked = async {
            let asked =
                Asked { id, timeout_millis, origin, frame, waiter: Waiter { answer, deadline } };
            requests.send(asked).await.map_err(|_| RpcError::NoLeader)?;
            drop(requests);
            // Without an answer, the request may have arrived or not.
            answered.await.unwrap_or(Err(RpcError::LeadershipLost))
        };
        let waited_millis = u64::from(timeout_millis);
        let timed_out = RpcError::Timeout { waited_millis, outcome: Outcome::Unknown };
        tokio::select! {
            biased;
            done = timeout_at(deadline, asked) => done.unwrap_or(Err(timed_out)),
            // A request whose caller has left is not sent later.
            () = superseded => {
                let may_be_sent = is_connected.load(Ordering::Relaxed);
                Err(if may_be_sent { RpcError::LeadershipLost } else { RpcError::NoLeader })
            }
        }
    }

    /// Returns the id for the next request, and the queue that takes it.
    fn connection_to(&self, node: &Arc<impl Node>, leader: &Target) -> (u64, Queue) {
        let link = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        link.next_id += 1;
        link.queue.take_if(|queue| queue.requests.is_closed() || link.leader != leader.id);
        let queue = link.queue.get_or_insert_with(|| {
            let (requests, asked) = channel(WRITTEN_TOGETHER);
            link.leader = leader.id;
            let is_connected = Arc::default();
            tokio::spawn(serve(Arc::clone(node), leader.clone(), asked, Arc::clone(&is_connected)));
            Queue { requests, is_connected }
        });
        (link.next_id, queue.clone())
    }
}

async fn serve(
    node: Arc<impl Node>,
    leader: Target,
    mut asked: Receiver<Asked>,
    is_connected: Arc<AtomicBool>,
) {
    let Target { id, client_address } = leader;
    let client_address = client_address.as_deref().map(str::to_owned);
    let connected = Answer::to(|answer| node.connect(id, client_address, answer)).await;
    let Some((stream, welcome)) = connected.and_then(|MemberConnection { stream, welcome }| {
        Some((Socket::new(stream).ok()?, welcome))
    }) else {
        asked.close();
        while let Some(Asked { waiter, .. }) = asked.recv().await {
            // Nothing was sent, so that another attempt is safe.
            let _ = waiter.answer.send(Err(RpcError::NoLeader));
        }
        return;
    };
    is_connected.store(true, Ordering::Relaxed);
    let (reader, writer) = split(stream);
    let frames = FrameReader::new(welcome.limits.max_response_frame_bytes());
    let waiting = Waiting::default();
    let ended = tokio::select! {
        ended = read(reader, frames, &waiting) => ended,
        ended = write(writer, welcome.version, asked, &waiting) => ended,
        () = overdue(&waiting) => Err(io::ErrorKind::TimedOut.into()),
    };
    debug!("the connection to the leader, node {id}, was closed: {ended:?}");
}

/// Waits until an answer is overdue. The leader answers every request by its deadline, so the
/// connection leads nowhere then.
async fn overdue(waiting: &Waiting) {
    loop {
        let before = Instant::now();
        sleep(ANSWER_GRACE).await;
        let waiting = waiting.lock().unwrap_or_else(PoisonError::into_inner);
        if waiting.values().any(|waiter| waiter.deadline < before) {
            return;
        }
    }
}

async fn read(
    mut reader: ReadHalf<Socket>,
    mut frames: FrameReader,
    waiting: &Waiting,
) -> io::Result<()> {
    loop {
        while let Some(body) = frames.next_frame().map_err(io::Error::other)? {
            let response = RpcResponse::decode(body).map_err(io::Error::other)?;
            let Some(id) = response.id() else {
                return response.into_result().map(|_| ()).map_err(io::Error::other);
            };
            let waiter = waiting.lock().unwrap_or_else(PoisonError::into_inner).remove(&id);
            if let Some(Waiter { answer, .. }) = waiter {
                // The client may have left.
                let _ = answer.send(answered(response));
            }
        }
        fill(&mut frames, &mut reader).await?;
    }
}

/// Returns the result in an answer of the leader. While it stops, another one will soon lead.
fn answered(response: RpcResponse) -> RpcResult {
    response.into_result().map_err(|error| match error {
        RpcError::ShuttingDown => RpcError::NoLeader,
        error => error,
    })
}

async fn write(
    mut writer: WriteHalf<Socket>,
    version: u16,
    mut asked: Receiver<Asked>,
    waiting: &Waiting,
) -> io::Result<()> {
    let (mut batch, mut frames) = (Vec::new(), Vec::new());
    while asked.recv_many(&mut batch, WRITTEN_TOGETHER).await > 0 {
        frames.clear();
        {
            let mut waiting = waiting.lock().unwrap_or_else(PoisonError::into_inner);
            for Asked { id, timeout_millis, origin, frame, waiter } in batch.drain(..) {
                if waiter.answer.is_closed() {
                    // Its client has left.
                    continue;
                }
                if version < FORWARD_SINCE_VERSION {
                    frames.extend_from_slice(&frame);
                } else {
                    let mut caller = Vec::new();
                    origin.encode(&mut caller);
                    let call = Rpc::Forward(Forward::on_behalf_of(&caller, &frame[HEADER_BYTES..]));
                    let request = RpcRequest::new(id, timeout_millis, call);
                    request.write(&mut frames).map_err(io::Error::other)?;
                }
                waiting.insert(id, waiter);
            }
        }
        writer.write_all(&frames).await?;
    }
    // Another connection has taken the place of this one. Its last answers are still to come.
    loop {
        {
            let mut waiting = waiting.lock().unwrap_or_else(PoisonError::into_inner);
            waiting.retain(|_, waiter| !waiter.answer.is_closed());
            if waiting.is_empty() {
                return Ok(());
            }
        }
        sleep(Duration::from_millis(10)).await;
    }
}

/// Reads once from the connection.
async fn fill(frames: &mut FrameReader, reader: &mut ReadHalf<Socket>) -> io::Result<()> {
    poll_fn(|context| match frames.fill(&mut Ready(reader, context)) {
        Ok(0) => Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Poll::Pending,
        read => Poll::Ready(read.map(drop)),
    })
    .await
}

/// Reads what has arrived. If nothing has, the task is woken when something does.
struct Ready<'a, 'b>(&'a mut ReadHalf<Socket>, &'a mut Context<'b>);

impl Read for Ready<'_, '_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut buffer = ReadBuf::new(buffer);
        match Pin::new(&mut *self.0).poll_read(self.1, &mut buffer)? {
            Poll::Ready(()) => Ok(buffer.filled().len()),
            Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
        }
    }
}

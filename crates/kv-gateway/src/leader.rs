//! [`Leader`]: forwards requests to the node that leads, in the native protocol. The node opens the
//! connection ([`Node::connect`]) and makes sure that it leads to that member.

use std::collections::HashMap;
use std::future::poll_fn;
use std::io::{self, Read};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use kv_node::replica::{RequestId, flow};
use kv_proto::{
    Caller, Forward, FrameReader, HEADER_BYTES, LeaseCommand, Origin, Outcome, Rpc, RpcError,
    RpcRequest, RpcResponse, RpcResult, Welcome, Write,
};
use log::debug;
use pacing::FairQueue;
use tokio::io::{AsyncRead, AsyncWriteExt, ReadBuf, ReadHalf, WriteHalf, split};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use crate::node::{Answer, MemberConnection, Node};
use crate::socket::Socket;

/// The first protocol version with [`Forward`].
const FORWARD_SINCE_VERSION: u16 = 6;

/// How long a connection may be silent while a response is overdue. It must exceed a round trip.
const MAX_SILENCE: Duration = Duration::from_secs(1);

/// The most requests that are taken from the channel at once, and that wait in it.
const RECEIVED_TOGETHER: usize = 256;

/// The size from which a write to the socket takes no further request. Until the socket has taken
/// it, the others wait on this node, where clients can take turns.
const WRITE_BYTES: usize = 256 << 10;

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
    origin: Origin,
    flow: u64,
    frame: Vec<u8>,
    waiter: Waiter,
}

#[derive(Debug)]
struct Waiter {
    answer: oneshot::Sender<RpcResult>,
    deadline: Instant,
}

/// The requests that were written, and are not answered.
#[derive(Debug, Default)]
struct InFlight {
    written: Mutex<HashMap<u64, Waiter>>,
    has_shrunk: Notify,
    /// Bytes have arrived since the last check for silence.
    has_received: AtomicBool,
}

impl InFlight {
    fn written(&self) -> MutexGuard<'_, HashMap<u64, Waiter>> {
        self.written.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take(&self, id: u64) -> Option<Waiter> {
        let waiter = self.written().remove(&id)?;
        self.has_shrunk.notify_one();
        Some(waiter)
    }
}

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
        let flow = flow(caller.source(), RequestId::GATEWAY, is_renewal(&call));
        let mut frame = Vec::new();
        RpcRequest::new(id, timeout_millis, call).write(&mut frame)?;
        let deadline = Instant::now() + timeout;
        // The leader adds the time, so that all times are of one clock.
        let origin = Origin::new(caller.principal(), caller.source(), 0);
        let asked = async {
            let waiter = Waiter { answer, deadline };
            let asked = Asked { id, origin, flow, frame, waiter };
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
            let (requests, asked) = channel(RECEIVED_TOGETHER);
            link.leader = leader.id;
            let is_connected = Arc::default();
            tokio::spawn(serve(Arc::clone(node), leader.clone(), asked, Arc::clone(&is_connected)));
            Queue { requests, is_connected }
        });
        (link.next_id, queue.clone())
    }
}

fn is_renewal(call: &Rpc<'_>) -> bool {
    let Rpc::Write(bytes) = call else { return false };
    // Large writes are not decoded once more: a renewal that large can take its turn with them.
    bytes.len() < 1 << 16
        && matches!(Write::decode(bytes), Ok(Write::Lease(LeaseCommand::Renew { .. })))
}

async fn serve(
    node: Arc<impl Node>,
    leader: Target,
    mut asked: Receiver<Asked>,
    is_connected: Arc<AtomicBool>,
) {
    let Target { id, client_address } = leader;
    let client_address = client_address.as_deref().map(str::to_owned);
    let mut queue = FairQueue::default();
    if let Some(MemberConnection { stream, welcome }) =
        Answer::to(|answer| node.connect(id, client_address, answer)).await
        && let Ok(stream) = Socket::new(stream)
    {
        is_connected.store(true, Ordering::Relaxed);
        let (reader, writer) = split(stream);
        let frames = FrameReader::new(welcome.max_response_frame_bytes());
        let in_flight = InFlight::default();
        let ended = tokio::select! {
            ended = read(reader, frames, &in_flight) => ended,
            ended = write(writer, &welcome, &mut asked, &mut queue, &in_flight) => ended,
            () = silence(&in_flight) => Err(io::ErrorKind::TimedOut.into()),
        };
        debug!("the connection to the leader, node {id}, was closed: {ended:?}");
    }
    asked.close();
    while let Some(Asked { waiter, .. }) = asked.recv().await.or_else(|| queue.pop()) {
        // It was not sent, so that another attempt is safe.
        let _ = waiter.answer.send(Err(RpcError::NoLeader));
    }
}

/// Waits until a response is overdue, and nothing else arrives either. The leader responds to every
/// request by its deadline, but on a thin link that response may be behind others.
async fn silence(in_flight: &InFlight) {
    loop {
        let before = Instant::now();
        sleep(MAX_SILENCE).await;

        let is_silent = !in_flight.has_received.swap(false, Ordering::Relaxed);
        if is_silent && in_flight.written().values().any(|waiter| waiter.deadline < before) {
            return;
        }
    }
}

async fn read(
    mut reader: ReadHalf<Socket>,
    mut frames: FrameReader,
    in_flight: &InFlight,
) -> io::Result<()> {
    loop {
        while let Some(body) = frames.next_frame().map_err(io::Error::other)? {
            let response = RpcResponse::decode(body).map_err(io::Error::other)?;
            let Some(id) = response.id() else {
                return response.into_result().map(|_| ()).map_err(io::Error::other);
            };
            if let Some(Waiter { answer, .. }) = in_flight.take(id) {
                // The client may have left.
                let _ = answer.send(answered(response));
            }
        }
        fill(&mut frames, &mut reader).await?;
        in_flight.has_received.store(true, Ordering::Relaxed);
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
    welcome: &Welcome,
    asked: &mut Receiver<Asked>,
    queue: &mut FairQueue<Asked>,
    in_flight: &InFlight,
) -> io::Result<()> {
    let (mut batch, mut frames, mut is_open) = (Vec::new(), Vec::new(), true);
    while is_open || !queue.is_empty() {
        let may_write = !queue.is_empty() && in_flight.written().len() < max_in_flight(welcome);
        tokio::select! {
            biased;
            count = asked.recv_many(&mut batch, RECEIVED_TOGETHER), if is_open => {
                is_open = count > 0;
            }
            () = std::future::ready(()), if may_write => {}
            () = in_flight.has_shrunk.notified(), if !queue.is_empty() => {}
        }
        batch.drain(..).for_each(|asked| queue.push(asked.flow, asked.frame.len(), asked));
        frames.clear();
        encode_next(queue, &mut in_flight.written(), welcome, &mut frames)?;
        writer.write_all(&frames).await?;
    }
    // Another connection has taken the place of this one. Its last answers are still to come.
    while in_flight.written().values().any(|waiter| !waiter.answer.is_closed()) {
        sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

/// Returns the number of requests from which the leader stops reading this connection.
fn max_in_flight(welcome: &Welcome) -> usize {
    welcome.limits.max_in_flight.max(1) as usize
}

/// Encodes the requests whose turn it is for one write, and adds them to those that are `written`.
fn encode_next(
    queue: &mut FairQueue<Asked>,
    written: &mut HashMap<u64, Waiter>,
    welcome: &Welcome,
    frames: &mut Vec<u8>,
) -> io::Result<()> {
    let now = Instant::now();
    while frames.len() < WRITE_BYTES
        && written.len() < max_in_flight(welcome)
        && let Some(Asked { id, origin, frame, waiter, .. }) = queue.pop()
    {
        if waiter.answer.is_closed() {
            // Its client has left.
            continue;
        }
        // The time in the queue counts, or the leader's response could seem overdue.
        let left = waiter.deadline.saturating_duration_since(now).as_millis();
        let timeout_millis = u32::try_from(left).unwrap_or(u32::MAX).max(1);
        let (body, mut caller) = (&frame[HEADER_BYTES..], Vec::new());
        let call = if welcome.version < FORWARD_SINCE_VERSION {
            RpcRequest::decode(body).map_err(io::Error::other)?.call
        } else {
            origin.encode(&mut caller);
            Rpc::Forward(Forward::on_behalf_of(&caller, body))
        };
        RpcRequest::new(id, timeout_millis, call).write(frames).map_err(io::Error::other)?;
        written.insert(id, waiter);
    }
    Ok(())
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

#[cfg(test)]
mod tests {
    use kv_proto::Limits;

    use super::*;

    #[tokio::test]
    async fn an_overdue_response_closes_only_a_silent_connection() {
        let in_flight = InFlight::default();
        let waiter = Waiter { answer: oneshot::channel().0, deadline: Instant::now() };
        in_flight.written().insert(1, waiter);

        let receiving = poll_fn(|_| {
            in_flight.has_received.store(true, Ordering::Relaxed);
            Poll::Pending
        });
        tokio::select! {
            biased;
            () = receiving => {}
            () = silence(&in_flight) => panic!("the connection makes progress"),
            () = sleep(MAX_SILENCE * 3 / 2) => {}
        }

        in_flight.has_received.store(false, Ordering::Relaxed);
        tokio::time::timeout(60 * MAX_SILENCE, silence(&in_flight)).await.expect("it is silent");
    }

    #[test]
    fn a_small_request_is_written_before_the_backlog_of_another_client() {
        let (mut queue, mut written, mut callers) = (FairQueue::default(), HashMap::new(), vec![]);
        let mut ask = |queue: &mut FairQueue<Asked>, id, flow, bytes| {
            let ((answer, answered), mut frame) = (oneshot::channel(), Vec::new());
            RpcRequest::new(id, 0, Rpc::Write(&vec![0; bytes])).write(&mut frame).expect("it fits");
            let waiter = Waiter { answer, deadline: Instant::now() };
            queue.push(
                flow,
                frame.len(),
                Asked { id, origin: Origin::default(), flow, frame, waiter },
            );
            callers.push(answered);
        };
        let (limits, server) = (Limits::default(), String::new());
        let welcome = Welcome { version: 6, cluster_id: 0, node_id: 0, limits, server };
        let fill = |queue: &mut _, written: &mut HashMap<_, _>| {
            encode_next(queue, written, &welcome, &mut Vec::new()).expect("they fit");
            let mut ids: Vec<u64> = std::mem::take(written).into_keys().collect();
            ids.sort_unstable();
            ids
        };
        (0..20).for_each(|id| ask(&mut queue, id, 1, 70_000));
        assert_eq!(fill(&mut queue, &mut written), [0, 1, 2, 3]);
        ask(&mut queue, 99, 2, 10);
        assert_eq!(fill(&mut queue, &mut written), [4, 5, 6, 7, 99]);
    }
}

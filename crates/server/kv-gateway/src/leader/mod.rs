//! [`Leader`]: forwards requests to the node that leads, in the native protocol. The node opens the
//! connection ([`Node::connect`]) and makes sure that it leads to that member.
//!
//! One task serves the connection. The runtime polls that task after those that were ready before
//! it, so the requests that they have added to the [`Backlog`] leave in one write.
//!
//! A silent connection has either a slow leader or a dead path, and [`Patience`] serves both: new
//! requests soon take a new connection, while those in flight keep the old one for as long as a
//! request may take. Retrying them would only add to the load of a slow leader. They start over
//! only if the leader responds on the new connection, which shows that the old path is dead.

mod backlog;
#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::io::{self, Read};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use kv_proto::limits::MAX_RESPONSE_FRAME_BYTES;
use kv_proto::{FrameReader, RpcError, RpcResponse, RpcResult, Welcome};
use log::debug;
use tokio::io::{AsyncRead, AsyncWriteExt, ReadBuf, ReadHalf, WriteHalf, split};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

pub(crate) use self::backlog::{Backlog, Callback, Waiter, timed_out};
use kv_http2::Socket;

use crate::lane::Lane;
use crate::node::{MemberConnection, Node, Responder};

/// How often a connection is checked for silence within the timeout of a request, at least.
const CHECKS_PER_TIMEOUT: u32 = 8;

/// Keeps a long timeout from delaying the replacement of a dead connection.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The connection to the leader. It is opened when it is needed.
pub(crate) struct Leader {
    link: Mutex<Option<Link>>,
    patience: Arc<Patience>,
}

/// Decides what becomes of the silent connections of one [`Leader`].
struct Patience {
    /// The node's timeout for requests, which follows its timing.
    timeout: Duration,
    lane: Lane,
    /// One silent connection may stay open beside its successor.
    spare: Semaphore,
    /// Set whenever any of the connections receives something.
    has_any_received: AtomicBool,
}

struct Link {
    leader: u64,
    backlog: Arc<Backlog>,
}

/// Drops the waiters when the thread ends. A callback may own the [`Leader`], and the node.
struct Closer(Arc<Backlog>);

impl Drop for Closer {
    fn drop(&mut self) {
        self.0.discard();
    }
}

impl Leader {
    pub(crate) fn new(timeout: Duration, lane: Lane) -> Self {
        let spare = Semaphore::new(1);
        let patience = Patience { timeout, lane, spare, has_any_received: AtomicBool::new(false) };
        Self { link: Mutex::default(), patience: Arc::new(patience) }
    }

    /// Returns the backlog of the connection to `leader`. A new connection runs the future from
    /// `supervise` for as long as it is open.
    pub(crate) fn connect<F: Future<Output = ()> + Send + 'static>(
        &self,
        node: &Arc<impl Node>,
        leader: u64,
        supervise: impl FnOnce(Arc<Backlog>) -> F,
    ) -> Arc<Backlog> {
        let mut link = self.link.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(old) = link.take_if(|it| it.leader != leader || !it.backlog.is_open()) {
            old.backlog.mark_replaced();
        }

        let link = link.get_or_insert_with(|| {
            let backlog = Arc::default();
            let closer = Closer(Arc::clone(&backlog));
            let supervisor = supervise(Arc::clone(&backlog));
            let patience = Arc::clone(&self.patience);
            tokio::spawn(serve(Arc::clone(node), leader, patience, closer, supervisor));
            Link { leader, backlog }
        });
        Arc::clone(&link.backlog)
    }
}

async fn serve(
    node: Arc<impl Node>,
    leader: u64,
    patience: Arc<Patience>,
    closer: Closer,
    supervisor: impl Future<Output = ()>,
) {
    let backlog = &closer.0;
    // The exchange is polled first: if it writes a task's request immediately, the sweep finds
    // nothing queued, and starts no timer.
    tokio::select! {
        biased;
        () = exchange(node, leader, &patience, backlog) => {}
        () = backlog.sweep() => {}
        () = supervisor => {}
    }
    backlog.close();
}

/// Opens the connection, and moves requests and responses until it closes.
async fn exchange(node: Arc<impl Node>, leader: u64, patience: &Patience, backlog: &Backlog) {
    let connection = Responder::ask(|responder| node.connect(leader, responder)).await;
    let Some(MemberConnection { stream, welcome }) = connection else { return };
    let Ok(stream) = Socket::new(stream) else { return };
    backlog.is_connected.store(true, Ordering::Relaxed);

    let (reader, writer) = split(stream);
    let frames = FrameReader::new(MAX_RESPONSE_FRAME_BYTES);
    let has_received = AtomicBool::new(false);
    let ended = tokio::select! {
        ended = read(reader, frames, backlog, [&has_received, &patience.has_any_received]) => ended,
        ended = write(writer, &welcome, backlog) => ended,
        () = patience.run_out(backlog, &has_received) => Err(io::ErrorKind::TimedOut.into()),
    };
    debug!("the connection to the leader, node {leader}, was closed: {ended:?}");
}

impl Patience {
    /// Watches a connection for silence while a response is overdue, and returns when it must
    /// close. The leader responds to every request by its deadline, but on a thin link that
    /// response may be behind others.
    async fn run_out(&self, backlog: &Backlog, has_received: &AtomicBool) {
        let interval = (self.timeout / CHECKS_PER_TIMEOUT).min(MAX_CHECK_INTERVAL);
        // The first check may follow a request immediately, and one more leaves time for a
        // response that the leader sends at the deadline.
        let max_silence = self.timeout + 2 * interval;

        // Counting checks instead of time keeps a pause of this node from passing for silence.
        let mut silence = Duration::ZERO;
        let mut spare = None;
        loop {
            let before = Instant::now();
            sleep(interval).await;

            let is_silent = !has_received.swap(false, Ordering::Relaxed) && backlog.has_written();
            silence = if is_silent { silence + interval } else { Duration::ZERO };
            let has_other_path =
                spare.is_some() && self.has_any_received.swap(false, Ordering::Relaxed);
            if !is_silent || !backlog.has_response_due_before(before) {
                continue;
            }

            // A renewal is cheap to repeat, and its lease may not outlast the wait.
            if self.lane == Lane::Renewals || has_other_path {
                return;
            }
            if silence >= max_silence {
                return backlog.time_out(self.timeout);
            }

            if spare.is_none()
                && let Ok(permit) = self.spare.try_acquire()
            {
                spare = Some(permit);
                self.has_any_received.store(false, Ordering::Relaxed);
                backlog.mark_replaced();
            }
        }
    }
}

async fn read(
    mut reader: ReadHalf<Socket>,
    mut frames: FrameReader,
    backlog: &Backlog,
    has_received: [&AtomicBool; 2],
) -> io::Result<()> {
    loop {
        while let Some(body) = frames.next_frame().map_err(io::Error::other)? {
            let response = RpcResponse::decode(body).map_err(io::Error::other)?;
            let Some(id) = response.id() else {
                return response.into_result().map(|_| ()).map_err(io::Error::other);
            };
            backlog.respond(id, leader_result(response));
        }

        fill(&mut frames, &mut reader).await?;
        for flag in has_received {
            flag.store(true, Ordering::Relaxed);
        }
    }
}

/// Returns the result in a response. A leader that shuts down counts as no leader, because
/// another one will soon take over.
fn leader_result(response: RpcResponse) -> RpcResult {
    response.into_result().map_err(|error| match error {
        RpcError::ShuttingDown => RpcError::NoLeader,
        error => error,
    })
}

async fn write(
    mut writer: WriteHalf<Socket>,
    welcome: &Welcome,
    backlog: &Backlog,
) -> io::Result<()> {
    let mut frames = Vec::new();
    while backlog.wait_for_batch(welcome).await {
        frames.clear();
        backlog.encode_batch(welcome, &mut frames)?;
        writer.write_all(&frames).await?;
    }

    // Another connection has taken the place of this one. Its last responses are still to come.
    while backlog.expects_response() {
        sleep(Duration::from_millis(10)).await;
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

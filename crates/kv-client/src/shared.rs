//! Connections that many threads use at the same time.
//!
//! 1. Each thread has a [`Channel`]. It queues requests and waits for its own answers.
//! 2. Requests that are queued at the same time share one write: the first thread that gets hold of
//!    the socket writes those of all others as well.
//! 3. One thread for each connection receives the answers and passes them to the channels.
//! 4. A connection closes when the last channel to it is dropped.
//! 5. After a timeout, a connection takes no new requests: a router may have forgotten it, and the
//!    system would need many minutes to notice. Requests in flight still get their answers.

use std::collections::HashMap;
use std::net::Shutdown;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use std::{mem, thread};

use kv_proto::{Rpc, RpcRequest, RpcResponse, Welcome};
use wire::transport::Transport;

use crate::connection::{Connection, ConnectionError, Receiver, queue_request, write_counted};
use crate::deadline::Deadline;
use crate::pin::{AwaitedTimeline, OpenError};

/// The open connections of a client.
#[derive(Debug, Default)]
pub(crate) struct Connections {
    open: Mutex<Vec<Weak<SharedConnection>>>,
}

impl Connections {
    /// Returns a channel to the server at `address`. Opens a connection only if none is open, or if
    /// all of them have as many requests in flight as the server allows.
    pub(crate) fn channel(
        &self,
        address: &str,
        connect: impl FnOnce() -> Result<Connection, OpenError>,
    ) -> Result<Channel, OpenError> {
        if let Some(connection) = find(address, &mut locked(&self.open)) {
            return Ok(Channel::new(connection));
        }
        let connection = connect()?;
        // Many threads may have found none at the same time. Only the first connection stays.
        let mut open = locked(&self.open);
        if let Some(connection) = find(address, &mut open) {
            return Ok(Channel::new(connection));
        }
        let connection = SharedConnection::start(connection)?;
        open.push(Arc::downgrade(&connection));
        Ok(Channel::new(connection))
    }
}

/// Returns a connection to `address` that has room for another request.
fn find(address: &str, open: &mut Vec<Weak<SharedConnection>>) -> Option<Arc<SharedConnection>> {
    open.retain(|connection| connection.strong_count() > 0);
    let mut open = open.iter().filter_map(Weak::upgrade);
    open.find(|connection| connection.address == address && connection.has_room())
}

/// One socket, with the requests of many channels in flight.
#[derive(Debug)]
struct SharedConnection {
    address: String,
    welcome: Welcome,
    awaited: Option<AwaitedTimeline>,
    queue: Mutex<Queue>,
    writer: Mutex<Writer>,
    waiting: Arc<Waiting>,
}

/// Requests that are not written yet.
#[derive(Debug, Default)]
struct Queue {
    bytes: Vec<u8>,
    /// Number of bytes that were ever queued.
    end: u64,
    last_id: u64,
}

#[derive(Debug)]
struct Writer {
    stream: Arc<dyn Transport>,
    buffer: Vec<u8>,
    /// Number of bytes that were ever written.
    end: u64,
    failure: Option<ConnectionError>,
}

/// What a channel receives: an answer, or the end of the connection.
type Received = Result<RpcResponse, ConnectionError>;

/// The channels that wait for answers.
#[derive(Debug, Default)]
struct Waiting(Mutex<WaitingState>);

#[derive(Debug, Default)]
struct WaitingState {
    by_request: HashMap<u64, mpsc::Sender<Received>>,
    /// Set when the connection takes no more requests.
    end: Option<ConnectionError>,
}

impl SharedConnection {
    fn start(mut connection: Connection) -> Result<Arc<Self>, ConnectionError> {
        let receiver = connection.take_receiver();
        let awaited = receiver.awaited.clone();
        let waiting = Arc::new(Waiting::default());
        let receiving = Arc::clone(&waiting);
        thread::Builder::new()
            .name("kv-client receive".into())
            .spawn(move || receiving.serve(receiver))
            .map_err(|error| ConnectionError::Lost(format!("cannot start a thread: {error}")))?;
        let (stream, buffer) = (connection.stream(), Vec::new());
        Ok(Arc::new(Self {
            address: connection.address().to_owned(),
            welcome: connection.welcome().clone(),
            awaited,
            queue: Mutex::default(),
            writer: Mutex::new(Writer { stream, buffer, end: 0, failure: None }),
            waiting,
        }))
    }

    fn has_room(&self) -> bool {
        let waiting = locked(&self.waiting.0);
        let limit = self.welcome.limits.max_in_flight as usize;
        waiting.end.is_none() && self.check_timeline().is_ok() && waiting.by_request.len() < limit
    }

    fn is_open(&self) -> bool {
        locked(&self.waiting.0).end.is_none() && self.check_timeline().is_ok()
    }

    fn check_timeline(&self) -> Result<(), ConnectionError> {
        self.awaited.iter().try_for_each(AwaitedTimeline::check)
    }

    /// Queues a request. Returns its ID, and the number of bytes that were ever queued then.
    fn send(
        &self,
        call: Rpc<'_>,
        deadline: &Deadline,
        answers: &mpsc::Sender<Received>,
    ) -> Result<(u64, u64), ConnectionError> {
        self.check_timeline()?;
        let mut queue = locked(&self.queue);
        let id = queue.last_id + 1;
        let start = queue.bytes.len();
        let request = RpcRequest::new(id, deadline.remaining_millis(), call);
        queue_request(&request, &self.welcome.limits, &mut queue.bytes)?;
        if let Err(end) = self.waiting.add(id, answers) {
            queue.bytes.truncate(start);
            return Err(end);
        }
        queue.last_id = id;
        queue.end += (queue.bytes.len() - start) as u64;
        Ok((id, queue.end))
    }

    /// Writes all queued requests, unless another thread has written those up to `end` already.
    fn flush(&self, end: u64, deadline: &Deadline) -> Result<(), ConnectionError> {
        let mut writer = locked(&self.writer);
        if writer.end >= end {
            return Ok(());
        }
        if let Some(failure) = &writer.failure {
            return Err(failure.clone());
        }
        let Writer { stream, buffer, .. } = &mut *writer;
        buffer.clear();
        mem::swap(buffer, &mut locked(&self.queue).bytes);
        let (written, result) = write_counted(&**stream, buffer, deadline);
        // One large value must not occupy its memory for the life of the connection.
        buffer.clear();
        buffer.shrink_to(64 << 10);
        writer.end += written as u64;
        if let Err(failure) = result {
            // After half a frame the server must receive nothing more: it would read the next
            // request as the rest of this one.
            let _ = writer.stream.socket().shutdown(Shutdown::Both);
            writer.failure = Some(failure.clone());
            // A request that was written whole may take effect, so its sender waits for an answer.
            return if writer.end >= end { Ok(()) } else { Err(failure) };
        }
        Ok(())
    }
}

impl Drop for SharedConnection {
    fn drop(&mut self) {
        // Ends the receiving thread.
        let _ = locked(&self.writer).stream.socket().shutdown(Shutdown::Both);
    }
}

impl Waiting {
    fn add(&self, id: u64, answers: &mpsc::Sender<Received>) -> Result<(), ConnectionError> {
        let mut state = locked(&self.0);
        if let Some(end) = &state.end {
            return Err(end.clone());
        }
        state.by_request.insert(id, answers.clone());
        Ok(())
    }

    /// Passes on answers until the connection ends.
    fn serve(&self, mut receiver: Receiver) {
        let end = loop {
            match receiver.next_response(&Deadline::after(Duration::MAX)) {
                Ok(RpcResponse::Closing { error }) => {
                    let closing = RpcResponse::Closing { error: error.clone() };
                    self.close(&error.into(), &Ok(closing));
                    return;
                }
                Ok(answer) => {
                    let answers = answer.id().and_then(|id| locked(&self.0).by_request.remove(&id));
                    if let Some(answers) = answers {
                        // Fails if the request was given up.
                        let _ = answers.send(Ok(answer));
                    }
                }
                Err(ConnectionError::TimedOut) => {}
                Err(end) => break end,
            }
        };
        self.close(&end, &Err(end.clone()));
    }

    /// Ends the connection, and tells every channel that still waits.
    fn close(&self, end: &ConnectionError, last: &Received) {
        let mut state = locked(&self.0);
        state.end = Some(end.clone());
        for answers in mem::take(&mut state.by_request).into_values() {
            let _ = answers.send(last.clone());
        }
    }
}

/// The use of a shared connection by one thread at a time. It behaves as a [`Connection`].
#[derive(Debug)]
pub(crate) struct Channel {
    connection: Arc<SharedConnection>,
    /// Never locked: the mutex only lets threads share a reference to the channel.
    answers: Mutex<mpsc::Receiver<Received>>,
    sender: mpsc::Sender<Received>,
    /// The end of the last queued request.
    queued: u64,
}

impl Channel {
    fn new(connection: Arc<SharedConnection>) -> Self {
        let (sender, answers) = mpsc::channel();
        Self { connection, answers: Mutex::new(answers), sender, queued: 0 }
    }

    pub(crate) fn welcome(&self) -> &Welcome {
        &self.connection.welcome
    }

    pub(crate) fn is_open(&self) -> bool {
        self.connection.is_open()
    }

    pub(crate) fn queue(
        &mut self,
        call: Rpc<'_>,
        deadline: &Deadline,
    ) -> Result<u64, ConnectionError> {
        let (id, queued) = self.connection.send(call, deadline, &self.sender)?;
        self.queued = queued;
        Ok(id)
    }

    pub(crate) fn flush(&mut self, deadline: &Deadline) -> Result<(), ConnectionError> {
        self.connection.flush(self.queued, deadline)
    }

    pub(crate) fn next_response(
        &mut self,
        deadline: &Deadline,
    ) -> Result<RpcResponse, ConnectionError> {
        let left = deadline.remaining().ok_or(ConnectionError::TimedOut)?;
        let answers = self.answers.get_mut().unwrap_or_else(PoisonError::into_inner);
        match answers.recv_timeout(left) {
            Ok(received) => received,
            // This channel has a sender itself, so it is never disconnected.
            Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {
                locked(&self.connection.waiting.0).end.get_or_insert(ConnectionError::TimedOut);
                Err(ConnectionError::TimedOut)
            }
        }
    }
}

/// Locks `mutex`. No code panics while it holds one of these locks, so their contents are whole.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

//! [`Leader`]: sends requests on to the node that leads, like any client of the native protocol.

use std::collections::HashMap;
use std::io::{self, Read};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use kv_proto::{
    AnyCall, AnyRequest, AnyResponse, ClientHello, Error, FrameReader, MAX_HELLO_BYTES, Outcome,
    ServerHello,
};
use log::debug;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::calls::Done;

/// How long connecting may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long an answer may come after the deadline of its request.
const ANSWER_GRACE: Duration = Duration::from_millis(250);

/// The most requests that are written at once, and that wait for it.
const WRITTEN_TOGETHER: usize = 256;

/// The connection to the leader. It is opened when it is needed.
#[derive(Debug, Default)]
pub(crate) struct Leader(Mutex<Link>);

#[derive(Debug, Default)]
struct Link {
    address: String,
    next_id: u64,
    requests: Option<Sender<Asked>>,
}

/// A request with its answer still to come.
#[derive(Debug)]
struct Asked {
    id: u64,
    frame: Vec<u8>,
    caller: Caller,
}

#[derive(Debug)]
struct Caller {
    answer: oneshot::Sender<Done>,
    deadline: Instant,
}

/// The requests that were written.
type Waiting = Mutex<HashMap<u64, Caller>>;

impl Leader {
    /// Asks the node at `address` to carry out an operation.
    pub(crate) async fn ask(&self, address: &str, call: AnyCall<'_>, timeout: Duration) -> Done {
        let timeout_millis = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        let (answer, answered) = oneshot::channel();
        let (id, requests) = self.connection_to(address);
        let mut frame = Vec::new();
        AnyRequest::new(id, timeout_millis, call).write(&mut frame)?;
        let deadline = Instant::now() + timeout;
        let asked = async {
            let asked = Asked { id, frame, caller: Caller { answer, deadline } };
            requests.send(asked).await.map_err(|_| Error::NoLeader)?;
            drop(requests);
            // Without an answer, the request may have arrived or not.
            answered.await.unwrap_or(Err(Error::LeadershipLost))
        };
        let waited_millis = u64::from(timeout_millis);
        let timed_out = Error::Timeout { waited_millis, outcome: Outcome::Unknown };
        timeout_at(deadline, asked).await.unwrap_or(Err(timed_out))
    }

    /// Returns the id for the next request, and the queue that takes it.
    fn connection_to(&self, address: &str) -> (u64, Sender<Asked>) {
        let link = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        link.next_id += 1;
        link.requests.take_if(|requests| requests.is_closed() || link.address != address);
        let requests = link.requests.get_or_insert_with(|| {
            let (requests, asked) = channel(WRITTEN_TOGETHER);
            address.clone_into(&mut link.address);
            tokio::spawn(serve(address.to_owned(), asked));
            requests
        });
        (link.next_id, requests.clone())
    }
}

/// Serves one connection to the leader.
async fn serve(address: String, mut asked: Receiver<Asked>) {
    let connected = timeout(CONNECT_TIMEOUT, connect(&address)).await;
    let (reader, writer, frames) =
        match connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok(connected) => connected,
            Err(why) => {
                debug!("no connection to the leader at {address}: {why}");
                asked.close();
                while let Some(Asked { caller, .. }) = asked.recv().await {
                    // Nothing was sent, so that another attempt is safe.
                    let _ = caller.answer.send(Err(Error::NoLeader));
                }
                return;
            }
        };
    let waiting = Waiting::default();
    let ended = tokio::select! {
        ended = read(reader, frames, &waiting) => ended,
        ended = write(writer, asked, &waiting) => ended,
        () = overdue(&waiting) => Err(io::ErrorKind::TimedOut.into()),
    };
    debug!("the connection to the leader at {address} has ended: {ended:?}");
}

/// Waits until an answer is overdue. The leader answers every request by its deadline, so the
/// connection leads nowhere then.
async fn overdue(waiting: &Waiting) {
    loop {
        let before = Instant::now();
        sleep(ANSWER_GRACE).await;
        let waiting = waiting.lock().unwrap_or_else(PoisonError::into_inner);
        if waiting.values().any(|caller| caller.deadline < before) {
            return;
        }
    }
}

async fn connect(address: &str) -> io::Result<(OwnedReadHalf, OwnedWriteHalf, FrameReader)> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let (reader, mut writer) = stream.into_split();
    let mut hello = Vec::new();
    ClientHello::default().write(&mut hello).map_err(io::Error::other)?;
    writer.write_all(&hello).await?;
    let mut frames = FrameReader::new(MAX_HELLO_BYTES);
    let welcome = loop {
        if let Some(body) = frames.next_frame().map_err(io::Error::other)? {
            break ServerHello::decode(body).map_err(io::Error::other)?;
        }
        fill(&mut frames, &reader).await?;
    };
    match welcome {
        ServerHello::Welcome(welcome) => {
            frames.set_max_body_bytes(welcome.limits.max_response_frame_bytes());
            Ok((reader, writer, frames))
        }
        ServerHello::Refused(error) => Err(io::Error::other(error)),
    }
}

async fn read(reader: OwnedReadHalf, mut frames: FrameReader, waiting: &Waiting) -> io::Result<()> {
    loop {
        while let Some(body) = frames.next_frame().map_err(io::Error::other)? {
            let response = AnyResponse::decode(body).map_err(io::Error::other)?;
            let Some(id) = response.id() else {
                return response.into_result().map(|_| ()).map_err(io::Error::other);
            };
            let caller = waiting.lock().unwrap_or_else(PoisonError::into_inner).remove(&id);
            if let Some(Caller { answer, .. }) = caller {
                // The client may have left.
                let _ = answer.send(answered(response));
            }
        }
        fill(&mut frames, &reader).await?;
    }
}

/// Returns the result in an answer of the leader. While it stops, another one will soon lead.
fn answered(response: AnyResponse) -> Done {
    response.into_result().map_err(|error| match error {
        Error::ShuttingDown => Error::NoLeader,
        error => error,
    })
}

async fn write(
    mut writer: OwnedWriteHalf,
    mut asked: Receiver<Asked>,
    waiting: &Waiting,
) -> io::Result<()> {
    let (mut batch, mut frames) = (Vec::new(), Vec::new());
    while asked.recv_many(&mut batch, WRITTEN_TOGETHER).await > 0 {
        frames.clear();
        {
            let mut waiting = waiting.lock().unwrap_or_else(PoisonError::into_inner);
            for Asked { id, frame, caller } in batch.drain(..) {
                if caller.answer.is_closed() {
                    // Its client has left.
                    continue;
                }
                frames.extend_from_slice(&frame);
                waiting.insert(id, caller);
            }
        }
        writer.write_all(&frames).await?;
    }
    // Another connection has taken the place of this one. Its last answers are still to come.
    loop {
        {
            let mut waiting = waiting.lock().unwrap_or_else(PoisonError::into_inner);
            waiting.retain(|_, caller| !caller.answer.is_closed());
            if waiting.is_empty() {
                return Ok(());
            }
        }
        sleep(Duration::from_millis(10)).await;
    }
}

/// Reads once from the connection.
async fn fill(frames: &mut FrameReader, reader: &OwnedReadHalf) -> io::Result<()> {
    loop {
        reader.readable().await?;
        match frames.fill(&mut Ready(reader)) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(_) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
}

/// Reads what has arrived, without waiting.
struct Ready<'a>(&'a OwnedReadHalf);

impl Read for Ready<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(buffer)
    }
}

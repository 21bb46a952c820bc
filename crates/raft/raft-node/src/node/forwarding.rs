//! Carries submitted commands to the leader, on a connection of the Raft port.
//!
//! A follower sends each command in a frame, and the leader returns a [`Verdict`]. Frames may be
//! lost with their connection, but are never sent twice: `submissions` decides about retries. Each
//! end of a connection has a thread that reads and one that writes, so no other thread blocks.
//!
//! A firewall may forget an idle connection, and drop its bytes from then on. So a follower sends
//! nothing on a connection on which it has not received anything for a while, and opens a new one.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::Shutdown;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use log::{debug, warn};
use raft_core::{Command, Limits, NodeId, Term};
use raft_driver::ProblemHandler;
use raft_net_tcp::Requests;
use serde::{Deserialize, Serialize};
use wire::codec;
use wire::frame::{FrameReader, write_frame};
use wire::transport::Transport;

use super::envelope::Envelope;
use super::lock;
use super::member::NodeCommand;

/// The maximum number of commands that wait for the connection to the leader.
const MAX_QUEUED: usize = 1 << 14;

/// Queued frames are sent together, up to about this size.
const WRITE_BYTES: usize = 256 << 10;

/// A connection that accepts no bytes for this long is closed.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// The bounds of the silence after which a connection is replaced.
const MIN_SILENCE: Duration = Duration::from_secs(1);
const MAX_SILENCE: Duration = Duration::from_secs(30);

/// The pause after a failed attempt to connect.
const CONNECT_PAUSE: Duration = Duration::from_millis(50);

/// The metadata of a frame with a command.
const COMMAND: u8 = 0;

/// The leader's response to a command. All but the first guarantee that it is not applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Verdict {
    Committed,
    NotLeader,
    Busy,
    NoSpace,
    TooLarge {
        size_bytes: u64,
        limit_bytes: u64,
    },
    /// Only a leader of 0.5.0 sends this and the next one, until it has met every member.
    OldMember,
    UnmetMember,
    /// This member cannot read a command in an envelope.
    Unreadable {
        member: u64,
        reason: String,
    },
    /// This member is down, and may be unable to read a command in an envelope.
    Silent {
        member: u64,
    },
}

/// Receives a leader's verdicts, each with the number of its attempt.
pub(super) type OnVerdicts = Arc<dyn Fn(NodeId, Vec<(u64, Verdict)>) + Send + Sync>;

/// Returns verdicts to a follower.
pub(super) type Responder = handoff::Sender<(u64, Verdict)>;

/// The connections of this node.
pub(super) struct Forwarding {
    network: Requests,
    on_verdicts: OnVerdicts,
    max_silence: Duration,
    problems: ProblemHandler,
    /// `None` when the node has stopped.
    connections: Mutex<Option<Connections>>,
}

#[derive(Default)]
struct Connections {
    to_leader: Option<Link>,
    from_followers: BTreeMap<NodeId, Closing>,
}

/// The queue to the leader of one term.
struct Link {
    term: Term,
    commands: handoff::Sender<(u64, Command)>,
    /// The thread holds this weakly, so that dropping the link closes the connection.
    _connection: Arc<Mutex<Option<Closing>>>,
}

/// Closes a connection when it is dropped, which ends its threads.
struct Closing(Arc<dyn Transport>);

impl Drop for Closing {
    fn drop(&mut self) {
        // An error means that it is closed already.
        let _ = self.0.socket().shutdown(Shutdown::Both);
    }
}

impl Forwarding {
    /// `timeout` is that of a request. The request after one that has timed out gets a new
    /// connection.
    pub(super) fn new(
        network: Requests,
        on_verdicts: OnVerdicts,
        timeout: Duration,
        problems: ProblemHandler,
    ) -> Self {
        let max_silence = (timeout / 2).clamp(MIN_SILENCE, MAX_SILENCE);
        let connections = Mutex::new(Some(Connections::default()));
        Self { network, on_verdicts, max_silence, problems, connections }
    }

    /// Queues a command for the leader of `term`. Returns false if it will not be sent.
    pub(super) fn send(&self, leader: NodeId, term: Term, number: u64, command: Command) -> bool {
        let mut connections = lock(&self.connections);
        let Some(Connections { to_leader, .. }) = &mut *connections else { return false };

        // Each term gets a new link: a former leader may be frozen, and its connection blocked.
        if to_leader.as_ref().is_none_or(|link| link.term < term) {
            *to_leader = self.link(leader, term).map_err(|error| warn_of(&error)).ok();
        }

        let link = to_leader.as_ref().filter(|link| link.term == term);
        link.is_some_and(|link| link.commands.try_send((number, command)).is_ok())
    }

    /// Starts the thread that sends commands to the leader of `term`, and reconnects as needed.
    fn link(&self, leader: NodeId, term: Term) -> io::Result<Link> {
        let (commands, queue) = handoff::bounded(MAX_QUEUED);
        let connection = Arc::new(Mutex::new(None));
        let network = self.network.clone();
        let on_verdicts = Arc::clone(&self.on_verdicts);
        let weak = Arc::downgrade(&connection);
        let max_silence = self.max_silence;

        let run = move || {
            let mut unsent = None;
            while let Some(first) = unsent.take().or_else(|| queue.recv().ok()) {
                match network.connect(leader) {
                    Ok(stream) => {
                        let Some(slot) = weak.upgrade() else { return };
                        *lock(&slot) = Some(Closing(Arc::clone(&stream)));
                        drop(slot);
                        let report = |verdicts| on_verdicts(leader, verdicts);
                        unsent = forward(&stream, first, &queue, max_silence, &report);
                        continue;
                    }
                    Err(error) => debug!("cannot forward commands: {error}"),
                }
                thread::sleep(CONNECT_PAUSE);

                // Without a connection, the queued commands were never sent, and can be rejected.
                let rejected = std::iter::once(first).chain(queue.try_iter().take(MAX_QUEUED));
                let rejected = rejected.map(|(number, _)| (number, Verdict::NotLeader));
                on_verdicts(leader, rejected.collect());
            }
        };

        // Without this thread, no command would reach the leader for the rest of the term.
        let problems = self.problems.clone();
        let run = move || problems.halt_on_panic("the forwarding of commands", run);
        thread::Builder::new().name("forward".into()).spawn(run)?;

        Ok(Link { term, commands, _connection: connection })
    }

    /// Serves a follower's connection, in place of its previous one. `propose` is called with each
    /// command and its number.
    pub(super) fn serve(
        &self,
        follower: NodeId,
        stream: Arc<dyn Transport>,
        propose: impl Fn(Command, u64, &Responder) + Send + 'static,
    ) {
        let mut connections = lock(&self.connections);
        let Some(Connections { from_followers, .. }) = &mut *connections else { return };
        from_followers.retain(|id, _| self.network.is_member(*id));
        from_followers.insert(follower, Closing(Arc::clone(&stream)));

        // The queue needs no bound: it holds at most one verdict for each pending request.
        let (responder, verdicts) = handoff::unbounded();
        let network = self.network.clone();
        let reading = Closing(Arc::clone(&stream));
        let read = move || {
            read_frames(&*reading.0, |frames| {
                // Anything but a submitted command could stop every node that applies it.
                frames.iter().all(|frame| match frame.split_first() {
                    Some((&COMMAND, bytes)) if network.is_member(follower) => {
                        let command = NodeCommand::decode(Envelope::open(bytes).1);
                        let Ok(NodeCommand::Submitted(tag, _)) = command else { return false };
                        propose(bytes.into(), tag.number, &responder);
                        true
                    }
                    _ => false,
                })
            });
        };

        let writing = Closing(stream);
        let write = move || {
            while let Ok(first) = verdicts.recv() {
                if !write_frames(&*writing.0, first, &verdicts, |out, it| write_frame(out, it, &[]))
                {
                    break;
                }
            }
        };

        if let Err(error) = self.spawn_server(write).and_then(|()| self.spawn_server(read)) {
            warn_of(&error);
        }
    }

    /// Starts a thread of a follower's connection. A panic closes only that connection.
    fn spawn_server(&self, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let problems = self.problems.clone();
        let run = move || problems.report_panic("the receiver of forwarded commands", work);
        thread::Builder::new().name("forwarded".into()).spawn(run).map(drop)
    }

    /// Closes all connections, and accepts no more.
    pub(super) fn close(&self) {
        lock(&self.connections).take();
    }
}

fn warn_of(error: &io::Error) {
    warn!("cannot start a thread to forward commands: {error}");
}

/// Sends commands until the queue is closed, or the connection is closed or silent. Returns a
/// command that was taken from the queue and not sent.
fn forward(
    stream: &Arc<dyn Transport>,
    first: (u64, Command),
    queue: &handoff::Receiver<(u64, Command)>,
    max_silence: Duration,
    report: &(dyn Fn(Vec<(u64, Verdict)>) + Sync),
) -> Option<(u64, Command)> {
    // `None` when the connection is closed.
    let heard_at = Mutex::new(Some(Instant::now()));
    thread::scope(|scope| {
        let read = || {
            read_frames(&**stream, |frames| {
                *lock(&heard_at) = Some(Instant::now());
                let verdicts = frames.iter().map(|frame| codec::decode_all(frame));
                verdicts.collect::<Result<_, _>>().map(report).is_ok()
            });
            *lock(&heard_at) = None;
        };

        // The scope waits for the reader, which exits when this guard closes the connection.
        let _closing = Closing(Arc::clone(stream));
        if let Err(error) = thread::Builder::new().name("verdicts".into()).spawn_scoped(scope, read)
        {
            warn_of(&error);
            report(vec![(first.0, Verdict::Busy)]);
            return None;
        }

        let mut next = first;
        loop {
            if !write_frames(&**stream, next, queue, |out, it| write_frame(out, &COMMAND, &[&it.1]))
            {
                return None;
            }
            next = queue.recv().ok()?;
            // A command that is written to a dead connection would have an unknown outcome.
            if lock(&heard_at).is_none_or(|at| at.elapsed() > max_silence) {
                return Some(next);
            }
        }
    })
}

/// Writes `first`, and the items that wait behind it. Returns false if the connection has failed.
fn write_frames<T>(
    mut stream: &dyn Transport,
    first: T,
    queue: &handoff::Receiver<T>,
    encode: impl Fn(&mut Vec<u8>, &T) -> Result<(), codec::CodecError>,
) -> bool {
    let mut bytes = Vec::new();
    for item in std::iter::once(first).chain(queue.try_iter()) {
        if encode(&mut bytes, &item).is_err() || bytes.len() >= WRITE_BYTES {
            break;
        }
    }

    stream.socket().set_write_timeout(Some(WRITE_TIMEOUT)).is_ok()
        && stream.write_all(&bytes).is_ok()
}

/// Passes the frames of each read to `take`, until it returns false or the connection ends.
fn read_frames(mut stream: &dyn Transport, take: impl Fn(&[Vec<u8>]) -> bool) {
    let mut reader = FrameReader::new(2 * Limits::default().max_proposal_bytes);
    loop {
        match reader.fill(&mut stream) {
            Ok(1..) => {}
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Ok(0) | Err(_) => return,
        }

        let next = || reader.next_frame().map(|frame| frame.map(<[u8]>::to_vec)).transpose();
        let frames: Result<Vec<_>, _> = std::iter::from_fn(next).collect();
        if !frames.is_ok_and(|frames| take(&frames)) {
            return;
        }
    }
}

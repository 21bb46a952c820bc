//! Receives a snapshot on the thread of its connection. The progress outlives the connection.

use std::io::{self, Write};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::Instant;

use raft_core::Message;
use wire::frame::{FrameError, FrameReader};
use wire::transport::Transport;

use super::SnapshotSink;
use super::frames::{self, ReceiverFrame, SenderFrame};
use super::inbound::{InboundSnapshotGuard, SavedProgress};
use crate::format::FormatError;
use crate::handshake;
use crate::link::Link;
use crate::network_state::NetworkState;
use crate::problem::Problem;

/// How often a busy receiver repeats its reply within the time that the sender waits for one.
const KEEPALIVES_PER_PATIENCE: u32 = 4;

/// Receives the snapshot that the peer offers on this connection, after the handshake.
pub(crate) fn receive(
    shared: &NetworkState,
    link: &Link,
    stream: &dyn Transport,
    frames: &mut FrameReader,
) {
    let peer = link.peer;
    let session = ReceiveSession { shared, link, stream, frames };
    match session.run() {
        Ok(()) => log::debug!("finished receiving from {peer}"),
        Err(end @ (CloseReason::Garbage(_) | CloseReason::Rejected(_)))
            if shared.may_log(Some(peer), Problem::SnapshotReceived) =>
        {
            log::warn!("the snapshot from {peer} was not accepted: {end}");
        }
        Err(end) => log::debug!("the snapshot from {peer} was interrupted: {end}"),
    }
}

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
enum CloseReason {
    /// The connection failed, the sender closed it, or nothing arrived for too long.
    Broken(String),
    /// The sender violated the protocol.
    Garbage(String),
    /// This node refused the snapshot.
    Rejected(String),
}

struct ReceiveSession<'a> {
    shared: &'a NetworkState,
    link: &'a Link,
    stream: &'a dyn Transport,
    frames: &'a mut FrameReader,
}

impl ReceiveSession<'_> {
    fn run(mut self) -> Result<(), CloseReason> {
        let patience = self.shared.snapshots.patience;
        self.stream.socket().set_read_timeout(Some(patience))?;
        self.stream.socket().set_write_timeout(Some(patience))?;
        let (id, message) = self.read_offer()?;

        let link = self.link;
        let Some((guard, saved)) =
            link.inbound_snapshot.acquire(id, self.shared.timing.handshake_timeout)
        else {
            return Err(CloseReason::Broken("the previous connection is still busy".to_owned()));
        };

        let mut sink = match saved {
            Some(SavedProgress::Done) => {
                guard.save_done(id);
                return self.reply(&ReceiverFrame::Done);
            }
            Some(SavedProgress::Part(sink)) => sink,
            None => self.open(message)?,
        };

        let largest = self.shared.snapshots.max_piece_bytes + frames::PIECE_OVERHEAD_BYTES;
        self.frames.set_max_body_bytes(largest);
        match self.take_pieces(&mut *sink) {
            Ok(()) => self.finish(guard, id, sink),
            Err(CloseReason::Rejected(sentence)) => Err(self.refuse(sentence)),
            Err(CloseReason::Garbage(what)) => Err(CloseReason::Garbage(what)),
            Err(broken) => {
                guard.save_part(id, sink, patience);
                Err(broken)
            }
        }
    }

    fn read_offer(&mut self) -> Result<(u64, Message), CloseReason> {
        self.frames.set_max_body_bytes(frames::MAX_OFFER_BYTES);
        match frames::decode_sender_frame(&self.next_body(None)?)? {
            SenderFrame::Offer { id, message }
                if message.from == self.link.peer && message.to == self.shared.me.node_id =>
            {
                Ok((id, message))
            }
            _ => Err(CloseReason::Garbage(
                "it does not begin with an offer from that peer".to_owned(),
            )),
        }
    }

    fn open(&mut self, message: Message) -> Result<Box<dyn SnapshotSink>, CloseReason> {
        let opened = match self.shared.receiver.get() {
            Some(receiver) => receiver(message),
            None => Err("this node does not accept snapshots".to_owned()),
        };
        opened.map_err(|sentence| self.refuse(sentence))
    }

    /// Passes the pieces to the sink, and asks for the next one each time.
    fn take_pieces(&mut self, sink: &mut dyn SnapshotSink) -> Result<(), CloseReason> {
        loop {
            let due = sink.next_piece();
            self.reply(&ReceiverFrame::Next { piece: due })?;

            match frames::decode_sender_frame(&self.next_body(Some(due))?)? {
                SenderFrame::Piece { number, bytes } if number == due => {
                    self.link.counters.received_bytes.add(bytes.len());
                    sink.take(bytes).map_err(CloseReason::Rejected)?;
                }
                SenderFrame::End { pieces } if pieces == due => return Ok(()),
                SenderFrame::Piece { number, .. } | SenderFrame::End { pieces: number } => {
                    let what = format!("expected piece {due}, but received {number}");
                    return Err(CloseReason::Garbage(what));
                }
                SenderFrame::Offer { .. } => {
                    return Err(CloseReason::Garbage("a second offer".to_owned()));
                }
            }
        }
    }

    /// Lets the sink install the snapshot. That may take long, so the sender gets a reply from
    /// time to time, or it would take this node for dead.
    fn finish(
        &mut self,
        guard: InboundSnapshotGuard<'_>,
        id: u64,
        sink: Box<dyn SnapshotSink>,
    ) -> Result<(), CloseReason> {
        let interval = self.shared.snapshots.patience / KEEPALIVES_PER_PATIENCE;
        let keepalive = ReceiverFrame::Next { piece: sink.next_piece() };
        let shared = self.shared;

        let outcome = thread::scope(|scope| {
            let (sender, outcome) = channel();
            let work = move || {
                // The loop below waits for the outcome, unless its thread has panicked.
                let _ = sender.send(sink.finish(&|| shared.is_stopped()));
            };
            let name = "raft-net-snap".to_owned();
            if let Err(error) = thread::Builder::new().name(name).spawn_scoped(scope, work) {
                return Err(format!("cannot spawn a thread: {error}"));
            }

            loop {
                match outcome.recv_timeout(interval) {
                    Ok(outcome) => return outcome,
                    Err(RecvTimeoutError::Disconnected) => {
                        return Err("the snapshot could not be received".to_owned());
                    }
                    // If the connection is broken, the sender asks again on the next one.
                    Err(RecvTimeoutError::Timeout) => drop(self.reply(&keepalive)),
                }
            }
        });

        match outcome {
            Ok(()) => {
                guard.save_done(id);
                self.reply(&ReceiverFrame::Done)
            }
            Err(sentence) => Err(self.refuse(sentence)),
        }
    }

    /// Tells the sender why this node rejects the snapshot, and returns the reason for the log.
    fn refuse(&mut self, sentence: String) -> CloseReason {
        match self.reply(&frames::refusal(&sentence)) {
            Ok(()) => CloseReason::Rejected(sentence),
            Err(broken) => broken,
        }
    }

    fn reply(&mut self, reply: &ReceiverFrame) -> Result<(), CloseReason> {
        let frame =
            frames::reply(reply).map_err(|error| CloseReason::Garbage(error.to_string()))?;
        let mut stream = self.stream;
        Ok(stream.write_all(&frame)?)
    }

    /// Waits for a complete frame, and returns its body. While the piece `due` arrives slowly, it
    /// is requested again, which shows the sender that the transfer makes progress.
    fn next_body(&mut self, due: Option<u64>) -> Result<Vec<u8>, CloseReason> {
        let mut stream = self.stream;
        let interval = self.shared.snapshots.patience / KEEPALIVES_PER_PATIENCE;
        let mut replied_at = Instant::now();

        loop {
            if let Some(body) = self.frames.next_frame()? {
                return Ok(body.to_vec());
            }
            if let Some(piece) = due
                && self.frames.has_partial()
                && replied_at.elapsed() >= interval
            {
                self.reply(&ReceiverFrame::Next { piece })?;
                replied_at = Instant::now();
            }

            match self.frames.fill(&mut stream) {
                Ok(0) => return Err(CloseReason::Broken("it was closed".to_owned())),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if handshake::is_interruption(&error) => {
                    let wait = self.shared.snapshots.patience;
                    return Err(CloseReason::Broken(format!("nothing was received for {wait:?}")));
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
}

impl From<io::Error> for CloseReason {
    fn from(error: io::Error) -> Self {
        Self::Broken(error.to_string())
    }
}

impl From<FrameError> for CloseReason {
    fn from(error: FrameError) -> Self {
        Self::Garbage(error.to_string())
    }
}

impl From<FormatError> for CloseReason {
    fn from(error: FormatError) -> Self {
        Self::Garbage(error.to_string())
    }
}

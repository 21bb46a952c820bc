//! `Snapshot`: the whole store as a database file of etcd, which `etcdutl snapshot restore`
//! accepts.
//!
//! The node provides the view that its own backups use, which no compaction affects. A thread
//! encodes the file from it at the pace of the client, so the file never exists as a whole.
//!
//! A temporary file would need as much free disk space as the store, at a time when the disk may be
//! the problem. Instead, the layout of the file is computed from the keys and the lengths of their
//! values, in about 50 bytes of memory per key. The values are read while they are sent.

use std::io::{self, Write};
use std::time::Duration;

use etcd_file::{CHECKSUM_BYTES, Layout, STORAGE_VERSION};
use etcd_messages::SnapshotResponse;
use kv_node::admission::Action;
use kv_proto::{Consistency, Header, Revision};
use log::warn;
use prost::bytes::Bytes;
use tokio::sync::mpsc::{Sender, channel};
use tokio::time::{Instant, sleep, timeout};

use crate::etcd::basics::status::{Code, NO_LEADER, Result, STOPPED, Status};
use crate::etcd::encoding::stream::Responder;
use crate::etcd::state::server::Etcd;
use crate::node::{Node, OpenSnapshot, QueryError};

/// As in etcd, because a client may have a low limit for messages.
const MESSAGE_BYTES: usize = 32 << 10;

/// Each piece that the thread passes to the stream costs a wake-up.
const PIECE_BYTES: usize = 8 * MESSAGE_BYTES;

/// The maximum number of pieces between the thread and the stream.
const PIECES_WAITING: usize = 4;

/// How long a client may leave a piece unread. The view keeps the state file from reusing space.
const STALL_TIMEOUT: Duration = Duration::from_mins(1);

/// The pause before the node is asked again while it has no leader.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

const STALLED: Status = Status::new(
    Code::DeadlineExceeded,
    "etcdserver: the snapshot was cancelled because the client did not read it for a minute",
);

struct Piece {
    header: Header,
    remaining_bytes: u64,
    blob: Vec<u8>,
}

impl<N: Node> Etcd<N> {
    pub(crate) async fn snapshot(&self, responder: &Responder) -> Result<()> {
        let _permit = self.shared.snapshots.acquire().await.map_err(|_| STOPPED)?;
        let open = self.open_snapshot().await?;

        // The thread ends when the receiver is dropped.
        let (sender, mut pieces) = channel(PIECES_WAITING);
        let written = tokio::task::spawn_blocking(move || write(open, sender));
        while let Some(Piece { header, remaining_bytes, blob }) = pieces.recv().await {
            let mut rest = Bytes::from(blob);
            while !rest.is_empty() {
                // The user may have lost the privilege since the last message.
                self.admit(Action::Backup)?;

                let blob = rest.split_to(rest.len().min(MESSAGE_BYTES));
                let response = SnapshotResponse {
                    header: Some(self.header(&header)),
                    remaining_bytes: remaining_bytes + rest.len() as u64,
                    blob,
                    version: STORAGE_VERSION.to_owned(),
                };
                timeout(STALL_TIMEOUT, responder.send(&response)).await.unwrap_or(Err(STALLED))?;
            }
        }

        written.await.unwrap_or_else(|why| Err(io::Error::other(why))).map_err(|why| {
            warn!("a snapshot for an etcd client failed: {why}");
            let text = format!("etcdserver: the snapshot cannot be written: {why}");
            Status::with_text(Code::Unknown, text)
        })
    }

    /// Asks the node for its state, and waits for an election if one is possible. Without one,
    /// the node's own state may be all that is left of the cluster.
    async fn open_snapshot(&self) -> Result<OpenSnapshot> {
        let give_up_at = Instant::now() + self.shared.settings.response_timeout;
        let linearizable = async {
            loop {
                match self.node.snapshot(Consistency::Linearizable).await {
                    Err(QueryError::Rejected) if Instant::now() < give_up_at => {
                        sleep(RETRY_PAUSE).await;
                    }
                    open => return open,
                }
            }
        };
        let mut open = tokio::select! {
            biased;
            open = linearizable => open,
            () = self.quorum_lost() => Err(QueryError::Rejected),
        };

        if open.is_err() && !self.node.has_leader().await? {
            open = self.node.snapshot(Consistency::Stale).await;
            if open.is_ok() {
                warn!(
                    "there is no leader, so a snapshot for an etcd client may lack the last writes"
                );
            }
        }

        open.map_err(|why| if matches!(why, QueryError::Rejected) { NO_LEADER } else { why.into() })
    }
}

/// Encodes the file on a blocking thread, and sends it in pieces.
fn write(open: OpenSnapshot, sender: Sender<Piece>) -> io::Result<()> {
    let probe = sender.clone();
    let content = open(Box::new(move || !probe.is_closed()))?;

    let layout = Layout::of(&*content)?;
    let totals = content.totals();
    let revision = Revision::new(totals.compacted);
    let mut pieces = Pieces {
        sender,
        header: Header { revision, term: totals.term, ..Header::default() },
        // Some clients stop as soon as nothing remains, so the checksum counts as well.
        remaining_bytes: layout.length_bytes() + CHECKSUM_BYTES as u64,
        blob: Vec::new(),
    };

    let checksum = layout.write(&*content, &mut pieces)?;
    // The checksum is a message of its own.
    pieces.flush()?;
    pieces.write_all(&checksum)?;
    pieces.flush()
}

/// A writer that cuts the file into pieces, and blocks while the client is behind.
struct Pieces {
    sender: Sender<Piece>,
    header: Header,
    remaining_bytes: u64,
    blob: Vec<u8>,
}

impl Write for Pieces {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes.len().min(PIECE_BYTES - self.blob.len());
        self.blob.extend_from_slice(&bytes[..count]);
        if self.blob.len() == PIECE_BYTES {
            self.flush()?;
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.blob.is_empty() {
            return Ok(());
        }

        let blob = std::mem::replace(&mut self.blob, Vec::with_capacity(PIECE_BYTES));
        self.remaining_bytes = self.remaining_bytes.saturating_sub(blob.len() as u64);
        let piece = Piece { header: self.header, remaining_bytes: self.remaining_bytes, blob };
        self.sender.blocking_send(piece).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

//! [`OutboundSnapshots`]: the progress of snapshots that this node sends, for its status.
//!
//! A snapshot consists of numbered *pieces*, each with its own checksum.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kv_proto::Sending;
use kv_store::snapshot::Snapshot;
use raft_core::NodeId;
use raft_net_tcp::{SnapshotSender, SnapshotSource};

/// The progress of the latest snapshot for each node.
#[derive(Debug)]
pub(crate) struct OutboundSnapshots {
    sender: SnapshotSender,
    transfers: BTreeMap<NodeId, Arc<TransferProgress>>,
}

/// The result of [`Snapshot::progress`], shared between threads.
#[derive(Debug, Default)]
struct TransferProgress {
    done: AtomicU64,
    total: AtomicU64,
}

impl OutboundSnapshots {
    pub(crate) fn new(sender: SnapshotSender) -> Self {
        Self { sender, transfers: BTreeMap::new() }
    }

    /// Sets the maximum rate of each snapshot; `None` for no limit.
    pub(crate) fn limit_rate(&self, max_bytes_per_second: Option<NonZeroU64>) {
        self.sender.limit_rate(max_bytes_per_second);
    }

    /// Returns the pieces of `content` for a node, and records the progress of reading them.
    pub(crate) fn pieces(&mut self, to: NodeId, content: Snapshot) -> Pieces {
        let read = Arc::new(TransferProgress::default());
        read.update(&content);
        self.transfers.insert(to, Arc::clone(&read));
        Pieces { content, read }
    }

    /// Returns the snapshots that are being sent.
    pub(crate) fn sending(&mut self) -> Vec<Sending> {
        let Self { sender, transfers } = self;
        transfers.retain(|to, _| sender.progress(*to).is_some());

        let in_progress = transfers.iter().filter_map(|(to, read)| {
            let sent = sender.progress(*to)?;
            let total = read.total.load(Ordering::Relaxed);
            let done = read.done.load(Ordering::Relaxed).min(total);
            Some(Sending { to: to.get(), pieces: sent.pieces, bytes: sent.bytes, done, total })
        });
        in_progress.collect()
    }
}

impl TransferProgress {
    fn update(&self, content: &Snapshot) {
        let (done, total) = content.progress();
        self.done.store(done, Ordering::Relaxed);
        self.total.store(total, Ordering::Relaxed);
    }
}

/// The pieces of a snapshot of the store.
#[derive(Debug)]
pub(crate) struct Pieces {
    content: Snapshot,
    read: Arc<TransferProgress>,
}

impl SnapshotSource for Pieces {
    fn piece(&mut self, number: u64) -> Result<Option<Vec<u8>>, String> {
        self.content.go_back_to(number);
        if self.content.next_number() != number {
            return Err(format!("snapshot chunk {number} was requested out of order"));
        }

        let piece = self.content.next_piece().map_err(|error| error.to_string());
        self.read.update(&self.content);
        piece
    }
}

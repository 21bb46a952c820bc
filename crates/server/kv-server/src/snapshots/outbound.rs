//! [`OutboundSnapshots`]: the rate limit and the progress of the snapshots that this node sends.
//!
//! A snapshot consists of numbered *pieces*, each with its own checksum.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kv_proto::{ClusterSettings, Sending, Setting};
use kv_store::snapshot::Snapshot;
use raft_core::NodeId;
use raft_net_tcp::{SnapshotSender, SnapshotSource};

/// Unless `snapshot-rate` is set, a snapshot may always take this many bytes a second, and more
/// while the cluster stays quick.
pub(crate) const MIN_FLEXIBLE_RATE: NonZeroU64 = NonZeroU64::new(32 << 20).unwrap();

#[derive(Debug)]
pub(crate) struct OutboundSnapshots {
    sender: SnapshotSender,
    /// The settings that this node's flags give.
    flags: ClusterSettings,
    /// The progress of the latest snapshot for each node.
    transfers: BTreeMap<NodeId, Arc<TransferProgress>>,
}

/// The result of [`Snapshot::progress`], shared between threads.
#[derive(Debug, Default)]
struct TransferProgress {
    done: AtomicU64,
    total: AtomicU64,
}

impl OutboundSnapshots {
    pub(crate) fn new(sender: SnapshotSender, flags: ClusterSettings) -> Self {
        Self { sender, flags, transfers: BTreeMap::new() }
    }

    /// Limits each snapshot to the rate that the cluster stores, or else to that of the flag.
    pub(crate) fn follow_settings(&self, stored: &ClusterSettings) {
        match stored.or(&self.flags).get(Setting::SnapshotRate) {
            Some(rate) => self.sender.limit_rate(NonZeroU64::new(rate)),
            None => self.sender.limit_rate_flexibly(MIN_FLEXIBLE_RATE),
        }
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
        let Self { sender, transfers, .. } = self;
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

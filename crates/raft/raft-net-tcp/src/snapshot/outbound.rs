//! The snapshots that this node is sending, one thread each.

use std::fmt;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use raft_core::{Body, Message, NodeId, Position};

use super::SnapshotSource;
use super::send::send_snapshot;
use crate::event::NetEvent;
use crate::link::Link;
use crate::network_state::NetworkState;
use crate::panics::PanicGuard;
use crate::stats::{Counter, SnapshotProgress};
use crate::sync::{SocketShutdown, lock};

/// The snapshot that this node is sending to one peer.
#[derive(Debug, Default)]
pub(crate) struct OutboundSnapshot(Mutex<OutboundState>);

#[derive(Debug, Default)]
struct OutboundState {
    is_stopped: bool,
    latest: Option<(Arc<Transfer>, JoinHandle<()>)>,
}

/// One transfer of a snapshot, as other threads see it: they can cancel it and read its progress.
#[derive(Debug, Default)]
pub(super) struct Transfer {
    is_cancelled: Mutex<bool>,
    cancelled: Condvar,
    pub(super) socket_shutdown: SocketShutdown,
    pub(super) pieces: Counter,
    pub(super) bytes: Counter,
    /// How many of its bytes do not count against the rate limit.
    pub(super) exempt_bytes: AtomicU64,
    /// In bytes per second.
    pub(super) proposed_rate: AtomicU64,
}

impl Transfer {
    fn cancel(&self) {
        *lock(&self.is_cancelled) = true;
        self.cancelled.notify_all();
        self.socket_shutdown.trigger();
    }

    pub(super) fn is_cancelled(&self) -> bool {
        *lock(&self.is_cancelled)
    }

    /// Waits, or returns immediately if the transfer is cancelled. Returns whether it continues.
    pub(super) fn pause(&self, wait: Duration) -> bool {
        let guard = lock(&self.is_cancelled);
        let waited = self.cancelled.wait_timeout_while(guard, wait, |is_cancelled| !*is_cancelled);
        !*waited.unwrap_or_else(PoisonError::into_inner).0
    }
}

impl OutboundSnapshot {
    /// Cancels the current transfer. The application still gets its outcome.
    pub(crate) fn cancel(&self) {
        if let Some((transfer, _)) = &lock(&self.0).latest {
            transfer.cancel();
        }
    }

    /// Ends the connection of the current transfer, which continues on a new one.
    pub(crate) fn reconnect(&self) {
        if let Some((transfer, _)) = &lock(&self.0).latest {
            transfer.socket_shutdown.end_current();
        }
    }

    /// Cancels the current transfer, and refuses new ones.
    pub(crate) fn stop(&self) {
        lock(&self.0).is_stopped = true;
        self.cancel();
    }

    /// Does the same as [`stop`](Self::stop), and waits for the last thread to end.
    pub(crate) fn stop_and_join(&self) {
        self.stop();
        let latest = lock(&self.0).latest.take();
        if let Some((_, thread)) = latest {
            // A panic has been reported by the thread itself.
            let _ = thread.join();
        }
    }

    /// Returns the progress of the current transfer; `None` if there is none.
    pub(crate) fn progress(&self) -> Option<SnapshotProgress> {
        let state = lock(&self.0);
        let (transfer, _) = state.latest.as_ref().filter(|(_, thread)| !thread.is_finished())?;
        Some(SnapshotProgress { pieces: transfer.pieces.get(), bytes: transfer.bytes.get() })
    }
}

/// Begins to send a snapshot. An earlier transfer to the same peer is cancelled first.
fn begin(shared: &Arc<NetworkState>, message: Message, source: Box<dyn SnapshotSource>) {
    let to = message.to;
    let at = position(&message);
    let started = match (shared.links.get(to), at) {
        (Some(link), Some(at)) if message.from == shared.me.node_id => {
            start(shared, &link, message, at, source)
        }
        _ => Err("it is not a snapshot from this node to a peer".to_owned()),
    };

    if let Err(why) = started
        && !shared.is_stopped()
    {
        log::warn!("a snapshot for {to} cannot be sent: {why}");
        shared.emit(NetEvent::SnapshotSent { to, arrived: None });
    }
}

fn position(message: &Message) -> Option<Position> {
    match &message.body {
        Body::Snapshot(snapshot) => Some(snapshot.at),
        _ => None,
    }
}

/// Starts the thread of a transfer. An error is a message for the log.
fn start(
    shared: &Arc<NetworkState>,
    link: &Arc<Link>,
    message: Message,
    at: Position,
    source: Box<dyn SnapshotSource>,
) -> Result<(), String> {
    let mut state = lock(&link.outbound_snapshot.0);
    if state.is_stopped {
        return Err("it was just removed from the peers".to_owned());
    }

    let before = state.latest.take().map(|(transfer, thread)| {
        transfer.cancel();
        thread
    });

    let transfer = Arc::new(Transfer::default());
    let run = {
        let shared = Arc::clone(shared);
        let link = Arc::clone(link);
        let transfer = Arc::clone(&transfer);
        move || {
            let _guard = PanicGuard { shared: &shared, is_fatal: false };
            if let Some(before) = before {
                // The outcomes must come in order, so the earlier transfer reports first. A panic
                // has been reported by the thread itself.
                let _ = before.join();
            }
            send_snapshot(&shared, &link, &transfer, &message, at, source);
        }
    };

    let started = thread::Builder::new().name(format!("raft-snap-{}", link.peer)).spawn(run);
    let thread = started.map_err(|error| error.to_string())?;
    state.latest = Some((transfer, thread));
    Ok(())
}

/// A handle with which any thread can send snapshots. It may outlive the network.
#[derive(Clone)]
pub struct SnapshotSender(Arc<NetworkState>);

impl SnapshotSender {
    pub(crate) fn new(shared: Arc<NetworkState>) -> Self {
        Self(shared)
    }

    /// Starts sending a snapshot, without blocking. `message` comes from
    /// [`SendSnapshot::message`](raft_core::SendSnapshot::message), with this node as its sender.
    /// The outcome is delivered as [`NetEvent::SnapshotSent`], unless the network is shut down
    /// first.
    ///
    /// An earlier transfer to the same peer is cancelled; its outcome comes first.
    pub fn send(&self, message: Message, source: impl SnapshotSource + 'static) {
        begin(&self.0, message, Box::new(source));
    }

    /// Sets the rate limit for each snapshot in bytes per second, including transfers in progress.
    /// `None` means no limit.
    pub fn limit_rate(&self, max_bytes_per_second: Option<NonZeroU64>) {
        let rate = max_bytes_per_second.map_or(0, NonZeroU64::get);
        self.0.is_snapshot_rate_flexible.store(false, Ordering::Relaxed);
        self.0.snapshot_rate.store(rate, Ordering::Relaxed);
    }

    /// Like [`limit_rate`](Self::limit_rate), but [`propose_rate`](Self::propose_rate) may raise
    /// this limit.
    pub fn limit_rate_flexibly(&self, bytes_per_second: NonZeroU64) {
        self.0.snapshot_rate.store(bytes_per_second.get(), Ordering::Relaxed);
        self.0.is_snapshot_rate_flexible.store(true, Ordering::Relaxed);
    }

    /// Lets the current transfer to `peer` use this rate, until the next proposal. A proposal has
    /// an effect only above a [flexible](Self::limit_rate_flexibly) limit. A leader passes the rate
    /// at which its commits and heartbeats stay quick.
    pub fn propose_rate(&self, peer: NodeId, bytes_per_second: u64) {
        self.with_transfer(peer, |it| it.proposed_rate.store(bytes_per_second, Ordering::Relaxed));
    }

    /// Lets the current transfer to `peer` send a total of `bytes` in addition to what the rate
    /// limit allows. A leader passes the size of the entries that the peer has missed meanwhile, so
    /// that the snapshot keeps pace with the log.
    pub fn exempt_from_rate(&self, peer: NodeId, bytes: u64) {
        self.with_transfer(peer, |it| it.exempt_bytes.store(bytes, Ordering::Relaxed));
    }

    fn with_transfer(&self, peer: NodeId, change: impl FnOnce(&Transfer)) {
        if let Some(link) = self.0.links.get(peer)
            && let Some((transfer, _)) = &lock(&link.outbound_snapshot.0).latest
        {
            change(transfer);
        }
    }

    /// Cancels the transfer to `peer`. Its outcome is still delivered.
    pub fn cancel(&self, peer: NodeId) {
        if let Some(link) = self.0.links.get(peer) {
            link.outbound_snapshot.cancel();
        }
    }

    /// Cancels all transfers, because this node is no longer the leader. Their outcomes are still
    /// delivered.
    pub fn cancel_all(&self) {
        for link in self.0.links.all() {
            link.outbound_snapshot.cancel();
        }
    }

    /// Returns the progress of the snapshot for this peer; `None` if none is being sent.
    pub fn progress(&self, peer: NodeId) -> Option<SnapshotProgress> {
        self.0.links.get(peer)?.outbound_snapshot.progress()
    }
}

impl fmt::Debug for SnapshotSender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SnapshotSender").field(&self.0.me.node_id).finish()
    }
}

//! [`Observer`]: sees every step of a node, to teach or to debug Raft.

use std::fmt::Debug;

use raft_core::{Message, Raft, Time};

use crate::replica::{Application, Effect};

/// Sees each iteration of the event loop: see [`Inbox::observe`](super::Inbox::observe). It must
/// not block.
///
/// Both methods are called on the loop's thread, so they may use thread-local state, unless the
/// program has chosen [`Inbox::run_on_senders`](super::Inbox::run_on_senders). The observer is
/// dropped with its inbox, which may be on another thread.
pub trait Observer<A: Application>: Debug + Send + Sync {
    /// Sees a message before the node handles it. Returns false to drop it, as a network may.
    fn receive(&mut self, message: &Message) -> bool;

    /// Sees the node at the end of an iteration, and the effects that it is about to execute.
    fn end_iteration(&mut self, now: Time, raft: &Raft, effects: &[Effect<A>]);
}

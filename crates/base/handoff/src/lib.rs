//! Multi-producer, single-consumer queues whose receiver sleeps as soon as its queue is empty.
//!
//! The queues are those of `crossbeam-channel`; only the way a receiver waits differs. A
//! `crossbeam-channel` receiver spins and yields several times before it sleeps. That pays off if
//! the next item is a microsecond away and the thread has its own CPU. Here the next item is a disk
//! access or a network round trip away, and there are more threads than CPUs, so every yield is a
//! context switch: a hundred thousand per second with three servers and one client on two CPUs.
//!
//! - [`unbounded`] and [`bounded`] create one queue to one thread.
//! - A [`Parker`] creates several queues to the same thread. Each of them wakes it.
//! - If that thread runs a [`Task`], a sender can do a little of its work instead of waking it.
//!
//! Invariants:
//! 1. An item that was sent before the receiver went to sleep, or while it sleeps, wakes it. So
//!    does dropping a queue's last sender.
//! 2. Wakeups may be spurious. The receiver has to check its queues again.
//! 3. Sending to a thread that is awake costs one atomic swap more than the queue itself.

#![warn(missing_docs, clippy::missing_errors_doc)]

mod parker;
mod queue;
mod task;

pub use crossbeam_channel::{RecvError, RecvTimeoutError, SendError, TryRecvError, TrySendError};
pub use parker::{Parker, Sender, Unparker};
pub use queue::{Receiver, bounded, unbounded};
pub use task::Task;

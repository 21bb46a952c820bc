//! [`Parker`]: puts one thread to sleep until any of its queues has an item.

use std::any::Any;
use std::sync::Arc;
use std::time::Instant;

use crossbeam_channel::{SendError, TrySendError};
use crossbeam_utils::sync;

use crate::task::{Slot, Task};

/// Parks one thread. Every queue created from it wakes the thread, and so does every [`Unparker`].
#[derive(Debug, Default)]
pub struct Parker {
    parker: sync::Parker,
    slot: Arc<Slot>,
}

impl Parker {
    /// Creates a parker without queues.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns a handle that wakes the thread.
    pub fn unparker(&self) -> Unparker {
        Unparker(self.parker.unparker().clone())
    }

    /// Creates an unbounded queue. Read its receiver without blocking, and sleep with
    /// [`Parker::wait`].
    pub fn unbounded<T>(&self) -> (Sender<T>, crossbeam_channel::Receiver<T>) {
        let (queue, receiver) = crossbeam_channel::unbounded();
        (self.sender(queue), receiver)
    }

    /// Creates a queue of at most `capacity` items. A sender blocks while the queue is full. Read
    /// its receiver without blocking, and sleep with [`Parker::wait`].
    pub fn bounded<T>(&self, capacity: usize) -> (Sender<T>, crossbeam_channel::Receiver<T>) {
        let (queue, receiver) = crossbeam_channel::bounded(capacity);
        (self.sender(queue), receiver)
    }

    fn sender<T>(&self, queue: crossbeam_channel::Sender<T>) -> Sender<T> {
        Sender { queue, wakeup: WakeOnDrop(self.unparker()), slot: Arc::clone(&self.slot) }
    }

    /// Sleeps until the thread is woken. Returns immediately if there was a wakeup since the last
    /// wait, so a thread that drains its queues and then waits misses no item.
    pub fn wait(&self) {
        self.parker.park();
    }

    /// Like [`wait`](Self::wait), but returns at `deadline` at the latest.
    pub fn wait_until(&self, deadline: Instant) {
        self.parker.park_deadline(deadline);
    }

    /// Runs the steps of `task` until it finishes, and returns it. Between two steps, the thread
    /// sleeps, and [`Sender::send_and_run`] runs steps in its place.
    ///
    /// # Panics
    ///
    /// If a step panics, on whichever thread.
    pub fn run<T: Task>(&self, task: T) -> T {
        let task: Box<dyn Any> = self.slot.run(Box::new(task), &self.parker);
        *task.downcast().expect("the slot returns the task that it was given")
    }
}

/// Wakes the thread of a [`Parker`], from any thread.
#[derive(Clone, Debug)]
pub struct Unparker(sync::Unparker);

impl Unparker {
    /// Wakes the thread if it sleeps. Otherwise its next wait returns immediately.
    pub fn unpark(&self) {
        self.0.unpark();
    }
}

/// The sending end of a queue, for any thread.
#[derive(Debug)]
pub struct Sender<T> {
    queue: crossbeam_channel::Sender<T>,
    // Fields are dropped in this order. The queue must be disconnected before the receiver wakes:
    // otherwise it would find an empty queue, and sleep again for ever.
    wakeup: WakeOnDrop,
    slot: Arc<Slot>,
}

/// Wakes the receiver when a sender is dropped: it may have been the last one.
#[derive(Clone, Debug)]
struct WakeOnDrop(Unparker);

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        self.0.unpark();
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self {
            queue: self.queue.clone(),
            wakeup: self.wakeup.clone(),
            slot: Arc::clone(&self.slot),
        }
    }
}

impl<T> Sender<T> {
    /// Sends `item`. Blocks while the queue is full.
    ///
    /// # Errors
    ///
    /// If the receiver was dropped. The error returns the item.
    pub fn send(&self, item: T) -> Result<(), SendError<T>> {
        self.queue.send(item)?;
        self.wakeup.0.unpark();
        Ok(())
    }

    /// Like [`send`](Self::send), but if the receiver sleeps in [`Parker::run`], runs a few steps
    /// of its task on this thread instead of waking it. The caller must hold no lock that a step
    /// takes.
    ///
    /// # Errors
    ///
    /// If the receiver was dropped. The error returns the item.
    pub fn send_and_run(&self, item: T) -> Result<(), SendError<T>> {
        self.queue.send(item)?;

        let WakeOnDrop(Unparker(owner)) = &self.wakeup;
        self.slot.step(owner);
        Ok(())
    }

    /// Sends `item` if the queue is not full.
    ///
    /// # Errors
    ///
    /// If the queue is full, or the receiver was dropped. The error returns the item.
    pub fn try_send(&self, item: T) -> Result<(), TrySendError<T>> {
        self.queue.try_send(item)?;
        self.wakeup.0.unpark();
        Ok(())
    }
}

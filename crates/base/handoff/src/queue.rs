//! One queue to one thread.

use std::time::{Duration, Instant};

use crossbeam_channel::{RecvError, RecvTimeoutError, TryRecvError};

use crate::parker::{Parker, Sender};

/// Creates an unbounded queue.
pub fn unbounded<T>() -> (Sender<T>, Receiver<T>) {
    let parker = Parker::new();
    let (sender, queue) = parker.unbounded();
    (sender, Receiver { queue, parker })
}

/// Creates a queue of at most `capacity` items. A sender blocks while the queue is full.
pub fn bounded<T>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    let parker = Parker::new();
    let (sender, queue) = parker.bounded(capacity);
    (sender, Receiver { queue, parker })
}

/// The receiving end, for one thread.
#[derive(Debug)]
pub struct Receiver<T> {
    queue: crossbeam_channel::Receiver<T>,
    parker: Parker,
}

impl<T> Receiver<T> {
    /// Returns the next item. Sleeps until there is one.
    ///
    /// # Errors
    ///
    /// If the queue is empty and every sender was dropped.
    pub fn recv(&self) -> Result<T, RecvError> {
        loop {
            match self.try_recv() {
                Ok(item) => return Ok(item),
                Err(TryRecvError::Disconnected) => return Err(RecvError),
                Err(TryRecvError::Empty) => self.parker.wait(),
            }
        }
    }

    /// Returns the next item. Sleeps until there is one, but no longer than `timeout`.
    ///
    /// # Errors
    ///
    /// If the timeout expires, or the queue is empty and every sender was dropped.
    pub fn recv_timeout(&self, timeout: Duration) -> Result<T, RecvTimeoutError> {
        // A timeout beyond the range of the clock means: without a limit.
        let Some(deadline) = Instant::now().checked_add(timeout) else {
            return Ok(self.recv()?);
        };

        // A wakeup may be left over from an item that was taken without waiting. So an empty queue
        // after a wait is no timeout yet: only the clock decides.
        loop {
            match self.try_recv() {
                Ok(item) => return Ok(item),
                Err(TryRecvError::Disconnected) => return Err(RecvTimeoutError::Disconnected),
                Err(TryRecvError::Empty) if Instant::now() >= deadline => {
                    return Err(RecvTimeoutError::Timeout);
                }
                Err(TryRecvError::Empty) => self.parker.wait_until(deadline),
            }
        }
    }

    /// Returns the next item without waiting.
    ///
    /// # Errors
    ///
    /// If the queue is empty. The error says whether every sender was dropped as well.
    pub fn try_recv(&self) -> Result<T, TryRecvError> {
        self.queue.try_recv()
    }

    /// Iterates over the items that are in the queue now.
    pub fn try_iter(&self) -> impl Iterator<Item = T> + '_ {
        self.queue.try_iter()
    }
}

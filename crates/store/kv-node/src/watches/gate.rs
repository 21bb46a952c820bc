//! [`Gate`]: keeps watches from a state that is not complete yet.
//!
//! A watch "from now" would begin in the past there. A node usually catches up within moments, so
//! calls wait for a short time before they fail and their clients try another node.

use std::time::Duration;

use kv_proto::{Outcome, RpcError};
use raft_core::Time;

use super::handle::{Message, reject};
use super::hub::Hub;

/// The maximum time that a call waits.
const MAX_WAIT_MILLIS: u64 = 2_000;

/// The maximum number of calls that wait.
const MAX_WAITING: usize = 4096;

pub(super) struct Gate {
    is_open: bool,
    waiting: Vec<Message>,
    /// When the waiting calls fail.
    deadline: Option<Time>,
}

impl Gate {
    pub(super) fn new(is_open: bool) -> Self {
        Self { is_open, waiting: Vec::new(), deadline: None }
    }

    pub(super) fn pass(&mut self, now: Time, message: Message, hub: &mut Hub) {
        match message {
            Message::Open => {
                self.is_open = true;
                self.deadline = None;
                for message in std::mem::take(&mut self.waiting) {
                    hub.handle(message);
                }
            }
            // All messages of clients wait, so that they keep their order.
            Message::Call { .. } | Message::Close(_) if !self.is_open => {
                let wait = Duration::from_millis(MAX_WAIT_MILLIS);
                self.deadline.get_or_insert(now + wait);
                self.waiting.push(message);
                if self.waiting.len() >= MAX_WAITING {
                    self.fail_all(&timed_out());
                }
            }
            message => hub.handle(message),
        }
    }

    /// Returns when [`expire`](Self::expire) is due.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.deadline
    }

    pub(super) fn expire(&mut self, now: Time) {
        if self.deadline.is_some_and(|at| at <= now) {
            self.fail_all(&timed_out());
        }
    }

    pub(super) fn fail_all(&mut self, why: &RpcError) {
        self.deadline = None;
        self.waiting.drain(..).for_each(|message| reject(message, why));
    }
}

fn timed_out() -> RpcError {
    RpcError::Timeout { waited_millis: MAX_WAIT_MILLIS, outcome: Outcome::NotApplied }
}

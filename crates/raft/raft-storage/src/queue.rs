//! [`LogQueue`]: requests that wait for a log. Reads overtake writes that do not concern them.
//!
//! A follower that has fallen behind gets its entries in pieces, which the leader reads back from
//! its log. If each piece of a mebibyte waited for all queued writes, it would take 0.4 s under a
//! load of large values, and the follower would not catch up until the load ended.

use std::collections::VecDeque;

use raft_core::{ReadLog, Write};

use crate::thread::LogRequest;

/// A queue of log requests.
///
/// 1. Requests leave the queue in arrival order, except that reads may overtake writes.
/// 2. A read overtakes only if no queued write changes anything up to its last entry, so its result
///    is the same either way.
#[derive(Debug, Default)]
pub struct LogQueue {
    in_order: VecDeque<LogRequest>,
    /// The reads that overtake everything in `in_order`.
    overtaking: VecDeque<ReadLog>,
}

impl LogQueue {
    /// Whether the queue is empty.
    pub fn is_empty(&self) -> bool {
        self.overtaking.is_empty() && self.in_order.is_empty()
    }

    /// Adds a request.
    pub fn push(&mut self, request: LogRequest) {
        match request {
            LogRequest::Read(read) if self.may_overtake(&read) => self.overtaking.push_back(read),
            _ => self.in_order.push_back(request),
        }
    }

    /// Removes and returns the next request.
    pub fn pop(&mut self) -> Option<LogRequest> {
        let read = self.overtaking.pop_front().map(LogRequest::Read);
        read.or_else(|| self.in_order.pop_front())
    }

    fn may_overtake(&self, read: &ReadLog) -> bool {
        self.in_order.iter().all(|request| match request {
            LogRequest::Write(write) => !concerns(write, read),
            LogRequest::Read(_) | LogRequest::Compact(_) | LogRequest::FreeRoom => true,
        })
    }
}

/// Whether the write may change an entry that is read.
fn concerns(write: &Write, read: &ReadLog) -> bool {
    let begins_within = |first: &raft_core::Entry| first.at.index <= read.last;
    write.reset.is_some() || write.entries.first().is_some_and(begins_within)
}

#[cfg(test)]
mod tests {
    use raft_core::{
        Entries, Entry, HardState, Index, Payload, PersistId, Position, ReadPurpose, Term,
    };

    use super::*;

    fn write_at(index: u64) -> LogRequest {
        let at = Position::new(Term::new(1), Index::new(index));
        write(None, Entry { at, payload: Payload::Noop }.into())
    }

    fn write(reset: Option<Position>, entries: Entries) -> LogRequest {
        LogRequest::Write(Write {
            id: PersistId::new(1),
            hard_state: HardState::default(),
            commit: Index::ZERO,
            reset,
            entries,
        })
    }

    fn read_to(last: u64) -> LogRequest {
        LogRequest::Read(ReadLog {
            purpose: ReadPurpose::Apply,
            first: Index::new(1),
            last: Index::new(last),
            max_bytes: 100,
        })
    }

    /// Returns the numbers of the requests in the order in which they leave the queue.
    fn order(requests: &[LogRequest]) -> Vec<usize> {
        let mut queue = LogQueue::default();
        requests.iter().cloned().for_each(|request| queue.push(request));

        let mut order = Vec::new();
        while let Some(request) = queue.pop() {
            order.extend(requests.iter().position(|it| *it == request));
        }
        assert!(queue.is_empty());
        order
    }

    #[test]
    fn a_read_goes_before_writes_behind_it_in_the_log() {
        assert_eq!(order(&[write_at(8), write_at(9), read_to(7)]), [2, 0, 1]);
        assert_eq!(order(&[write_at(8), read_to(7), write_at(9), read_to(6)]), [1, 3, 0, 2]);

        let compaction = LogRequest::Compact(Index::new(3));
        assert_eq!(order(&[compaction, LogRequest::FreeRoom, read_to(7)]), [2, 0, 1]);
        assert_eq!(order(&[write(None, Entries::empty()), read_to(7)]), [1, 0]);
    }

    #[test]
    fn a_read_waits_for_what_may_change_what_it_reads() {
        assert_eq!(order(&[write_at(8), write_at(7), read_to(7)]), [0, 1, 2]);

        let reset = write(Some(Position::ORIGIN), Entries::empty());
        assert_eq!(order(&[reset, read_to(7)]), [0, 1]);
    }
}

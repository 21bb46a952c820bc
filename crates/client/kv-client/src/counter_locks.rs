//! [`CounterLocks`]: lets the callers of one client update a counter one after the other.
//!
//! Of many concurrent compare-and-swaps, only one succeeds. Callers that take turns waste no
//! request, and none of them starves.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use kv_proto::Revision;

use crate::background::locked;

/// The value of a counter, and the revision that has written it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reading {
    pub(crate) value: i64,
    pub(crate) revision: Revision,
}

impl Reading {
    /// A counter whose key does not exist.
    pub(crate) const MISSING: Self = Self { value: 0, revision: Revision::ZERO };
}

/// The lock of a counter. It holds what the last caller has written.
type Lock = async_lock::Mutex<Reading>;

#[derive(Debug)]
struct Callers {
    count: usize,
    lock: Arc<Lock>,
}

/// The locks of the counters that have callers, by key.
#[derive(Debug, Default)]
pub(crate) struct CounterLocks(Mutex<HashMap<Vec<u8>, Callers>>);

/// Keeps the lock of a counter registered while a caller waits for it or holds it.
#[derive(Debug)]
pub(crate) struct Ticket<'a> {
    counter_locks: &'a CounterLocks,
    key: Vec<u8>,
    pub(crate) lock: Arc<Lock>,
}

impl CounterLocks {
    pub(crate) fn ticket(&self, key: Vec<u8>) -> Ticket<'_> {
        let mut keys = locked(&self.0);
        let callers = keys
            .entry(key.clone())
            .or_insert_with(|| Callers { count: 0, lock: Arc::new(Lock::new(Reading::MISSING)) });
        callers.count += 1;

        Ticket { counter_locks: self, key, lock: Arc::clone(&callers.lock) }
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let mut keys = locked(&self.counter_locks.0);
        if let Some(callers) = keys.get_mut(&self.key) {
            callers.count -= 1;
            if callers.count == 0 {
                keys.remove(&self.key);
            }
        }
    }
}

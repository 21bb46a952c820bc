//! [`Turns`]: lets the callers of one client update a key one after the other.
//!
//! Of many concurrent compare-and-swaps, only one succeeds. Callers that take turns waste no
//! request, and none of them starves.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use kv_proto::Revision;

use crate::background::locked;

/// The lock of a key. It holds the number that the last caller has written, and its revision.
type Lock = async_lock::Mutex<(i64, Revision)>;

/// The number of callers of a key, and its lock.
type Callers = (usize, Arc<Lock>);

/// The keys that have callers.
#[derive(Debug, Default)]
pub(crate) struct Turns(Mutex<HashMap<Vec<u8>, Callers>>);

/// A caller's interest in a key.
#[derive(Debug)]
pub(crate) struct Ticket<'a> {
    turns: &'a Turns,
    key: Vec<u8>,
    pub(crate) lock: Arc<Lock>,
}

impl Turns {
    pub(crate) fn ticket(&self, key: Vec<u8>) -> Ticket<'_> {
        let mut keys = locked(&self.0);
        let unknown = || (0, Arc::new(Lock::new((0, Revision::ZERO))));
        let (callers, lock) = keys.entry(key.clone()).or_insert_with(unknown);
        *callers += 1;
        Ticket { turns: self, key, lock: Arc::clone(lock) }
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let mut keys = locked(&self.turns.0);
        if let Some((callers, _)) = keys.get_mut(&self.key) {
            *callers -= 1;
            if *callers == 0 {
                keys.remove(&self.key);
            }
        }
    }
}

//! Stops a client at an exact step of its work, without its cooperation.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use super::relay::{Relay, carry_both_ways, copy};
use crate::wait_until;

/// A relay that evaluates a condition before it forwards anything. Once that holds, it holds back
/// everything until it is released or dropped.
#[derive(Debug)]
pub struct Tripwire {
    relay: Relay,
    state: Arc<State>,
}

#[derive(Debug, Default)]
struct State {
    has_tripped: AtomicBool,
    is_released: AtomicBool,
}

impl Tripwire {
    pub fn to(
        target: String,
        condition: impl Fn() -> bool + Clone + Send + Sync + 'static,
    ) -> Self {
        let state = Arc::<State>::default();
        let shared = Arc::clone(&state);
        let is_cut = move || {
            if shared.is_released.load(SeqCst) {
                return false;
            }
            if !shared.has_tripped.load(SeqCst) && condition() {
                shared.has_tripped.store(true, SeqCst);
            }
            shared.has_tripped.load(SeqCst)
        };

        let relay = Relay::start(target, move |client, node| {
            carry_both_ways(client, node, &is_cut, || copy(node, client, &is_cut))
        });
        Self { relay, state }
    }

    pub fn address(&self) -> String {
        self.relay.address()
    }

    #[track_caller]
    pub fn wait(&self) {
        wait_until("the tripwire", || self.state.has_tripped.load(SeqCst));
    }

    /// Delivers what was held back, even if its sender has died, and everything after it.
    pub fn release(&self) {
        self.state.is_released.store(true, SeqCst);
    }
}

impl Drop for Tripwire {
    fn drop(&mut self) {
        self.release();
    }
}

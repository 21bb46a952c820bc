//! Comparisons of states that are hashed in the background.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use raft_node::{Batch, StateMachine, StateStore, Typed, TypedState, View};
use serde::{Deserialize, Serialize};

use crate::probe::Gate;
use crate::{Cluster, TIMEOUT, wait_until};

/// Lets a test hold a state while it is being hashed.
#[derive(Default)]
struct Hashing {
    has_begun: AtomicBool,
    gate: Gate,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Count {
    value: u64,
    #[serde(skip)]
    hashing: Arc<Hashing>,
}

impl Count {
    fn slow_value(&self) -> u64 {
        self.hashing.has_begun.store(true, Ordering::SeqCst);
        self.hashing.gate.pass();
        self.value
    }
}

impl TypedState for Count {
    type Command = ();
    type Output = ();

    fn apply(&mut self, (): ()) {
        self.value += 1;
    }

    fn cheap_copy(&self) -> Option<Self> {
        Some(self.clone())
    }

    fn content_digest(&self) -> io::Result<u64> {
        Ok(self.slow_value())
    }
}

#[derive(Clone)]
struct Machine(Count);

impl StateMachine for Machine {
    type Answer = ();

    fn apply(&mut self, _: &[u8]) {
        self.0.value += 1;
    }

    fn save(&self, file: &mut impl Write) -> io::Result<()> {
        write!(file, "{}", self.0.value)
    }

    fn restore(file: &mut impl Read) -> io::Result<Self> {
        let value = io::read_to_string(file)?.parse().map_err(io::Error::other)?;
        Ok(Self(Count { value, ..Count::default() }))
    }

    fn snapshot_view(&self) -> View<'_> {
        View::of(self.clone())
    }

    fn content_digest(&self) -> io::Result<u64> {
        Ok(self.0.slow_value())
    }
}

/// Has the default digest.
struct Store(Count);

impl StateStore for Store {
    type Output = ();

    fn apply_committed(&mut self, batch: &Batch<'_>) -> io::Result<Vec<()>> {
        Ok(batch.commands().map(|_| self.0.value += 1).collect())
    }

    fn view(&self) -> io::Result<View<'_>> {
        let copy = self.0.clone();
        Ok(View::background(move |file| write!(file, "{}", copy.slow_value())))
    }

    fn load(&mut self, snapshot: &mut dyn Read, _: &[u8]) -> io::Result<()> {
        self.0.value = io::read_to_string(snapshot)?.parse().map_err(io::Error::other)?;
        Ok(())
    }
}

/// Checks that a command completes during a comparison, and does not change its result.
fn write_during_comparison<S: StateStore>(wrap: fn(Count) -> S) {
    let count = Count::default();
    let hashing = Arc::clone(&count.hashing);
    let cluster = Cluster::of(1, move |_| wrap(count.clone()), |it| it.timeout = TIMEOUT);
    let node = &cluster.nodes[&1];
    let command = Typed::<Count>::encode(None, &()).unwrap();
    node.propose(command.clone()).unwrap();
    let expected = node.read(|state| state.content_digest().unwrap()).unwrap();

    let comparison = std::thread::scope(|scope| {
        let closed = hashing.gate.close();
        hashing.has_begun.store(false, Ordering::SeqCst);
        let comparison = scope.spawn(|| node.compare_states().unwrap());
        wait_until("the state is being hashed", || hashing.has_begun.load(Ordering::SeqCst));

        node.propose(command).unwrap();
        drop(closed);
        comparison.join().unwrap()
    });
    assert_eq!(comparison.digests[&node.id()].unwrap().value, expected);
}

#[test]
fn a_comparison_blocks_no_write_to_a_store_with_a_background_view() {
    write_during_comparison(Store);
}

#[test]
fn a_comparison_blocks_no_write_to_a_state_machine_whose_view_is_a_copy() {
    write_during_comparison(Machine);
}

#[test]
fn a_comparison_blocks_no_write_to_a_typed_state_with_a_cheap_copy() {
    write_during_comparison(Typed::new);
}

#[test]
fn a_comparison_can_wait_longer_than_a_request() {
    let count = Count::default();
    let hashing = Arc::clone(&count.hashing);
    let empty = move |_: &_| Store(count.clone());
    let cluster = Cluster::of(1, empty, |it| it.timeout = Duration::from_secs(1));
    let node = &cluster.nodes[&1];

    // On a busy machine, any request may miss the short timeout.
    wait_until("only the longer comparison has a digest", || {
        std::thread::scope(|scope| {
            let closed = hashing.gate.close();
            let long = scope.spawn(|| node.compare_states_within(TIMEOUT / 4));

            // Two calls in a row hold the hash for twice the request timeout.
            let are_incomplete = (0..2).all(|_| {
                node.compare_states().is_ok_and(|it| it.to_string().contains("no member has"))
            });
            drop(closed);
            long.join().unwrap().is_ok_and(|it| it.is_equal()) && are_incomplete
        })
    });
}

/// Counts the views that were begun, and those that the node has cancelled.
#[derive(Default)]
struct Views {
    begun: AtomicUsize,
    cancelled: AtomicUsize,
}

/// A state that takes forever to hash.
struct Endless(Arc<Views>);

impl StateStore for Endless {
    type Output = ();

    fn apply_committed(&mut self, batch: &Batch<'_>) -> io::Result<Vec<()>> {
        Ok(batch.commands().map(|_| ()).collect())
    }

    fn view(&self) -> io::Result<View<'_>> {
        let views = Arc::clone(&self.0);
        Ok(View::background(move |file| {
            // A save of the state must finish.
            if std::thread::current().name() != Some("digest") {
                return Ok(());
            }

            views.begun.fetch_add(1, Ordering::SeqCst);
            while file.write_all(&vec![0; 1 << 16]).is_ok() {
                std::thread::sleep(Duration::from_millis(10));
            }
            views.cancelled.fetch_add(1, Ordering::SeqCst);
            Err(io::Error::other("cancelled"))
        }))
    }

    fn load(&mut self, _: &mut dyn Read, _: &[u8]) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_comparison_that_times_out_is_cancelled_on_every_member() {
    let views = Arc::new(Views::default());
    let shared = Arc::clone(&views);
    let cluster = Cluster::of(3, move |_| Endless(Arc::clone(&shared)), |it| it.timeout = TIMEOUT);
    let node = &cluster.nodes[&1];

    // The call fails until the cluster has a leader, and knows that all members support it.
    wait_until("a comparison", || node.compare_states_within(Duration::ZERO).is_ok());
    wait_until("every member has released its view", || {
        let cancelled = views.cancelled.load(Ordering::SeqCst);
        cancelled >= 3 && cancelled == views.begun.load(Ordering::SeqCst)
    });
}

//! The state machines of the examples, in simulated clusters.

#[allow(dead_code, reason = "only the state machine is tested here")]
#[path = "../examples/map.rs"]
mod example;
#[allow(dead_code, reason = "only the state machine is tested here")]
#[path = "../examples/ledger.rs"]
mod ledger;

use example::Map;
use ledger::{Ledger, Transfer};
use raft_node::Typed;

#[test]
fn all_nodes_have_the_same_map() {
    raft_node_sim::check(0..50, Map::default, |random| {
        format!("{}={}", random.below(5), random.below(100)).into_bytes()
    });
}

#[test]
fn all_nodes_have_the_same_ledger() {
    raft_node_sim::check(
        0..10,
        || Typed::new(Ledger::default()),
        |random| {
            let [from, to] = [(); 2].map(|()| random.pick(&["bank", "alice", "bob"]).to_owned());
            let (key, amount) = (random.below(30).to_string(), random.below(2));
            Typed::<Ledger>::encode(Some(&key), &Transfer { from, to, amount }).unwrap()
        },
    );
}

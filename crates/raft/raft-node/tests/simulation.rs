//! The state machines of the examples, in simulated clusters.

#[allow(dead_code, reason = "only the state machine is tested here")]
#[path = "../examples/map.rs"]
mod example;
#[allow(dead_code, reason = "only the state machine is tested here")]
#[path = "../examples/ledger.rs"]
mod ledger;
#[allow(dead_code, reason = "only the state machine is tested here")]
#[path = "../examples/ledger-v2.rs"]
mod ledger_v2;

use example::Map;
use ledger::{Ledger, Transfer};
use ledger_v2::Command;
use raft_node::Typed;
use raft_node_sim::Rng;

#[test]
fn all_nodes_have_the_same_map() {
    raft_node_sim::check(0..50, Map::default, |random| {
        format!("{}={}", random.below(5), random.below(100)).into_bytes()
    });
}

fn account(random: &mut Rng) -> String {
    random.pick(&["bank", "alice", "bob"]).to_owned()
}

fn transfer(random: &mut Rng) -> Vec<u8> {
    let transfer = Transfer { from: account(random), to: account(random), amount: random.below(2) };
    Typed::<Ledger>::encode(Some(&random.below(30).to_string()), &transfer).unwrap()
}

#[test]
fn all_nodes_have_the_same_ledger() {
    raft_node_sim::check(0..10, || Typed::new(Ledger::default()), transfer);
}

#[test]
fn the_ledger_can_be_upgraded_and_rolled_back() {
    let command = |random: &mut Rng| {
        let from = account(random);
        let to = account(random);
        let amount = random.below(2);
        let command = match random.below(4) {
            3 => Command::Close { close: from },
            fee => Command::Transfer { from, to, amount, fee: fee / 2 },
        };
        Typed::<ledger_v2::Ledger>::encode(Some(&random.below(99).to_string()), &command).unwrap()
    };
    raft_node_sim::check_upgrade(
        0..10,
        (|| Typed::new(Ledger::default()), transfer),
        (|| Typed::new(ledger_v2::Ledger::default()), command),
    );
}

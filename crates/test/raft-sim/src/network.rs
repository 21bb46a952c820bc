//! The network of a scenario.

use std::time::Duration;

use raft_node_sim::parts::network::{Fate, Observer};
pub(crate) use raft_node_sim::parts::network::{Lag, Links, MAX_NODES, Network};

use crate::coverage::{Coverage, Mark};
use crate::faults::{Fault, Faults};
use crate::scenario::{NetworkTraits, Scenario};

pub(crate) fn of(scenario: &Scenario) -> Network {
    let lateness = 4 * scenario.timing.election_max;
    with(scenario.seed, scenario.network, scenario.faults, lateness)
}

/// Returns a network with these traits, of which the rates count only if their kind of fault is on.
/// A message that is late may be so by about `lateness`.
pub(crate) fn with(
    seed: u64,
    traits: NetworkTraits,
    faults: Faults,
    lateness: Duration,
) -> Network {
    let if_on = |fault, per_mille| if faults.has(fault) { per_mille } else { 0 };
    let traits = NetworkTraits {
        loss_per_mille: if_on(Fault::Loss, traits.loss_per_mille),
        duplication_per_mille: if_on(Fault::Duplication, traits.duplication_per_mille),
        late_per_mille: if_on(Fault::Delays, traits.late_per_mille),
        ..traits
    };
    Network::new(seed, traits, !faults.has(Fault::Reordering), lateness)
}

impl Observer for Coverage {
    fn see(&mut self, fate: Fate) {
        self.reach(match fate {
            Fate::Lost => Mark::MessageLost,
            Fate::Duplicated => Mark::MessageDuplicated,
            Fate::Late => Mark::MessageLate,
            Fate::Overtaken => Mark::MessageOvertaken,
            Fate::HeldBack => Mark::MessageHeldBack,
        });
    }
}

//! Builds the initial state of a scenario.

use raft_core::{Input, NodeId, Ticket, Time};

use crate::disk::Disk;
use crate::drive::{Delivery, Drive};
use crate::history::History;
use crate::model::ClusterModel;
use crate::network::Network;
use crate::node::SOON;
use crate::scenario::Start;
use crate::state::State;

/// The first state of the scenario; none if a node refuses to start.
pub(crate) fn first_state(model: &ClusterModel) -> Option<State> {
    let empty = State {
        nodes: Vec::new(),
        network: Network::default(),
        history: History::default(),
        left: model.scenario.budget,
        changes_begun: 0,
        broken: None,
    };
    let state = quiesce(model, Drive::new(model, &empty).start()?)?;

    match model.scenario.start {
        Start::Empty => Some(state),
        Start::Led => led(model, &state),
        Start::Forked => forked(model, led(model, &state)?),
    }
}

/// `n1` is elected, everybody has its first entry, and knows that it is committed.
fn led(model: &ClusterModel, state: &State) -> Option<State> {
    let leader = NodeId::new(1);
    let elected = Drive::new(model, state).input(leader, Time::ZERO, Input::Campaign)?;
    let elected = quiesce(model, elected)?;
    let told = Drive::new(model, &elected).input(leader, SOON, Input::Wake)?;
    quiesce(model, told)
}

/// `n1` commits two commands and compacts its log. The other nodes lose everything, and `n2`
/// campaigns.
fn forked(model: &ClusterModel, mut state: State) -> Option<State> {
    let ahead = NodeId::new(1);
    // No later proposal has one of these numbers.
    for number in [61, 62] {
        let input = Input::ProposeOne(Ticket::new(number.into()), [number].into());
        state = quiesce(model, Drive::new(model, &state).input(ahead, Time::ZERO, input)?)?;
    }

    let mut compacted = state.node(ahead).disk.clone();
    compacted.compact();
    for id in model.scenario.ids() {
        state = quiesce(model, Drive::new(model, &state).restart(id, Disk::empty())?)?;
    }

    // `n1` returns only now, or its response to the pre-vote would show that term 1 is used.
    let state = Drive::new(model, &state).input(NodeId::new(2), Time::ZERO, Input::Campaign)?;
    Drive::new(model, &state).restart(ahead, compacted)
}

/// Completes all writes and delivers all messages, until the cluster is idle.
fn quiesce(model: &ClusterModel, mut state: State) -> Option<State> {
    loop {
        let busy = model.scenario.ids().find(|id| state.node(*id).disk.is_busy());
        let message = state.network.iter().next().cloned();
        state = match (busy, message) {
            (Some(id), _) => Drive::new(model, &state).persist(id)?,
            (None, Some(message)) => {
                Drive::new(model, &state).deliver(&message, Delivery::Final)?
            }
            (None, None) => return Some(state),
        };
    }
}

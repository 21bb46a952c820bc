//! Explores the state space of a scenario, and reports the result.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use stateright::{Checker, Expectation, HasDiscoveries, Model};

use crate::model::{Action, ClusterModel};
use crate::rules::Rule;
use crate::state::State;

/// Where to stop, if the end is not reached before.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The approximate maximum number of states, including revisited ones.
    pub states: Option<usize>,
    pub time: Option<Duration>,
    pub threads: usize,
    /// Breadth-first search finds shallow bugs early, but takes more memory.
    pub is_breadth_first: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Self { states: None, time: None, threads: 1, is_breadth_first: false }
    }
}

#[derive(Clone, Debug)]
pub struct Exploration {
    /// The number of visited states, including revisited ones.
    pub states: usize,
    pub unique_states: usize,
    /// The number of actions on the longest explored path.
    pub depth: usize,
    pub elapsed: Duration,
    /// Whether every state within the bounds was looked at.
    pub is_complete: bool,
    /// What must happen sometimes, and never did.
    pub missing: Vec<&'static str>,
    /// A violated rule, and the transcript that leads to the violation.
    pub counterexample: Option<(Rule, String)>,
}

pub fn explore(mut model: ClusterModel, limits: Limits) -> Exploration {
    let start = Instant::now();
    // The checker's own timeout needs a thread that waits for work, which a single one never does.
    model.deadline = limits.time.map(|time| start + time);

    let mut builder =
        model.checker().threads(limits.threads).finish_when(HasDiscoveries::AnyFailures);
    if let Some(states) = limits.states {
        builder = builder.target_state_count(states);
    }

    if limits.is_breadth_first {
        report(&builder.spawn_bfs().join(), limits, start)
    } else {
        report(&builder.spawn_dfs().join(), limits, start)
    }
}

fn report(checker: &impl Checker<ClusterModel>, limits: Limits, start: Instant) -> Exploration {
    let elapsed = start.elapsed();
    let mut discoveries = checker.discoveries();

    let is_missing = |property: &stateright::Property<ClusterModel>| {
        property.expectation == Expectation::Sometimes && !discoveries.contains_key(property.name)
    };
    let properties = checker.model().properties();
    let missing = properties.iter().filter(|property| is_missing(property));
    let missing = missing.map(|property| property.name).collect();

    let broken = Rule::ALL.into_iter().find(|rule| discoveries.contains_key(rule.name()));
    let counterexample = broken.and_then(|rule| {
        let path = discoveries.remove(rule.name())?;
        Some((rule, transcript(path.into_vec())))
    });

    let is_stopped = limits.states.is_some_and(|states| checker.state_count() >= states)
        || limits.time.is_some_and(|time| elapsed >= time);
    Exploration {
        states: checker.state_count(),
        unique_states: checker.unique_state_count(),
        depth: checker.max_depth(),
        elapsed,
        is_complete: !is_stopped && counterexample.is_none(),
        missing,
        counterexample,
    }
}

/// Each action, and the nodes that it changed.
fn transcript(path: Vec<(State, Option<Action>)>) -> String {
    let mut shown = String::new();
    let mut before: Option<State> = None;
    for (state, action) in path {
        for (at, node) in state.nodes.iter().enumerate() {
            if before.as_ref().is_none_or(|before| before.nodes[at] != *node) {
                // Writing to a string cannot fail.
                let _ = writeln!(shown, "    {node}");
            }
        }
        if let Some(action) = action {
            let _ = writeln!(shown, "{action}");
        }
        before = Some(state);
    }
    shown
}

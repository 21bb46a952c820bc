//! [`run`]: runs one scenario, and reports the result.

use crate::coverage::Coverage;
use crate::driver_mutations::Mistake;
use crate::scenario::Scenario;
use crate::violation::{Violation, catch_panics};
use crate::world::World;

#[derive(Clone, Debug)]
pub struct RunResult {
    /// The rule that was broken, if one was.
    pub result: Result<(), Violation>,
    pub steps: u64,
    /// How many operations the clients asked for.
    pub operations: usize,
    pub coverage: Coverage,
    /// Empty unless tracing was requested.
    pub trace: Vec<String>,
}

pub fn run(scenario: &Scenario, is_traced: bool) -> RunResult {
    Mistake::select(scenario.mistake);
    let mut world = World::new(scenario, is_traced);
    let result = catch_panics(|| world.run());
    RunResult {
        result,
        steps: world.steps,
        operations: world.clients.asked(),
        coverage: world.coverage,
        trace: world.trace.into_lines(),
    }
}

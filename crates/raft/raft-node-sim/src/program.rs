//! [`Program`]: one version of the state machine under test, without its types. So the nodes of one
//! cluster can run different versions.

use std::any::Any;
use std::fmt::Debug;
use std::io;

use raft_node::StateMachine;

use crate::parts::rng::Rng;
use crate::parts::violation::Violation;

pub(crate) struct Program<'a> {
    pub(crate) version: u16,
    empty: Box<dyn Fn() -> Box<dyn DynState> + 'a>,
    restore: fn(&[u8]) -> io::Result<Box<dyn DynState>>,
    /// Generates the next command of a client.
    pub(crate) command: &'a dyn Fn(&mut Rng) -> Vec<u8>,
    pub(crate) required_version: fn(&[u8]) -> u16,
    /// Checks that the other version reads all of a command of this one.
    pub(crate) check_readable: fn(&[u8]) -> Result<(), String>,
}

impl<'a> Program<'a> {
    pub(crate) fn new<S: StateMachine<Answer: Debug + PartialEq>, Other: StateMachine>(
        empty: &'a impl Fn() -> S,
        command: &'a impl Fn(&mut Rng) -> Vec<u8>,
    ) -> Self {
        Self {
            version: S::VERSION,
            empty: Box::new(|| Box::new(with_first_tick(empty()))),
            restore: |mut bytes| Ok(Box::new(S::restore(&mut bytes)?)),
            command,
            required_version: S::required_version,
            check_readable: crate::readability::check::<S, Other>,
        }
    }

    /// Returns the state after these commands.
    pub(crate) fn after(&self, commands: &[Vec<u8>]) -> Box<dyn DynState> {
        let mut state = (self.empty)();
        for command in commands {
            state.apply(command);
        }
        state
    }

    /// Returns the state that was saved as these bytes.
    pub(crate) fn restore(&self, bytes: &[u8]) -> Result<Box<dyn DynState>, Violation> {
        (self.restore)(bytes).map_err(|error| Violation {
            rule: "`restore` reads what `save` has written",
            detail: error.to_string(),
        })
    }
}

/// Starts the clock of a typed state, as a real leader does. Without the clock, a snapshot has no
/// fingerprints, and a restored node recognises only retries with identical bytes.
fn with_first_tick<S: StateMachine>(mut state: S) -> S {
    if let Some(tick) = S::TYPED.and_then(|hooks| hooks.first_tick()) {
        state.apply(&tick);
    }
    state
}

/// A [`StateMachine`] whose type is erased.
pub(crate) trait DynState {
    fn apply(&mut self, command: &[u8]) -> Box<dyn DynResult>;
    fn apply_batch(&mut self, commands: &[&[u8]]) -> Vec<Box<dyn DynResult>>;
    fn save(&self) -> Result<Vec<u8>, Violation>;
    fn save_view(&self) -> Result<Vec<u8>, Violation>;
    fn digest(&self) -> Result<u64, Violation>;
    /// Returns true for the error of a retry whose result a typed state has not kept.
    fn is_dropped(&self, result: &dyn DynResult) -> bool;
}

impl<S: StateMachine<Answer: Debug + PartialEq>> DynState for S {
    fn apply(&mut self, command: &[u8]) -> Box<dyn DynResult> {
        Box::new(StateMachine::apply(self, command))
    }

    fn apply_batch(&mut self, commands: &[&[u8]]) -> Vec<Box<dyn DynResult>> {
        let results = StateMachine::apply_batch(self, commands);
        results.into_iter().map(|result| Box::new(result) as _).collect()
    }

    fn save(&self) -> Result<Vec<u8>, Violation> {
        let mut bytes = Vec::new();
        written(StateMachine::save(self, &mut bytes))?;
        Ok(bytes)
    }

    fn save_view(&self) -> Result<Vec<u8>, Violation> {
        let mut bytes = Vec::new();
        written(self.snapshot_view().write(&mut bytes))?;
        Ok(bytes)
    }

    fn digest(&self) -> Result<u64, Violation> {
        written(self.content_digest())
    }

    fn is_dropped(&self, result: &dyn DynResult) -> bool {
        let result = (result as &dyn Any).downcast_ref();
        S::TYPED.zip(result).is_some_and(|(hooks, result)| hooks.is_dropped(result))
    }
}

/// Turns an error into a violation: the state is written to memory, so no I/O can fail.
fn written<T>(result: io::Result<T>) -> Result<T, Violation> {
    let rule = "`save` fails only on I/O errors";
    result.map_err(|error| Violation { rule, detail: error.to_string() })
}

/// The result of a command.
pub(crate) trait DynResult: Any + Debug {
    fn is_equal(&self, other: &dyn DynResult) -> bool;
}

impl<T: Any + Debug + PartialEq> DynResult for T {
    fn is_equal(&self, other: &dyn DynResult) -> bool {
        (other as &dyn Any).downcast_ref() == Some(self)
    }
}

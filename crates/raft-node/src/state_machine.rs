//! [`StateMachine`]: a state that fits into memory.

use std::io::{self, Read, Write};

/// An in-memory state machine. It is identical on every node, because each applies the same
/// commands in the same order.
///
/// [`apply`](Self::apply) must therefore be deterministic: it may not depend on a clock, random
/// numbers or the iteration order of a `HashMap`. The proposer puts such values into the command.
/// After a restart, commands may be replayed on top of the last saved state.
pub trait StateMachine: Sized + Send + 'static {
    /// The result of a command.
    type Answer: Send + 'static;

    /// Applies a committed command. The result is returned to the proposer.
    fn apply(&mut self, command: &[u8]) -> Self::Answer;

    /// Applies several commands, and returns their results in the same order. Implement it to share
    /// work between them.
    fn apply_batch(&mut self, commands: &[&[u8]]) -> Vec<Self::Answer> {
        commands.iter().map(|command| self.apply(command)).collect()
    }

    /// Writes a snapshot of the whole state. Commands wait until it returns. The node calls it when
    /// the log since the last snapshot has grown as large as the state, to allow compaction.
    ///
    /// # Errors
    ///
    /// If writing to `file` fails.
    fn save(&self, file: &mut impl Write) -> io::Result<()>;

    /// Reads a snapshot that [`save`](Self::save) wrote, on this node or another.
    ///
    /// # Errors
    ///
    /// If reading from `file` fails or its contents are invalid.
    fn restore(file: &mut impl Read) -> io::Result<Self>;
}

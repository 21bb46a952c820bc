//! Reads what the user supplies: standard input, the [`lines`] of a file, the [`words`] of a line.

pub(crate) mod lines;
pub(crate) mod statements;
pub(crate) mod words;

use std::io::{self, IsTerminal, Read, Write};

use kv_client::kv_proto::limits::MAX_FRAME_BYTES;

use crate::failure::Failure;

/// Whether standard input is available for a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Input {
    /// A command can read from standard input.
    Free,
    /// Standard input supplies something else, such as the commands of a script.
    Taken,
}

impl Input {
    /// Fails if standard input is taken. The error says `what` cannot be read, and gives an
    /// `example` of a command that works.
    pub(crate) fn expect_free(self, what: &str, example: &str) -> Result<(), Failure> {
        match self {
            Self::Free => Ok(()),
            Self::Taken => Err(Failure::Usage(format!(
                "cannot read {what} from standard input, which is already in use: run \
                 this as a separate command, as in: {example}"
            ))),
        }
    }

    /// Reads all of standard input, up to a size that no server accepts.
    pub(crate) fn read_value(self) -> Result<Vec<u8>, Failure> {
        self.expect_free("the value", "kv-cli put KEY - < FILE")?;

        let mut value = Vec::new();
        let max_bytes = MAX_FRAME_BYTES as u64 + 1;
        io::stdin().lock().take(max_bytes).read_to_end(&mut value).map_err(Failure::Input)?;
        Ok(value)
    }
}

pub(crate) fn can_ask() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Asks the person at the terminal, if there is one.
pub(crate) fn confirm(why: &str) -> bool {
    if !can_ask() {
        return false;
    }
    if write!(io::stderr(), "kv-cli: {why}\nContinue? [y/N] ").is_err() {
        return false;
    }

    let mut reply = String::new();
    if io::stdin().read_line(&mut reply).is_err() {
        return false;
    }
    matches!(&*reply.trim().to_lowercase(), "y" | "yes")
}

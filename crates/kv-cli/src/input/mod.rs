//! Reads what the user supplies: standard input, the [`lines`] of a file, the [`words`] of a line.

pub(crate) mod lines;
pub(crate) mod statements;
pub(crate) mod words;

use std::io::{self, Read};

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

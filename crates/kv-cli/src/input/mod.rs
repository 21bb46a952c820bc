//! Reads what the user supplies: standard input, the [`lines`] of a file, the [`words`] of a line.

pub(crate) mod lines;
pub(crate) mod words;

use std::env;
use std::io::{self, Read};
use std::path::PathBuf;

use kv_client::kv_proto::limits::MAX_FRAME_BYTES;

use crate::failure::Failure;

/// Returns the folder for what is kept between runs: in `$XDG_STATE_HOME` or `~/.local/state`.
pub(crate) fn state_directory() -> Option<PathBuf> {
    let state = match env::var_os("XDG_STATE_HOME") {
        Some(state) if !state.is_empty() => PathBuf::from(state),
        _ => env::home_dir()?.join(".local/state"),
    };
    Some(state.join("kv-cli"))
}

/// Whether standard input is available for a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Input {
    /// A command can read from it.
    Free,
    /// It already contains the commands.
    Taken,
}

impl Input {
    /// Fails if the commands come from standard input. The error names the thing that cannot, and a
    /// command that works.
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
        let most = MAX_FRAME_BYTES as u64 + 1;
        io::stdin().lock().take(most).read_to_end(&mut value).map_err(Failure::Input)?;
        Ok(value)
    }
}

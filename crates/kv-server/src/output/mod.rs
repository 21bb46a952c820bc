//! Standard output, standard error and the log.

pub mod console;
pub(crate) mod halt;
pub mod logging;

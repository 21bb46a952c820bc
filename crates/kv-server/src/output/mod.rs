//! Standard output, standard error and the log.

pub(crate) mod halt;
pub mod logging;
pub mod stdio;

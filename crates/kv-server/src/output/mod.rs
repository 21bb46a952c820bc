//! Standard output, standard error and the log.

pub mod console;
pub mod logging;

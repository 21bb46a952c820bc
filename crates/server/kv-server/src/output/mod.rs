//! Standard output, standard error, the log, and messages to a service manager.

pub(crate) mod halt;
pub mod logging;
pub(crate) mod service_manager;
pub mod stdio;

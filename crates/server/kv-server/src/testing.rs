//! The parts of a server, for the tests of this crate. They may change at any time.

pub use crate::output::halt::Halt;
pub use crate::startup::EarlyPorts;
pub use crate::system::SystemClock;
pub use crate::threads::WatchThread;

/// Returns true if the table of a data directory's entries has this name.
pub fn is_known_entry(name: &str) -> bool {
    kv_data_dir::names::role(name).is_some()
}

//! The parts of a server, for the tests of this crate. They may change at any time.

pub use crate::clients::{Bounds, Clients, FREE_HELD_BYTES, Listener, Services};
pub use crate::output::halt::Halt;
pub use crate::startup::Lobby;
pub use crate::system::SystemClock;
pub use crate::threads::WatchThread;

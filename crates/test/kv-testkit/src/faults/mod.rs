//! Faults of networks, disks and CPUs.
//!
//! Most network faults use relays inside the test, and need no privilege. [`SlowNetwork`] and
//! [`NameServer`] are for a process with its own namespaces. Disk faults
//! [`require`](crate::require()) their tools and privileges themselves.

mod log_damage;
mod name_server;
mod peers;
mod relay;
#[cfg(target_os = "linux")]
mod slow_network;
mod small_disk;
mod throttle;
mod tracer;
mod tripwire;
mod uplink;

pub use log_damage::{Damage, damage_log, flip_log_bit};
pub use name_server::NameServer;
pub(crate) use peers::PeerRelays;
pub use relay::Relay;
#[cfg(target_os = "linux")]
pub use slow_network::{Link, SlowNetwork};
pub use small_disk::SmallDisk;
pub use throttle::Throttle;
pub use tracer::{Tracer, with_slow_syncs};
pub use tripwire::Tripwire;
pub use uplink::Uplink;

/// A way in which a node or a client fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Kill,
    Pause,
    /// A node that is cut off from the other nodes still serves its clients.
    Cut,
}

impl Fault {
    pub const ALL: [Self; 3] = [Self::Kill, Self::Pause, Self::Cut];
}

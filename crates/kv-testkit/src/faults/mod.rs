//! Faults of networks and disks.
//!
//! Network faults use relays inside the test, and need no privilege. Disk faults
//! [`require`](crate::require()) their tools and privileges themselves.

mod log_damage;
mod peers;
mod relay;
mod small_disk;
mod tracer;
mod uplink;

pub use log_damage::{Damage, damage_log, flip_log_bit};
pub(crate) use peers::PeerRelays;
pub use small_disk::SmallDisk;
pub use tracer::Tracer;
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

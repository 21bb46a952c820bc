//! The parts of a node, for simulations and the tests of this crate. They may change at any time.

pub use crate::admission::{Admitted, Operation, admit};
pub use crate::clients::{Bounds, Clients, Elsewhere, FREE_HELD_BYTES, Listener, Reply};
pub use crate::cluster::settings::SettingsInForce;
pub use crate::config::{ClientPortTls, Members, Timing, TimingMode};
pub use crate::output::halt::Halt;
pub use crate::replica::{
    ApplyWork, Call, ClusterCommands, Deadline, Denied, Effect, Event, KvApplication,
    MemberAddresses, Notice, PendingQuery, Query, Replica, Request, RequestId, read_error,
};
pub use crate::snapshots::{
    OutboundSnapshots, Pieces, Received, StateFile, check_arrival, offer, position, read_members,
    write_members,
};
pub use crate::startup::Lobby;
pub use crate::startup::boot;
pub use crate::state::apply::KvBackend;
pub use crate::state::state_machine::{PendingRead, Read, StateMachine, version};
pub use crate::watches::{
    Answer, ClientId, Outlet, Search, Searcher, SteppedWatches, Unfetched, WatchCall, WatchThread,
    Watches,
};

//! Bugs that can be injected into the simulated driver of a replica, to test the checks.

use mutations::Level;

use crate::mistake::driver_mutations;

/// A mistake that a simulation of servers can find.
pub type Mistake = crate::mistake::Mistake<DriverMutation>;

driver_mutations! {
    /// A bug in the code that drives a replica.
    in Level::Servers:
    AnsweredUnapplied: "a write is answered when it is committed, before it is applied",
    FailureUntold: "a request that fails when leadership is lost is not answered",
    StoppedUntold: "a server that stops does not answer those who still wait",
    StaleRead: "a linearizable read is served as a stale one",
    ReadOvertakes: "a read is served before the entries that were handed out before it",
    CutUnsaved: "the log is cut where the state is applied and not saved yet",
    RoomUnheard: "that the log has room again is not heard",
    StateRoomUnheard: "that the state file has room again is not heard",
    FullPrefixHeardLate: "that a prefix has reached its quota is heard only now and then",
    InstallForgotten: "a snapshot is told as installed, and the old state goes on",
    InstallUnsynced: "a snapshot takes its place in a directory that is not synced",
    StateUnsynced: "files are never synced",
    NamesUnsynced: "directories are never synced",
    AppliedTwice: "a restart believes that less is applied than the state holds",
}

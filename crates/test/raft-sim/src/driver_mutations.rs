//! Bugs that can be injected into the core's driver and into simulated disks.

use mutations::Level;

use crate::mistake::driver_mutations;
use crate::scenario::MediumKind;

/// A mistake that a simulation of clusters can find.
pub type Mistake = crate::mistake::Mistake<DriverMutation>;

driver_mutations! {
    /// A mistake of what drives the core, or of the disk.
    in Level::Clusters:
    EarlyPersisted: "a sync is taken to cover the writes that came in meanwhile",
    IgnoredSyncError: "a write that failed is told as durable",
    NoFileSync: "files are never synced",
    NoDirectorySync: "directories are never synced",
    SplitWrite: "of a write, the entries may survive without the term and the vote",
    UnansweredRead: "entries that cannot be read at once are never read",
    ForgottenVote: "a restart forgets the vote",
    ForgottenTerm: "a restart goes by the term of the last entry",
    ForgottenStarts: "a restart forgets how often there was one",
    ForgottenMembers: "a restart goes by the members that the node was first told of",
    LostTail: "a restart forgets an entry that was not committed",
    Amnesia: "a node may come back with an empty disk, under its old name",
    CommittedOnRestart: "a restart takes its whole log for committed",
    DamageUnmarked: "a restart takes what a damage has left for all there was",
    VoteDamaged: "a repair of a damaged log forgets the vote",
    DamagedRecordKept: "a repair keeps the first damaged record, as it is",
    StaleRead: "reads are answered from the local state at once",
    SkippedEntry: "a node leaves out one entry when it applies",
    CutUnsaved: "the log is cut where the state is not saved yet",
    SnapshotWithoutMembers: "a snapshot is sent with the members that the cluster began with",
    AppliedTwice: "a restart applies again what its state holds already",
}

impl Mistake {
    /// Returns the log medium that this bug needs, if it needs a particular one.
    pub fn medium(self) -> Option<MediumKind> {
        match self {
            Self::Driver(mutation) => Some(mutation.medium()),
            Self::Product(mutation) => {
                // The model of a log neither opens nor repairs files. A model that is damaged loses
                // its end; what is left of files may be older than that.
                let needs_files = mutation.patch == "log" || mutation.name == "recovering-commits";
                needs_files.then_some(MediumKind::Disk)
            }
        }
    }
}

impl DriverMutation {
    /// Returns what the logs have to be kept on. Real logs would object to most of what models are
    /// made to forget; that they object to a vote taken back is what is to be seen.
    const fn medium(self) -> MediumKind {
        match self {
            Self::NoFileSync | Self::NoDirectorySync | Self::VoteDamaged => MediumKind::Disk,
            _ => MediumKind::Memory,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_mistake_is_found_by_its_name() {
        for mistake in Mistake::all() {
            assert_eq!(Mistake::named(&mistake.to_string()), Ok(mistake));
        }

        let early = Mistake::Driver(DriverMutation::EarlyPersisted);
        assert_eq!(early.to_string(), "early-persisted");

        let unknown = Mistake::named("no-such-mistake").expect_err("there is none");
        assert!(unknown.starts_with("unknown mistake \"no-such-mistake\": expected one of early-"));
    }
}

//! The start of a new timeline: the revision at which a restored or recovered cluster continues.
//!
//! Revisions are fencing tokens, so they must never fall. The new cluster starts above every
//! revision that the old one, or an earlier restore of the same backup, can have reached. No
//! cluster makes a million revisions a second, so it adds one for each microsecond since a time at
//! which the revision is known. Revisions should also stay below 10^14: some JSON encoders round
//! larger numbers.
//!
//! `restore` takes that time from the backup, and `recover` from the file that a running node keeps
//! (`revision_time`). They leave a [`Bump`] in the new data directory. The node reads it at its
//! start, and proposes the revision if it is the first leader. [`etcd_restore`] has the rule for
//! etcd's snapshots, which have no time.
//!
//! What this does not do: it does not order clusters that were made from different backups.

pub(crate) mod etcd_restore;
mod revision_time;

use std::fmt;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kv_data_dir::names::REVISION_BUMP;
use kv_data_dir::optional;
use kv_node::member_ids::MemberIds;
use kv_proto::{ClusterCommand, Revision};
use kv_store::{RevisionTime, Store, Timeline};
use log::warn;
use raft_core::NodeId;
use raft_driver::lifecycle::seed;
use raft_storage::{Tree, TreeError};

pub(crate) use revision_time::{Recorder, last_recorded};

use crate::config::Settings;

/// Added to the elapsed time, because it is measured with the clocks of two machines.
const MARGIN_MICROS: u64 = 1_000_000_000;

/// How far a recorded time may be in the future before one of the clocks counts as wrong.
const MAX_AHEAD_MICROS: u64 = MARGIN_MICROS / 2;

/// How far the revision of a new cluster is above that of its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bump {
    /// By the number that the operator has given.
    By(u64),
    /// By one for each microsecond since this time.
    Since(RevisionTime),
}

impl Bump {
    /// Reads the bump of a data directory. Returns `None` if it has none, or an invalid one.
    pub(crate) fn read(dir: &Path) -> Option<Self> {
        Self::read_file(&dir.join(REVISION_BUMP))
    }

    /// Writes the bump to a data directory, durably.
    pub(crate) fn write(self, dir: &Tree) -> Result<(), TreeError> {
        dir.replace(REVISION_BUMP, format!("{self}\n"))
    }

    fn read_file(file: &Path) -> Option<Self> {
        let text = optional::read_text(file)?;
        // Without the end of the line, a number may have lost digits.
        match text.strip_suffix('\n')?.split(' ').collect::<Vec<_>>()[..] {
            ["by", revisions] => Some(Self::By(revisions.parse().ok()?)),
            ["revision", revision, "at", micros] => Some(Self::Since(RevisionTime {
                revision: Revision::new(revision.parse().ok()?),
                unix_micros: micros.parse().ok()?,
            })),
            _ => None,
        }
    }

    /// Returns the first revision of a cluster whose state is at `current`. Returns `None` if the
    /// clock contradicts the recorded time.
    fn first_revision(self, current: Revision, now_micros: u64) -> Option<Revision> {
        let (base, distance) = match self {
            Self::By(revisions) => (current, revisions),
            Self::Since(time) if time.unix_micros > now_micros + MAX_AHEAD_MICROS => return None,
            // The state is ahead if it has changed since, perhaps by a jump such as an import.
            Self::Since(time) => {
                (current.max(time.revision), now_micros + MARGIN_MICROS - time.unix_micros)
            }
        };
        Some(Revision::new(base.get().saturating_add(distance)))
    }
}

impl fmt::Display for Bump {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::By(revisions) => write!(f, "by {revisions}"),
            Self::Since(time) => write!(f, "revision {} at {}", time.revision, time.unix_micros),
        }
    }
}

/// Returns the time `ago` before now, in microseconds since 1970.
pub(crate) fn unix_micros(ago: Duration) -> u64 {
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_1970.saturating_sub(ago).as_micros()).unwrap_or(0)
}

/// Returns the first revision of a new cluster whose state is at `current`, and a warning if that
/// had to be chosen without a usable bump.
pub(crate) fn first_revision(bump: Option<Bump>, current: Revision) -> (Revision, Option<String>) {
    first_revision_at(bump, current, unix_micros(Duration::ZERO))
}

fn first_revision_at(
    bump: Option<Bump>,
    current: Revision,
    now_micros: u64,
) -> (Revision, Option<String>) {
    if let Some(revision) = bump.and_then(|bump| bump.first_revision(current, now_micros)) {
        return (revision, None);
    }

    // No cluster is older than 1970. If a wrong clock returns less than the revision of the state,
    // the new timeline starts at a distance that is worth some days of writes.
    let current = current.get();
    let revision = if now_micros > current { now_micros } else { current.saturating_add(1 << 40) };

    let reason = match bump {
        Some(_) => "the recorded time of the data is ahead of this machine's clock",
        None => "the data has no recorded time",
    };
    let warning = format!(
        "{reason}, so revisions continue at {revision} or above, to exceed all earlier ones. Some \
         clients, such as those in Lua, round revisions of more than 14 digits and miss events; \
         for them, restore or recover the original data with --bump-revision"
    );
    (Revision::new(revision), Some(warning))
}

/// Returns the command that names the timeline of a restored cluster, if this node is its first
/// leader. `last_index` is the end of the node's log.
pub(crate) fn begin_timeline(
    settings: &Settings,
    store: &Store,
    last_index: u64,
) -> ClusterCommand {
    let (revision, warning) = first_revision(Bump::read(&settings.data_dir), store.revision());
    if let Some(warning) = warning
        && matches!(store.cluster().timeline, Timeline::Awaited)
    {
        warn!("{warning}");
    }

    // A cluster that is older than timelines gets one in its upgrade, and keeps its member IDs.
    // Its log tells, because the state may lack every entry.
    let is_upgraded = store.cluster().timeline == Timeline::Original && last_index > 0;
    let random = seed(NodeId::new(settings.node_id));
    let id = if is_upgraded { random } else { MemberIds::new_timeline(random) };
    ClusterCommand::BeginTimeline { id, revision }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;
    const THEN: u64 = 1_800_000_000 * SECOND;
    const SINCE: Bump =
        Bump::Since(RevisionTime { revision: Revision::new(500), unix_micros: THEN });

    fn first(bump: Option<Bump>, current: u64, now_micros: u64) -> (u64, bool) {
        let (revision, warning) = first_revision_at(bump, Revision::new(current), now_micros);
        (revision.get(), warning.is_some())
    }

    #[test]
    fn each_second_since_the_recorded_time_adds_a_million_revisions() {
        let (now, _) = first(Some(SINCE), 500, THEN);
        assert_eq!(now, 1_000_000_500);
        assert_eq!(first(Some(SINCE), 500, THEN + 60 * SECOND), (now + 60_000_000, false));
        assert_eq!(first(Some(SINCE), 500, THEN - 60 * SECOND), (now - 60_000_000, false));
        assert!(first(Some(SINCE), 500, THEN + 3 * 365 * 86_400 * SECOND).0 < 10_u64.pow(14));
        // A state that lacks entries, and one that has more.
        assert_eq!(first(Some(SINCE), 7, THEN).0, now);
        assert_eq!(first(Some(SINCE), 507, THEN).0, now + 7);
    }

    #[test]
    fn without_a_usable_time_revisions_still_rise_and_there_is_a_warning() {
        assert_eq!(first(None, 500, THEN), (THEN, true));
        assert_eq!(first(None, THEN, 5), (THEN + (1 << 40), true));
        let earlier = THEN - 3600 * SECOND;
        assert_eq!(first(Some(SINCE), 500, earlier), (earlier, true));
        assert_eq!(first(Some(Bump::By(7)), 500, 0), (507, false));
    }

    #[test]
    fn a_bump_is_read_back_unless_its_file_is_cut_short() {
        let dir = tempfile::tempdir().unwrap();
        for bump in [SINCE, Bump::By(1000)] {
            bump.write(&Tree::new(dir.path())).unwrap();
            assert_eq!(Bump::read(dir.path()), Some(bump));
            let text = bump.to_string();
            for length in 0..=text.len() {
                std::fs::write(dir.path().join(REVISION_BUMP), &text[..length]).unwrap();
                assert_eq!(Bump::read(dir.path()), None);
            }
        }
    }
}

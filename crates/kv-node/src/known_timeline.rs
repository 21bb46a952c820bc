//! [`KnownTimeline`]: what the state of this node says about the identity of its cluster.

use std::sync::{Arc, OnceLock};

use kv_proto::{Revision, TIMELINE_LEVEL};
use kv_store::{ClusterState, Timeline};

/// How a cluster was bootstrapped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Founding {
    /// With this timeline, before its first response.
    WithTimeline(u64),
    /// Below feature level 4, or from a backup: clients may know it by its cluster ID alone.
    Earlier,
}

/// The timeline as clients learn it. The apply thread records it before it sends any response from
/// a state that has it. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct KnownTimeline(Arc<Known>);

#[derive(Debug, Default)]
struct Known {
    id: OnceLock<u64>,
    founding: OnceLock<Founding>,
}

impl KnownTimeline {
    /// Returns the id of the timeline, once every member can name it.
    pub fn id(&self) -> Option<u64> {
        self.0.id.get().copied()
    }

    /// Returns how the cluster was bootstrapped, once the state shows it.
    pub fn founding(&self) -> Option<Founding> {
        self.0.founding.get().copied()
    }

    /// Records what a state at this revision shows.
    pub(crate) fn follow(&self, cluster: ClusterState, revision: Revision) {
        // A restored cluster has a timeline at a lower level too. But members that lack level 4
        // cannot name the timeline, and a client that knew it would reject them.
        if cluster.feature_level >= TIMELINE_LEVEL
            && let Some(id) = cluster.timeline.id()
        {
            self.0.id.get_or_init(|| id);
        }

        // At bootstrap, a leader raises the level and names the timeline before any other command.
        let has_past =
            revision > Revision::FRESH || (1..TIMELINE_LEVEL).contains(&cluster.feature_level);
        let founding = match cluster.timeline {
            Timeline::Founded(id) => Founding::WithTimeline(id),
            Timeline::Original if !has_past => return,
            Timeline::Original | Timeline::Awaited | Timeline::Named(_) => Founding::Earlier,
        };
        self.0.founding.get_or_init(|| founding);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_state_that_cannot_be_founded_later_has_an_earlier_founding() {
        use Founding::{Earlier, WithTimeline};
        for (timeline, feature_level, revision, id, founding) in [
            (Timeline::Original, 0, 1, None, None),
            (Timeline::Original, TIMELINE_LEVEL, 1, None, None),
            (Timeline::Founded(7), TIMELINE_LEVEL, 1, Some(7), Some(WithTimeline(7))),
            (Timeline::Original, 0, 2, None, Some(Earlier)),
            (Timeline::Original, 3, 1, None, Some(Earlier)),
            (Timeline::Awaited, 0, 1, None, Some(Earlier)),
            (Timeline::Named(7), 3, 1, None, Some(Earlier)),
            (Timeline::Named(7), TIMELINE_LEVEL, 1, Some(7), Some(Earlier)),
        ] {
            let known = KnownTimeline::default();
            let cluster = ClusterState { feature_level, timeline, ..ClusterState::default() };
            known.follow(cluster, Revision::new(revision));
            assert_eq!((known.id(), known.founding()), (id, founding), "{cluster:?}");
        }
    }
}

//! [`KnownTimeline`]: what the state of this node says about the identity of its cluster.

use std::sync::{Arc, OnceLock};

use kv_proto::{Revision, TIMELINE_LEVEL};
use kv_store::{ClusterState, Timeline};

use crate::member_ids::MemberIds;

/// How a cluster was bootstrapped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootstrapKind {
    /// With this timeline, before its first response.
    WithTimeline(u64),
    /// Below feature level 4, or from a backup: clients may know it by its cluster ID alone.
    WithoutTimeline,
}

/// The timeline as clients learn it. The apply thread records it before it sends any response from
/// a state that has it. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct KnownTimeline(Arc<Known>);

#[derive(Debug, Default)]
struct Known {
    id: OnceLock<u64>,
    bootstrap: OnceLock<(BootstrapKind, MemberIds)>,
}

impl KnownTimeline {
    /// Returns the id of the timeline, once the state has one.
    pub fn id(&self) -> Option<u64> {
        self.0.id.get().copied()
    }

    /// Returns how the cluster was bootstrapped, once the state shows it.
    pub fn bootstrap(&self) -> Option<BootstrapKind> {
        self.0.bootstrap.get().map(|(kind, _)| *kind)
    }

    /// Returns the IDs of etcd's API, which are final together with [`bootstrap`](Self::bootstrap).
    pub fn member_ids(&self) -> MemberIds {
        self.0.bootstrap.get().map_or_default(|(_, ids)| *ids)
    }

    /// Records what a state at this revision shows.
    pub(crate) fn follow(&self, cluster: ClusterState, revision: Revision) {
        if let Some(id) = cluster.timeline.id() {
            self.0.id.get_or_init(|| id);
        }

        // At bootstrap, a leader raises the level and names the timeline before any other command.
        let has_past =
            revision > Revision::FRESH || (1..TIMELINE_LEVEL).contains(&cluster.feature_level);
        let bootstrap = match cluster.timeline {
            Timeline::Founded(id) => BootstrapKind::WithTimeline(id),
            Timeline::Original if !has_past => return,
            Timeline::Awaited => return,
            Timeline::Original | Timeline::Named(_) => BootstrapKind::WithoutTimeline,
        };
        self.0.bootstrap.get_or_init(|| (bootstrap, MemberIds::of(cluster.timeline)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_state_that_cannot_be_founded_later_has_an_earlier_founding() {
        use BootstrapKind::{WithTimeline, WithoutTimeline};
        for (timeline, feature_level, revision, id, bootstrap) in [
            (Timeline::Original, 0, 1, None, None),
            (Timeline::Original, TIMELINE_LEVEL, 1, None, None),
            (Timeline::Founded(7), TIMELINE_LEVEL, 1, Some(7), Some(WithTimeline(7))),
            (Timeline::Original, 0, 2, None, Some(WithoutTimeline)),
            (Timeline::Original, 3, 1, None, Some(WithoutTimeline)),
            (Timeline::Awaited, 0, 1, None, None),
            (Timeline::Named(7), 3, 1, Some(7), Some(WithoutTimeline)),
            (Timeline::Named(7), TIMELINE_LEVEL, 1, Some(7), Some(WithoutTimeline)),
        ] {
            let known = KnownTimeline::default();
            let cluster = ClusterState { feature_level, timeline, ..ClusterState::default() };
            known.follow(cluster, Revision::new(revision));
            assert_eq!((known.id(), known.bootstrap()), (id, bootstrap), "{cluster:?}");
        }
    }
}

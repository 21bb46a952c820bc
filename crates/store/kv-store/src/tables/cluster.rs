//! The table of the cluster: its feature level and its timeline.

use kv_proto::Revision;

use crate::codec::{Cursor, put_number};

/// The feature level and the timeline of a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterState {
    /// The feature level. Every member can read all that the log may have up to this level. It
    /// never falls.
    pub feature_level: u32,
    pub timeline: Timeline,
    /// The revision at which the cluster reached feature level 3. Since then only the log compacts,
    /// so all replicas can read the same revisions. Before, each may have forgotten others.
    pub history_since: Revision,
    /// Whether an import is in progress. Other writes are rejected until it completes.
    pub is_importing: bool,
    /// Whether no lease expires, because renewals cannot be written.
    pub are_leases_frozen: bool,
}

/// How far a store is with an import.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ImportState {
    /// No import was in progress since the store was opened.
    NotStarted,
    /// The store is [importing](ClusterState::is_importing).
    InProgress,
    /// An import has completed since the store was opened.
    Ended,
}

/// Distinguishes clusters that began with the same state. Two bootstraps, or two restores of one
/// backup, are two clusters, although the members and the addresses may be the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Timeline {
    /// The cluster began with an empty state, and has not reached the feature level of timelines.
    #[default]
    Original,
    /// The cluster began with a backup or with the state of a survivor. Its first leader has yet to
    /// name the timeline.
    Awaited,
    /// The number that a leader chose for a restored cluster, or for one that was upgraded.
    Named(u64),
    /// The number that the first leader of a new cluster chose.
    Founded(u64),
}

impl Timeline {
    /// The number, if the timeline is named.
    pub fn id(self) -> Option<u64> {
        match self {
            Self::Named(id) | Self::Founded(id) => Some(id),
            Self::Original | Self::Awaited => None,
        }
    }
}

const ORIGINAL: u8 = 0;
const AWAITED: u8 = 1;
const NAMED: u8 = 2;
const FOUNDED: u8 = 3;

impl ClusterState {
    /// Encodes the table. It is empty for a cluster of level 0 with its original timeline.
    pub(crate) fn encode(self) -> Vec<u8> {
        let mut out = Vec::new();
        if self == Self::default() {
            return out;
        }

        put_number(u64::from(self.feature_level), &mut out);
        match self.timeline {
            Timeline::Original => out.push(ORIGINAL),
            Timeline::Awaited => out.push(AWAITED),
            Timeline::Named(_) => out.push(NAMED),
            Timeline::Founded(_) => out.push(FOUNDED),
        }
        out.extend(self.timeline.id().into_iter().flat_map(u64::to_le_bytes));

        // Nodes of earlier feature levels ignore these trailing fields.
        if self.history_since > Revision::ZERO || self.is_importing || self.are_leases_frozen {
            put_number(self.history_since.get(), &mut out);
            out.push(u8::from(self.is_importing));
        }
        if self.are_leases_frozen {
            out.push(1);
        }
        out
    }

    /// Decodes the table. Ignores bytes after the known fields, which a later release wrote: the
    /// feature level tells whether this release has to stop.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.is_empty() {
            return Some(Self::default());
        }

        let mut cursor = Cursor(bytes);
        let feature_level = u32::try_from(cursor.number()?).ok()?;
        let timeline = match cursor.byte()? {
            ORIGINAL => Timeline::Original,
            AWAITED => Timeline::Awaited,
            NAMED => Timeline::Named(cursor.array().map(u64::from_le_bytes)?),
            FOUNDED => Timeline::Founded(cursor.array().map(u64::from_le_bytes)?),
            _ => return None,
        };
        if cursor.is_empty() {
            return Some(Self { feature_level, timeline, ..Self::default() });
        }

        let history_since = Revision::new(cursor.number()?);
        let is_importing = cursor.byte()? != 0;
        let are_leases_frozen = cursor.byte().is_some_and(|byte| byte != 0);
        Some(Self { feature_level, timeline, history_since, is_importing, are_leases_frozen })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_comes_back_and_an_old_cluster_has_none() {
        assert_eq!(ClusterState::default().encode(), b"");
        for timeline in [Timeline::Original, Timeline::Awaited, Timeline::Named(u64::MAX)] {
            for feature_level in [0, 1, u32::MAX] {
                let state = ClusterState { feature_level, timeline, ..ClusterState::default() };
                let bytes = state.encode();
                assert_eq!(ClusterState::decode(&bytes), Some(state));
                for cut in 1..bytes.len() {
                    assert_eq!(ClusterState::decode(&bytes[..cut]), None);
                }
                let history_since = Revision::new(300);
                for is_importing in [false, true] {
                    let later = ClusterState { history_since, is_importing, ..state };
                    assert_eq!(ClusterState::decode(&later.encode()), Some(later));
                }
            }
        }
    }

    #[test]
    fn what_a_later_release_adds_is_passed_over() {
        let state = ClusterState {
            feature_level: 9,
            timeline: Timeline::Named(7),
            history_since: Revision::new(300),
            is_importing: false,
            are_leases_frozen: true,
        };
        let bytes = [state.encode(), vec![1, 2, 3]].concat();
        assert_eq!(ClusterState::decode(&bytes), Some(state));
    }
}

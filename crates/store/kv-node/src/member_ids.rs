//! [`MemberIds`]: the IDs under which etcd's API shows the members.
//!
//! Every new cluster has the nodes 1 to 3, so `etcdctl member remove 1` with the wrong endpoints
//! would remove a voter of another cluster. etcd's API therefore puts 20 bits of the cluster's
//! timeline in front of a node's ID. The node's ID stays readable at the end.
//!
//! Installers remember member IDs, so those of an existing cluster must not change in an upgrade.
//! A mark within the random timeline tells the clusters apart. Unlike a new field of the state, it
//! needs no feature level. One earlier cluster in 16 million has the mark by chance.

use kv_store::Timeline;

/// The mark is in the middle, because people and programs abbreviate a timeline to one of its ends.
const MARK: u64 = 0x0000_00e7_cd1d_0000;
const MARK_BITS: u64 = 0x0000_00ff_ffff_0000;

/// The half of an ID that a node's own number leaves free.
const UPPER: u64 = u64::MAX << 32;

/// jq and JavaScript round larger numbers. If IDs differed only at their ends, a script would then
/// take every member for the leader.
const EXACT: u64 = 1 << 53;

/// Translates between the IDs of nodes and those of etcd's API. By default, they are the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberIds {
    /// The upper half of every translated ID.
    prefix: u64,
}

impl MemberIds {
    /// Returns the timeline for a new cluster, from a random number.
    pub fn new_timeline(random: u64) -> u64 {
        MARK | (random & !MARK_BITS)
    }

    pub fn of(timeline: Timeline) -> Self {
        Self::of_timeline_id(timeline.id())
    }

    pub fn of_timeline_id(timeline: Option<u64>) -> Self {
        let Some(id) = timeline.filter(|id| id & MARK_BITS == MARK) else {
            return Self::default();
        };

        // The highest bit gives every ID the same length, and keeps the prefix from being 0.
        Self { prefix: ((id >> 12) & UPPER) | (EXACT >> 1) }
    }

    /// Returns the ID for a new node, given the highest one so far.
    pub fn after(highest: u64) -> u64 {
        // Next to an ID that was taken over from etcd, the two would be rounded to one number.
        highest.saturating_add(if highest < EXACT { 1 } else { 1 << 16 })
    }

    /// Translates an ID in either direction. A bare node ID thereby becomes one that no member has.
    /// An ID that was taken over from etcd stays, and so does 0, which stands for no member.
    pub fn translate(self, id: u64) -> u64 {
        let upper = id & UPPER;
        let is_translated = (upper == 0 || upper == self.prefix) && id != upper;
        if is_translated { id ^ self.prefix } else { id }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OF_ETCD: u64 = 0x8e9e_05c5_2164_694d;

    fn of_new_cluster(random: u64) -> MemberIds {
        MemberIds::of(Timeline::Founded(MemberIds::new_timeline(random)))
    }

    #[test]
    fn the_ids_of_a_new_cluster_never_change_and_translate_back() {
        let ids = of_new_cluster(0x1234_5678_9abc_def0);
        assert_eq!(ids.translate(3), 0x0011_2345_0000_0003);
        assert_ne!(of_new_cluster(u64::MAX).translate(3), ids.translate(3));

        for id in [0, 1, 1003, ids.prefix, ids.translate(3), OF_ETCD] {
            assert_eq!(ids.translate(ids.translate(id)), id);
        }
        assert_eq!([0, OF_ETCD].map(|id| ids.translate(id)), [0, OF_ETCD]);
    }

    #[test]
    fn both_ends_of_a_new_timeline_stay_random() {
        assert_eq!(MemberIds::new_timeline(0x1234_5678_9abc_def0), 0x1234_56e7_cd1d_def0);
    }

    #[test]
    fn an_earlier_cluster_keeps_its_ids() {
        for timeline in [Timeline::Original, Timeline::Founded(OF_ETCD), Timeline::Named(7)] {
            assert_eq!(MemberIds::of(timeline).translate(3), 3);
        }
    }
}

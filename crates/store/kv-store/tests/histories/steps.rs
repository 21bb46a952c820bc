//! The steps of a history, and how they are drawn.

use std::collections::BTreeMap;

use kv_proto::{Compact, Filters, LeaseCommand, LeaseId, Range};
use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::*;
use proptest::sample::{Index, select};

use crate::model::{self, Write, lease_id};
use crate::transactions::filters;

#[derive(Clone, Debug)]
pub(super) enum Step {
    Change(Change),
    /// The next write of a client, which lacks the answers of the last `unanswered` numbers. If it
    /// is delayed, it arrives only with a [`Step::Repeat`].
    Identified {
        client: u64,
        unanswered: u64,
        valid_millis: u64,
        is_delayed: bool,
        change: Change,
    },
    /// Another copy of an earlier write, or the question about its outcome.
    Repeat {
        write: Index,
        asks: bool,
    },
    Renew(Vec<LeaseId>),
    Tick(u64),
    Compact(Compact),
    /// Imports these keys with these leases. A key that exists and gets no lease is deleted.
    Import {
        keys: BTreeMap<Vec<u8>, Option<LeaseId>>,
        gap: u64,
        is_last: bool,
    },
    Read(Range, Filters),
    /// Reads the changes of the last revisions.
    Feed {
        revisions: u64,
        step_bytes: usize,
    },
    /// The state file gets everything that was applied.
    Save,
    /// The power fails after some writes of a save, and the log is replayed.
    Crash {
        writes: usize,
        seed: u64,
    },
    /// The store is replaced by its snapshot, and the log is replayed.
    Snapshot,
}

/// A write that can have an identity.
#[derive(Clone, Debug)]
pub(super) enum Change {
    Keys(Write),
    Grant(LeaseId, u64),
    Revoke(LeaseId),
}

impl Change {
    pub(super) fn borrowed(&self) -> kv_proto::Write<'_> {
        kv_proto::Write::Lease(match *self {
            Self::Keys(ref write) => return write.borrowed(),
            Self::Grant(id, ttl_millis) => LeaseCommand::Grant { id: Some(id), ttl_millis },
            Self::Revoke(id) => LeaseCommand::Revoke { id },
        })
    }
}

/// A history. Every other one begins with an import, which the other steps disturb.
pub(super) fn history() -> impl Strategy<Value = Vec<Step>> {
    let during = prop_oneof![import(false), grant().prop_map(Step::Change), step()];
    (option::of(vec(during, 0..15)), vec(step(), 1..200)).prop_map(|(during, rest)| {
        let Some(during) = during else { return rest };
        let empty = |is_last| vec![Step::Import { keys: BTreeMap::new(), gap: 0, is_last }];
        [empty(false), during, empty(true), rest].concat()
    })
}

fn step() -> impl Strategy<Value = Step> {
    // Sums of these often meet the end of a lease, an `until` or the ten minutes exactly.
    let millis = select(&[0, 1, 500, 500, 1000, 1000, 120_000, 600_000]);
    let valid = select(&[0, 1000, 120_000, 120_000, 120_000, 120_001]);
    let identified = (0..3u64, 0..12u64, valid, proptest::bool::weighted(0.3), change());
    prop_oneof![
        30 => change().prop_map(Step::Change),
        15 => identified.prop_map(|(client, unanswered, valid_millis, is_delayed, change)| {
            Step::Identified { client, unanswered, valid_millis, is_delayed, change }
        }),
        15 => any::<(Index, bool)>().prop_map(|(write, asks)| Step::Repeat { write, asks }),
        4 => vec(lease_id(), 0..3).prop_map(Step::Renew),
        8 => millis.prop_map(Step::Tick),
        3 => model::compact().prop_map(Step::Compact),
        1 => import(true),
        8 => (model::range(), filters()).prop_map(|(range, filters)| Step::Read(range, filters)),
        5 => (0..20u64, select(&[1, 1 << 20]))
            .prop_map(|(revisions, step_bytes)| Step::Feed { revisions, step_bytes }),
        4 => Just(Step::Save),
        2 => (0..20usize, any::<u64>()).prop_map(|(writes, seed)| Step::Crash { writes, seed }),
        1 => Just(Step::Snapshot),
    ]
    .boxed()
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        16 => model::write().prop_map(Change::Keys),
        4 => grant(),
        1 => lease_id().prop_map(Change::Revoke),
    ]
}

fn grant() -> impl Strategy<Value = Change> {
    (lease_id(), select(&[1000, 2000, 700_000])).prop_map(|(id, ttl)| Change::Grant(id, ttl))
}

fn import(is_last: bool) -> impl Strategy<Value = Step> {
    let keys = btree_map(vec(b'a'..=b'b', 1..3), option::weighted(0.3, lease_id()), 0..4);
    (keys, 0..3u64).prop_map(move |(keys, gap)| Step::Import { keys, gap, is_last })
}

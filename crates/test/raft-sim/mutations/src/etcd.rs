//! The bugs of correctness that etcd has recorded, each with the closest mistake here.
//! `cargo xtask sim --etcd-bugs` shows that all of them are found.

use self::Finder::{Clusters, Servers, Test};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finder {
    Clusters,
    Servers,
    /// An ordinary test: its program, and a part of its name.
    Test(&'static str, &'static str),
}

/// The simulation rarely crashes a node just after a compaction at a delete.
const CRASH: Finder = Test("store", "a_compaction_at_a_delete");

/// Compares the decisions on permissions with a model.
const MODEL: Finder = Test("store", "every_decision_agrees");

/// The bug with its number in etcd's tracker, the name of the mistake, and its finder.
pub const BUGS: [(&str, &str, Finder); 23] = [
    ("#20221: a watch from a future revision gets old events", "future-watch-starts-now", Servers),
    ("#15220: progress overtakes events", "progress-ahead", Servers),
    ("#15271: a watch goes back in time after a partition", "watch-rewound", Servers),
    ("#18089: compacting at a delete loses its event", "deletion-compacted", Servers),
    ("#19179: a watch from the compacted revision lacks a delete", "deletion-not-loaded", CRASH),
    ("#17529: a starved stream loses events", "starved-events-dropped", Servers),
    ("#17247: a cache repeats an event", "cached-events-repeated", Servers),
    ("#17780: a crash in compaction lowers the revision", "revision-from-keys", CRASH),
    ("#14685: a crash in defrag leaves a wrong revision", "collection-keeps-revision", Servers),
    ("#13766: the applied index is ahead of the data", "index-saved-first", Servers),
    ("#14370: a single node acknowledges before its sync", "leader-counts-unsaved", Clusters),
    ("#18667: a compacted read in a transaction splits members", "unheard-reads-skipped", Servers),
    ("#20418: a linearizable read is stale after a pause", "read-by-old-round", Clusters),
    (
        "#18055: two snapshots arrive at once",
        "second-snapshot",
        Test("raft", "nothing_moves_while"),
    ),
    ("#20271: a page of the database is broken", "frame-trusted", Test("store", "value_damaged")),
    ("#15247: a stuck old leader revokes all leases", "stuck-leader-counts", Servers),
    (
        "#14571: members differ on permissions",
        "switch-not-loaded",
        Test("store", "users_and_granters"),
    ),
    ("advisory: a method has no check", "method-unchecked", Test("store", "lost_a_race")),
    ("advisory: nested transactions are not checked", "nested-unchecked", MODEL),
    ("advisory: previous pairs are not checked", "previous-unchecked", MODEL),
    ("advisory: the leases of puts are not checked", "attach-unchecked", MODEL),
    ("advisory: a right to one key allows a watch to the end", "open-end-ignored", MODEL),
    ("jetcd applies a transaction twice", "repeated-as-new", Test("client", "under_its_identity")),
];

//! Mistakes in the product, made on purpose to see that the tests find them.
//!
//! The product has none of this in its code. The patches in this folder put the mistakes into a
//! copy of the sources, which `cargo xtask sim --mutations` makes and builds. In the copy, a
//! mistake is chosen at run time, so that one build has all of them:
//!
//! ```text
//! -        let answer = if has_voted {
//! +        let answer = if has_voted && !mutations::is_on("double-vote") {
//! ```
//!
//! A patch begins with a title, and a line for each of its mistakes: the name, and what is done
//! wrong. To add a mistake, write such a line, and a hunk that makes it, with the lines before and
//! after. The numbers in the hunk's first line need not be right. `setup.patch` has what the others
//! rely on.
//!
//! Mistakes of simulated drivers and disks need no patch: they are ordinary code of `raft-sim` and
//! `raft-model`.
//!
//! This crate is internal: its API may change in any release.

pub mod etcd;

use std::cell::Cell;
use std::sync::LazyLock;

/// The environment variable that names a mistake for all threads of a process: for ordinary tests.
pub const VARIABLE: &str = "MUTATION";

/// Whether the product can make these mistakes. `setup.patch` changes this in the copy.
pub const IN_PRODUCT: bool = false;

/// What the other patches rely on.
pub const SETUP: Patch = Patch {
    name: "setup",
    text: include_str!("../setup.patch"),
    // It has no mistakes.
    found_by: Level::Test,
};

/// The patches with the mistakes, in the order in which they are applied.
pub const PATCHES: [Patch; 27] = {
    use Level::{Clusters, Model, Nodes, Servers, Test};
    macro_rules! patch {
        ($name:literal, $found_by:expr) => {
            Patch {
                name: $name,
                text: include_str!(concat!("../", $name, ".patch")),
                found_by: $found_by,
            }
        };
    }
    [
        patch!("elections", Clusters),
        patch!("replication", Clusters),
        patch!("durability", Clusters),
        patch!("reads", Clusters),
        patch!("leases", Clusters),
        patch!("members", Clusters),
        patch!("transfers", Clusters),
        patch!("snapshots", Test),
        patch!("applying", Clusters),
        patch!("recovery", Clusters),
        patch!("lost-entries", Test),
        patch!("reserved-votes", Model),
        patch!("lost-history", Model),
        patch!("rollbacks", Test),
        patch!("log", Clusters),
        patch!("records", Test),
        patch!("full-disks", Servers),
        patch!("nodes", Nodes),
        patch!("life-cycle", Test),
        patch!("server", Servers),
        patch!("store", Servers),
        patch!("kv-node", Servers),
        patch!("state-file", Test),
        patch!("rights", Test),
        patch!("client", Test),
        patch!("bookkeeping", Test),
        patch!("new-leaders", Test),
    ]
};

/// The mistakes that an ordinary test finds, except those in [`etcd::BUGS`]. Each row has the
/// mistake's name, the test binary, and a part of the test's name.
pub const FOUND_BY_TESTS: [(&str, &str, &str); 28] = [
    ("leftover-believed", "operator", "a_careless_operator_on_loopback"),
    ("caller-adopted", "operator", "a_careless_operator_with_automatic"),
    ("listed-cluster-ignored", "decisions", "a_permission_never_outranks"),
    ("record-outranks-flags", "operator", "a_careless_operator_does_no_harm"),
    ("unlisted-called", "operator", "a_careless_operator_does_no_harm"),
    ("drill-believed", "operator", "a_careless_operator_does_no_harm"),
    ("recovery-ignored", "operator", "a_careless_operator_does_no_harm"),
    ("leftover-flag-obeyed", "operator", "a_careless_operator_does_no_harm"),
    ("silence-is-empty", "operator", "a_careless_operator_with_automatic"),
    ("unmet-seat-taken", "operator", "after_a_troubled_first_start"),
    ("record-unheeded", "operator", "a_careless_operator_does_no_harm"),
    ("absent-founder-ignored", "operator", "a_careless_operator_does_no_harm"),
    ("permission-implied", "operator", "a_careless_operator_does_no_harm"),
    ("everybody-follows", "operator", "after_a_troubled_first_start"),
    ("followers-race", "operator", "after_a_troubled_first_start"),
    ("permission-withheld", "operator", "a_fresh_installation"),
    ("emptied-founder-believed", "decisions", "a_founder_that_was_met_is_not_new"),
    ("record-concealed", "operator", "a_careless_operator_does_no_harm"),
    ("rejoin-unconfirmed", "operator", "a_careless_operator_does_no_harm"),
    ("loss-forgotten", "raft", "a_leader_counts_only_what_a_damaged_log_shares"),
    ("loss-unreported", "raft", "a_leader_reports_a_loss_that_an_append_finds"),
    ("rollback-confirms", "raft", "the_wait_for_a_member_outlasts_restarts"),
    ("copy-commits", "raft", "a_heartbeat_does_not_commit_replaced_entries"),
    ("read-below-commit", "raft", "a_node_ahead_of_its_leader_serves_no_read"),
    ("cancelled-watch-counted", "watch_costs", "stalled_watches_resume_even_if"),
    ("forgotten-client-counted", "store", "outcomes_go_when_the_client_has_them"),
    ("evicted-overhead-counted", "store", "the_log_continues_after_repeated_losses"),
    ("compacts-before-applying", "replica", "a_new_leader_compacts_only_when"),
];

#[derive(Clone, Copy, Debug)]
pub struct Patch {
    /// The name of the file, without its ending.
    pub name: &'static str,
    pub text: &'static str,
    /// The tests that find all of its mistakes.
    pub found_by: Level,
}

/// The kind of test that is expected to find a mistake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// The simulation of clusters in `raft-sim`.
    Clusters,
    /// The simulation of servers in `raft-sim`.
    Servers,
    /// The simulation of any state machine, `raft-node-sim`.
    Nodes,
    /// The model checker, `raft-model`.
    Model,
    /// A test that the patch itself brings along, or that [`etcd::BUGS`] or [`FOUND_BY_TESTS`]
    /// names.
    Test,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mutation {
    /// The name of the patch that makes it.
    pub patch: &'static str,
    pub name: &'static str,
    /// What the mutated code does wrong.
    pub what: &'static str,
}

impl Patch {
    /// Returns the mistakes that the text before the first hunk lists.
    pub fn mutations(&self) -> impl Iterator<Item = Mutation> + use<> {
        let patch = self.name;
        let head = self.text.lines().take_while(|line| !line.starts_with("diff "));
        head.filter_map(move |line| {
            let (name, what) = line.split_once(": ")?;
            let is_name = name.chars().all(|c| c.is_ascii_lowercase() || c == '-');
            is_name.then_some(Mutation { patch, name, what })
        })
    }
}

static OF_PROCESS: LazyLock<Option<String>> = LazyLock::new(|| std::env::var(VARIABLE).ok());

thread_local! {
    static CURRENT: Cell<Option<&'static str>> = Cell::new(OF_PROCESS.as_deref());
}

/// Selects the only mistake that this thread makes from now on. `None` turns mistakes off.
pub fn select(name: Option<&'static str>) {
    CURRENT.set(name);
}

/// Returns the mistake that this thread makes.
pub fn current() -> Option<&'static str> {
    CURRENT.get()
}

/// Returns whether this thread makes the mistake of this name.
#[inline]
pub fn is_on(name: &str) -> bool {
    CURRENT.get().is_some_and(|current| current == name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;

    #[test]
    fn every_patch_of_the_folder_is_applied() {
        let files = Path::new(env!("CARGO_MANIFEST_DIR")).read_dir().expect("this folder");
        let names = files.map(|file| file.expect("a file").file_name());
        let found: BTreeSet<_> = names
            .filter_map(|name| Some(name.to_str()?.strip_suffix(".patch")?.to_owned()))
            .collect();
        let applied = PATCHES.iter().chain([&SETUP]).map(|patch| patch.name.to_owned());
        assert_eq!(found, applied.collect());
    }

    #[test]
    fn a_patch_makes_the_mistakes_that_it_lists() {
        for patch in PATCHES {
            let listed: BTreeSet<_> = patch.mutations().map(|mutation| mutation.name).collect();
            let added = patch.text.lines().filter(|line| line.starts_with('+'));
            let made: BTreeSet<_> = added
                .flat_map(|line| line.split("is_on(\"").skip(1))
                .filter_map(|rest| rest.split('"').next())
                .collect();
            assert_eq!(listed, made, "{}.patch", patch.name);
        }
    }

    #[test]
    fn every_bug_of_etcd_has_a_mistake() {
        for (bug, name, _) in etcd::BUGS {
            assert!(PATCHES.iter().flat_map(Patch::mutations).any(|it| it.name == name), "{bug}");
        }
    }

    #[test]
    fn no_two_mistakes_have_one_name() {
        let names: Vec<_> = PATCHES.iter().flat_map(Patch::mutations).map(|it| it.name).collect();
        let different: BTreeSet<_> = names.iter().collect();
        assert_eq!(different.len(), names.len());
    }

    #[test]
    fn one_mistake_at_a_time_is_made() {
        assert!(!is_on("double-vote"));
        select(Some("double-vote"));
        assert!(is_on("double-vote") && !is_on("stale-takeover"));
        select(None);
        assert!(!is_on("double-vote"));
    }
}

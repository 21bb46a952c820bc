//! The rejoin of an emptied member.

use std::fs;

use raft_core::{HardState, Term};
use raft_driver::lifecycle::{Markers, Rejoin};
use raft_storage::{Log, Tree};

use super::fixtures::{log_options, start};
use super::harness::Harness;
use super::{Checked, Outcome, Procedure, ensure};
use crate::config::state_file;

/// The highest term of the other members.
const TERM: Term = Term::new(7);

pub(super) struct Rejoining;

impl Procedure for Rejoining {
    fn set_up(&self, _dir: &Tree) {}

    fn run(&self, dir: &Tree) -> Checked {
        if Markers::on(dir).has_usable_log() {
            return Ok(());
        }

        let rejoin = Rejoin::begin_on(dir, &state_file(dir.path()))?;
        Ok(rejoin.finish_with(&log_options(), |_| Ok(TERM))?)
    }

    fn check(&self, dir: &Tree) -> Checked<Outcome> {
        let HardState { term, vote, recovering, .. } =
            raft_storage::verify(dir)?.recovered.hard_state;
        ensure(term == TERM && vote.is_some() && recovering, "the node could vote twice")?;

        start(dir)?;
        Ok(Outcome::New)
    }
}

/// Gives up a rejoin that has stored its term. The variants are the plans of the next start.
enum Abandon {
    ThenJoin,
    ThenRejoin,
}

impl Procedure for Abandon {
    fn set_up(&self, dir: &Tree) {
        Rejoining.run(dir).unwrap();
        fs::write(dir.join("rejoining"), "").unwrap();
    }

    fn run(&self, dir: &Tree) -> Checked {
        Ok(Rejoin::abandon_on(dir)?)
    }

    fn resume(&self, dir: &Tree) -> Checked {
        match self {
            Self::ThenJoin => self.run(dir),
            Self::ThenRejoin => Rejoining.run(dir),
        }
    }

    fn check(&self, dir: &Tree) -> Checked<Outcome> {
        if matches!(self, Self::ThenRejoin) && Markers::on(dir).has_usable_log() {
            return Rejoining.check(dir);
        }

        ensure(!Rejoin::is_unfinished(dir.path()), "the next start would remove the new log")?;
        let (_, recovered) = Log::open(dir.clone(), &log_options())?;
        ensure(recovered.hard_state == HardState::default(), "the abandoned term remains")?;
        Ok(Outcome::New)
    }
}

#[test]
fn no_node_starts_from_a_rejoin_without_its_term() {
    let mut harness = Harness::new(&Rejoining);

    harness.assert_survives_faults();
    harness.assert_catches_removed_sync_of(&[".", "data"]);
}

#[test]
fn an_abandoned_rejoin_leaves_no_part_of_its_log() {
    for procedure in [Abandon::ThenJoin, Abandon::ThenRejoin] {
        let mut harness = Harness::new(&procedure);

        harness.assert_survives_faults();
        harness.assert_catches_removed_sync_of(&["data"]);
    }
}

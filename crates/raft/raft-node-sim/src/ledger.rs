//! [`Ledger`]: the log as it was applied, and for each version of the program a copy of the
//! state that applies each entry once. Nodes and their results are compared with their version's.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::{ClusterConfig, Command, Entry, Index, Payload};
use raft_node::simulation::NodeCommand;

use crate::parts::violation::{Checked, check};
use crate::program::{DynResult, DynState};

/// How many bytes there are before a command in the log: the number of its request.
const NUMBER_BYTES: usize = 8;

pub(crate) struct Ledger {
    /// Indexed by program. `None` for a version that no node runs any more.
    references: Vec<Option<Reference>>,
    /// The members after the last entry.
    pub(crate) cluster: ClusterConfig,
    entries: Vec<Entry>,
    /// Where each request was applied.
    applied: BTreeMap<usize, Index>,
    /// Requests that a client knows to have no effect.
    rejected: BTreeSet<usize>,
}

/// The reference copy of the state for one version of the program.
struct Reference {
    state: Box<dyn DynState>,
    /// One outcome for each log entry.
    history: Vec<Outcome>,
}

/// The outcome of applying one entry to a reference copy.
struct Outcome {
    /// The digest of the state after the entry.
    digest: u64,
    /// The result, if the entry is a command.
    result: Option<Box<dyn DynResult>>,
}

/// The index of a node, and the index of the program that the node runs.
type Runner = (usize, usize);

/// Encodes a command for the log, prefixed with the number of its request.
pub(crate) fn envelope(number: usize, command: &[u8]) -> Command {
    NodeCommand::for_state(&[&(number as u64).to_le_bytes(), command].concat())
}

/// Decodes an [`envelope`] into its request number and command. Returns `None` for other entries.
pub(crate) fn command(entry: &Entry) -> Option<(usize, &[u8])> {
    let Payload::Command(command) = &entry.payload else { return None };
    let Ok(NodeCommand::ForState(command)) = NodeCommand::decode(command) else { return None };
    let (number, command) = command.split_first_chunk::<NUMBER_BYTES>()?;
    Some((usize::try_from(u64::from_le_bytes(*number)).ok()?, command))
}

impl Ledger {
    pub(crate) fn new(
        states: impl Iterator<Item = Box<dyn DynState>>,
        cluster: ClusterConfig,
    ) -> Self {
        Self {
            references: states
                .map(|state| Some(Reference { state, history: Vec::new() }))
                .collect(),
            cluster,
            entries: Vec::new(),
            applied: BTreeMap::new(),
            rejected: BTreeSet::new(),
        }
    }

    /// Stops following the log with this program, which cannot read the commands to come.
    pub(crate) fn retire(&mut self, program: usize) {
        self.references[program] = None;
    }

    fn known(&self, program: usize, at: Index) -> Option<&Outcome> {
        self.references[program].as_ref()?.history.get(offset(at))
    }

    /// Returns the last index that any node has applied.
    pub(crate) fn last(&self) -> Index {
        Index::new(self.entries.len() as u64)
    }

    /// Checks an entry that a node applies. The first node to apply an entry extends the ledger.
    pub(crate) fn apply(&mut self, node: usize, entry: &Entry) -> Checked {
        let offset = offset(entry.at.index);
        if let Some(known) = self.entries.get(offset) {
            return check(known == entry, "all nodes apply the same log", || {
                format!("node {} applies {} instead of {}", node + 1, entry.at, known.at)
            });
        }

        check(offset == self.entries.len(), "entries are applied in order", || {
            format!("node {} applies {} after {}", node + 1, entry.at, self.last())
        })?;
        if let Some((number, _)) = command(entry) {
            let is_new = self.applied.insert(number, entry.at.index).is_none();
            check(is_new, "a command is applied once", || format!("#{number} was applied twice"))?;
            self.check_rejected(number)?;
        }

        if let Payload::Config(cluster) = &entry.payload {
            self.cluster.clone_from(cluster);
        }
        for Reference { state, history } in self.references.iter_mut().flatten() {
            let result = command(entry).map(|(_, command)| state.apply(command));
            history.push(Outcome { digest: state.digest()?, result });
        }
        self.entries.push(entry.clone());
        Ok(())
    }

    /// Compares a node's result for the command at this index with the reference.
    pub(crate) fn check_result(
        &self,
        (node, program): Runner,
        at: Index,
        result: &dyn DynResult,
    ) -> Checked {
        let known = self.known(program, at).and_then(|outcome| outcome.result.as_deref());

        // Each version drops results by its own sizes and limits, and snapshots pass the losses on.
        let is_upgrade = self.references.len() > 1;
        if is_upgrade
            && let Some(Reference { state, .. }) = &self.references[program]
            && known.is_some_and(|known| state.is_dropped(known) || state.is_dropped(result))
        {
            return Ok(());
        }

        check(
            known.is_some_and(|known| known.is_equal(result)),
            "a command has the same result on every node",
            || {
                let command = self.entries.get(offset(at)).and_then(command);
                let command = command.map_or(&[][..], |(_, command)| command).escape_ascii();
                let known =
                    known.map_or_else(|| "nothing".to_owned(), |known| format!("{known:?}"));
                format!(
                    "node {} returns {result:?} for \"{command}\", but another copy of the state \
                 returned {known}. {ADVICE}",
                    node + 1
                )
            },
        )
    }

    /// Compares a node's state after the entries up to `at` with the reference.
    pub(crate) fn check_state(
        &self,
        (node, program): Runner,
        at: Index,
        state: &dyn DynState,
    ) -> Checked {
        let known = self.known(program, at).map(|outcome| outcome.digest);
        let upgrade = if self.references.len() > 1 { UPGRADE_ADVICE } else { "" };
        check(known == Some(state.digest()?), "the same commands lead to the same state", || {
            format!(
                "the state of node {} after {at} entries differs from that of another copy. \
                 {upgrade}{ADVICE}",
                node + 1
            )
        })
    }

    /// Records that a client was told that its command has no effect.
    pub(crate) fn reject(&mut self, number: usize) -> Checked {
        self.rejected.insert(number);
        self.check_rejected(number)
    }

    fn check_rejected(&self, number: usize) -> Checked {
        let is_sound = !(self.rejected.contains(&number) && self.applied.contains_key(&number));
        check(is_sound, "a rejected command has no effect", || format!("#{number} was applied"))
    }
}

/// What to look for when two copies of the state differ.
pub(crate) const ADVICE: &str = "`apply` must be deterministic: no clock, no random numbers, no \
    iteration order of a `HashMap`. `save` must write the whole state, and equal states as equal \
    bytes unless you implement `content_digest`";

const UPGRADE_ADVICE: &str = "Both versions must apply an old command in the same way, and a new \
    part of the state may change only through new commands. ";

/// Returns the offset of a log index in `entries` and `history`.
fn offset(index: Index) -> usize {
    usize::try_from(index.get() - 1).unwrap_or(usize::MAX)
}

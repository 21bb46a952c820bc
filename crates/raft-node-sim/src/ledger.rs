//! [`Ledger`]: the log as it was applied, and for each version of the program a copy of the
//! state that applies each entry once. Nodes and their results are compared with their version's.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::{ClusterConfig, Command, Entry, Index, Payload};
use raft_node::simulation::NodeCommand;

use crate::parts::violation::{Checked, check};
use crate::program::{Answer, State};

/// How many bytes there are before a command in the log: the number of its request.
const NUMBER_BYTES: usize = 8;

pub(crate) struct Ledger {
    /// By the place of their program. `None` for one that no node runs any more.
    references: Vec<Option<Reference>>,
    /// The members after the last entry.
    pub(crate) cluster: ClusterConfig,
    entries: Vec<Entry>,
    /// Where each request was applied.
    applied: BTreeMap<usize, Index>,
    /// Requests that a client knows to have no effect.
    refused: BTreeSet<usize>,
}

struct Reference {
    state: Box<dyn State>,
    /// The digest of the state after each entry, and the result if that is a command.
    history: Vec<(u64, Option<Box<dyn Answer>>)>,
}

/// The place of a node, and that of its program.
type Runner = (usize, usize);

/// Returns a command as it is in the log.
pub(crate) fn envelope(number: usize, command: &[u8]) -> Command {
    NodeCommand::for_state(&[&(number as u64).to_le_bytes(), command].concat())
}

/// Returns the request and the command of an entry, if it is one.
pub(crate) fn command(entry: &Entry) -> Option<(usize, &[u8])> {
    let Payload::Command(command) = &entry.payload else { return None };
    let Ok(NodeCommand::ForState(command)) = NodeCommand::decode(command) else { return None };
    let (number, command) = command.split_first_chunk::<NUMBER_BYTES>()?;
    Some((usize::try_from(u64::from_le_bytes(*number)).ok()?, command))
}

impl Ledger {
    pub(crate) fn new(
        states: impl Iterator<Item = Box<dyn State>>,
        cluster: ClusterConfig,
    ) -> Self {
        Self {
            references: states
                .map(|state| Some(Reference { state, history: Vec::new() }))
                .collect(),
            cluster,
            entries: Vec::new(),
            applied: BTreeMap::new(),
            refused: BTreeSet::new(),
        }
    }

    /// Stops following the log with this program, which cannot read the commands to come.
    pub(crate) fn retire(&mut self, program: usize) {
        self.references[program] = None;
    }

    fn known(&self, program: usize, at: Index) -> Option<&(u64, Option<Box<dyn Answer>>)> {
        self.references[program].as_ref()?.history.get(place(at))
    }

    /// Returns the last index that any node has applied.
    pub(crate) fn last(&self) -> Index {
        Index::new(self.entries.len() as u64)
    }

    /// A node applies this entry.
    pub(crate) fn apply(&mut self, node: usize, entry: &Entry) -> Checked {
        let place = place(entry.at.index);
        if let Some(known) = self.entries.get(place) {
            return check(known == entry, "all nodes apply the same log", || {
                format!("node {} applies {} instead of {}", node + 1, entry.at, known.at)
            });
        }
        check(place == self.entries.len(), "entries are applied in order", || {
            format!("node {} applies {} after {}", node + 1, entry.at, self.last())
        })?;
        if let Some((number, _)) = command(entry) {
            let is_new = self.applied.insert(number, entry.at.index).is_none();
            check(is_new, "a command is applied once", || format!("#{number} was applied twice"))?;
            self.check_refused(number)?;
        }
        if let Payload::Config(cluster) = &entry.payload {
            self.cluster.clone_from(cluster);
        }
        for Reference { state, history } in self.references.iter_mut().flatten() {
            let answer = command(entry).map(|(_, command)| state.apply(command));
            history.push((state.digest()?, answer));
        }
        self.entries.push(entry.clone());
        Ok(())
    }

    /// A node has answered the command at this index.
    pub(crate) fn check_answer(
        &self,
        (node, program): Runner,
        at: Index,
        answer: &dyn Answer,
    ) -> Checked {
        let known = self.known(program, at).and_then(|(_, answer)| answer.as_deref());
        check(
            known.is_some_and(|known| known.is_equal(answer)),
            "a command has the same result on every node",
            || {
                let command = self.entries.get(place(at)).and_then(command);
                let command = command.map_or(&[][..], |(_, command)| command).escape_ascii();
                let known =
                    known.map_or_else(|| "nothing".to_owned(), |known| format!("{known:?}"));
                format!(
                    "node {} returns {answer:?} for \"{command}\", but another copy of the state \
                 returned {known}. {ADVICE}",
                    node + 1
                )
            },
        )
    }

    /// A node has this state after the entries up to `at`.
    pub(crate) fn check_state(
        &self,
        (node, program): Runner,
        at: Index,
        state: &dyn State,
    ) -> Checked {
        let known = self.known(program, at).map(|(digest, _)| *digest);
        let upgrade = if self.references.len() > 1 { UPGRADE_ADVICE } else { "" };
        check(known == Some(state.digest()?), "the same commands lead to the same state", || {
            format!(
                "the state of node {} after {at} entries differs from that of another copy. \
                 {upgrade}{ADVICE}",
                node + 1
            )
        })
    }

    /// A client gets the answer that its command has no effect.
    pub(crate) fn refuse(&mut self, number: usize) -> Checked {
        self.refused.insert(number);
        self.check_refused(number)
    }

    fn check_refused(&self, number: usize) -> Checked {
        let is_sound = !(self.refused.contains(&number) && self.applied.contains_key(&number));
        check(is_sound, "a rejected command has no effect", || format!("#{number} was applied"))
    }
}

/// What to look for when two copies of the state differ.
pub(crate) const ADVICE: &str = "`apply` must be deterministic: no clock, no random numbers, no \
    iteration order of a `HashMap`. `save` must write the whole state, and equal states as equal \
    bytes unless you implement `content_digest`";

const UPGRADE_ADVICE: &str = "Both versions must apply an old command in the same way, and a new \
    part of the state may change only through new commands. ";

/// Returns the place of an entry in the lists.
fn place(index: Index) -> usize {
    usize::try_from(index.get() - 1).unwrap_or(usize::MAX)
}

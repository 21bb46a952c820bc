//! [`Ledger`]: the log as it was applied, and a copy of the state that applies each entry once. All
//! nodes and all answers are compared with it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::hash::{DefaultHasher, Hasher};

use raft_core::{ClusterConfig, Command, Entry, Index, Payload};
use raft_node::StateMachine;
use raft_node::simulation::NodeCommand;

use crate::node::save;
use crate::parts::violation::{Checked, check};

/// How many bytes there are before a command in the log: the number of its request.
const NUMBER_BYTES: usize = 8;

pub(crate) struct Ledger<S: StateMachine> {
    copy: S,
    /// The members after the last entry.
    pub(crate) cluster: ClusterConfig,
    entries: Vec<Entry>,
    /// A digest of the saved state after each entry.
    digests: Vec<u64>,
    /// The answer to each entry that is a command.
    answers: Vec<Option<S::Answer>>,
    /// Where each request was applied.
    applied: BTreeMap<usize, Index>,
    /// Requests that a client knows to have no effect.
    refused: BTreeSet<usize>,
}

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

fn digest(bytes: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(bytes);
    hasher.finish()
}

impl<S: StateMachine> Ledger<S>
where
    S::Answer: Debug + PartialEq,
{
    pub(crate) fn new(state: S, cluster: ClusterConfig) -> Self {
        Self {
            copy: state,
            cluster,
            entries: Vec::new(),
            digests: Vec::new(),
            answers: Vec::new(),
            applied: BTreeMap::new(),
            refused: BTreeSet::new(),
        }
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
        let mut answer = None;
        if let Some((number, command)) = command(entry) {
            let is_new = self.applied.insert(number, entry.at.index).is_none();
            check(is_new, "a command is applied once", || format!("#{number} was applied twice"))?;
            self.check_refused(number)?;
            answer = Some(self.copy.apply(command));
        }
        if let Payload::Config(cluster) = &entry.payload {
            self.cluster.clone_from(cluster);
        }
        self.digests.push(digest(&save(&self.copy)?));
        self.answers.push(answer);
        self.entries.push(entry.clone());
        Ok(())
    }

    /// A node has answered the command at this index.
    pub(crate) fn check_answer(&self, node: usize, at: Index, answer: &S::Answer) -> Checked {
        let known = self.answers.get(place(at)).and_then(Option::as_ref);
        check(known == Some(answer), "a command has the same result on every node", || {
            let command = self.entries.get(place(at)).and_then(command);
            let command = command.map_or(&[][..], |(_, command)| command).escape_ascii();
            let known = known.map_or_else(|| "nothing".to_owned(), |known| format!("{known:?}"));
            format!(
                "node {} returns {answer:?} for \"{command}\", but another copy of the state \
                 returned {known}. {ADVICE}",
                node + 1
            )
        })
    }

    /// A node has this state after the entries up to `at`.
    pub(crate) fn check_state(&self, node: usize, at: Index, state: &S) -> Checked {
        let known = self.digests.get(place(at));
        let found = digest(&save(state)?);
        check(known == Some(&found), "the same commands lead to the same state", || {
            format!(
                "the saved state of node {} after {at} entries differs from that of another copy. \
                 {ADVICE}",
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
const ADVICE: &str = "`apply` must be deterministic: no clock, no random numbers, no iteration \
                      order of a `HashMap`. `save` must write the whole state, and equal states \
                      as equal bytes";

/// Returns the place of an entry in the lists.
fn place(index: Index) -> usize {
    usize::try_from(index.get() - 1).unwrap_or(usize::MAX)
}

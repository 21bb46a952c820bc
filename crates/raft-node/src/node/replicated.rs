//! [`Replicated`]: the program's state, with the node's own part of what the log determines.

use std::io;

use raft_core::{Entry, Index, Payload};

use super::comparison::Message;
use super::envelope::{Envelope, Purpose, shortfall};
use super::first_state::FirstState;
use super::levels::{SUBMISSIONS, level_of};
use crate::member::{NodeCommand, TIMELINE, Tag};
use crate::problem::Problem;
use crate::saved_state::{Checkpoint, StateFile, StateReader};
use crate::state_store::{Batch, StateStore};

pub(super) struct Replicated<S> {
    pub(super) state: S,
    pub(super) checkpoint: Checkpoint,
    /// The state before the first command, if it was examined at the start.
    pub(super) first: Option<FirstState>,
}

/// The effects of a batch of entries.
pub(super) struct Applied<O> {
    /// The result of each command, with its index and its tag.
    pub(super) outputs: Vec<(Index, Option<Tag>, O)>,
    pub(super) changes_members: bool,
    pub(super) comparisons: Vec<(Option<Tag>, Message)>,
    pub(super) warning: Option<Problem>,
}

impl<S: StateStore> Replicated<S> {
    pub(super) fn new(state: S, checkpoint: Checkpoint) -> Self {
        Self { state, checkpoint, first: None }
    }

    /// Returns the checkpoint of a durable state that is not new.
    pub(super) fn stored_checkpoint(state: &S) -> io::Result<Option<Checkpoint>> {
        let stored = if S::IS_DURABLE { state.stored_checkpoint()? } else { None };
        stored.map(|bytes| Checkpoint::decode(&bytes)).transpose()
    }

    /// Resumes from the state's own checkpoint, or else from `file`. Returns the size of what was
    /// loaded, or `None` if the state is new. A durable state is not synced yet.
    pub(super) fn resume(&mut self, file: &StateFile) -> io::Result<Option<u64>> {
        if let Some(stored) = Self::stored_checkpoint(&self.state)? {
            if stored.cluster_id != self.checkpoint.cluster_id {
                return Err(io::Error::other("its database belongs to another cluster"));
            }
            Self::check_level(&stored)?;
            self.checkpoint = stored;
            return Ok(Some(0));
        }
        if S::IS_DURABLE {
            // It would keep a state whose file turns out to be damaged after the load.
            file.open()?.map(StateReader::finish).transpose()?;
        }
        let Some(mut reader) = file.open()? else { return Ok(None) };
        self.load(&mut reader)?;
        reader.finish().map(Some)
    }

    fn check_level(Checkpoint { feature_level, .. }: &Checkpoint) -> io::Result<()> {
        let own = level_of(S::VERSION);
        if *feature_level > own {
            let why = shortfall(own, *feature_level);
            return Err(io::Error::other(format!("this node must be upgraded: {why}")));
        }
        Ok(())
    }

    /// Replaces the state. After an error it is unchanged.
    pub(super) fn load(&mut self, reader: &mut StateReader) -> io::Result<()> {
        Self::check_level(&reader.checkpoint)?;
        // Earlier releases do not store the cluster's id.
        let cluster_id = self.checkpoint.cluster_id;
        let checkpoint = Checkpoint { cluster_id, ..reader.checkpoint.clone() };
        self.state.load(reader, &checkpoint.encode()?)?;
        self.checkpoint = checkpoint;
        Ok(())
    }

    /// Applies entries. After an error the state may be half changed.
    pub(super) fn apply(&mut self, entries: &[Entry]) -> Result<Applied<S::Output>, Problem> {
        let (mut indexes, mut tags, mut commands) = (Vec::new(), Vec::new(), Vec::new());
        let (mut changes_members, mut comparisons, mut warning) = (false, Vec::new(), None);
        let failed = |error: io::Error| Problem::StateFailed(error.to_string());
        let Checkpoint { at, records, feature_level, is_first_state_logged, .. } =
            &mut self.checkpoint;
        for entry in entries {
            at.at = entry.at;
            let (envelope, command) = match &entry.payload {
                Payload::Command(command) => Envelope::open(command),
                Payload::Noop => continue,
                Payload::Config(cluster) => {
                    records.follow(cluster);
                    (at.cluster, changes_members) = (cluster.clone(), true);
                    continue;
                }
            };
            let index = entry.at.index;
            let unreadable =
                |why| Problem::Incompatible(format!("the command at index {index}: {why}"));
            let command = NodeCommand::decode(command).map_err(unreadable)?;
            // Its node may have sent it again, to the leader of a later term.
            if matches!(command, NodeCommand::Submitted(tag, _) if tag.term != entry.at.term) {
                continue;
            }
            if let Some(envelope) = &envelope {
                envelope.verify::<S>(command.payload()).map_err(unreadable)?;
                *feature_level = envelope.level.max(*feature_level);
            }
            let (tag, command) = match command {
                NodeCommand::ForState(command) => (None, command),
                NodeCommand::Submitted(tag, command) => {
                    *feature_level = SUBMISSIONS.max(*feature_level);
                    (Some(tag), command)
                }
                NodeCommand::Record { id, mut member, is_new } => {
                    if id == TIMELINE
                        && let Some(first) =
                            member.context.get(size_of::<u64>()..).and_then(FirstState::decode)
                    {
                        member.context.truncate(size_of::<u64>());
                        let own = self.first.take().map_or_else(|| FirstState::of(&self.state), Ok);
                        warning = first.adopt(&mut self.state, &own.map_err(failed)?)?;
                        *is_first_state_logged = first.allows_replay::<S>();
                    }
                    records.record(id, member, is_new);
                    changes_members = true;
                    continue;
                }
            };
            if envelope.is_some_and(|it| it.purpose == Purpose::Comparison) {
                let message = wire::codec::decode_all(command);
                comparisons.push((tag, message.map_err(|why| unreadable(why.to_string()))?));
                continue;
            }
            indexes.push(index);
            tags.push(tag);
            commands.push(command);
        }
        let checkpoint = if S::IS_DURABLE { self.checkpoint.encode() } else { Ok(Vec::new()) };
        let checkpoint = &checkpoint.map_err(failed)?;
        let batch = Batch { indexes: &indexes, commands: &commands, checkpoint };
        let outputs = self.state.apply_committed(&batch).map_err(failed)?;
        let outputs = indexes.into_iter().zip(tags).zip(outputs);
        let outputs = outputs.map(|((index, tag), output)| (index, tag, output)).collect();
        Ok(Applied { outputs, changes_members, comparisons, warning })
    }

    /// Writes the state to `file` on this thread, and returns its size.
    pub(super) fn save(&self, file: &StateFile) -> io::Result<u64> {
        let view = self.state.view()?;
        file.save(&self.checkpoint, |file| view.write(file))
    }

    /// Makes the state durable on this thread, and returns the size of what was written to `file`.
    pub(super) fn store(&mut self, file: &StateFile) -> io::Result<u64> {
        if S::IS_DURABLE { self.state.sync().map(|()| 0) } else { self.save(file) }
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{ClusterConfig, Position, Term};

    use super::*;
    use crate::state_machine::View;

    struct Indexes;

    impl StateStore for Indexes {
        type Output = u64;

        fn apply_committed(&mut self, batch: &Batch<'_>) -> io::Result<Vec<u64>> {
            Ok(batch.commands().map(|(index, _)| index.get()).collect())
        }

        fn view(&self) -> io::Result<View<'_>> {
            Ok(View::blocking(|_| Ok(())))
        }

        fn load(&mut self, _: &mut dyn io::Read, _: &[u8]) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_command_that_reached_the_leader_of_another_term_is_skipped() {
        let entry = |index, tag_term| {
            let tag = Tag { run: 1, number: index, term: Term::new(tag_term) };
            let payload = Payload::Command(NodeCommand::submitted(tag, b"x"));
            Entry { at: Position::new(Term::new(3), Index::new(index)), payload }
        };
        let checkpoint = Checkpoint::at_the_beginning(1, ClusterConfig::default());
        let mut replicated = Replicated::new(Indexes, checkpoint);
        let applied = replicated.apply(&[entry(1, 1), entry(2, 3), entry(3, 2)]).unwrap();
        assert_eq!(applied.outputs.iter().map(|(.., index)| *index).collect::<Vec<_>>(), [2]);
        assert_eq!(replicated.checkpoint.index(), Index::new(3));
    }
}

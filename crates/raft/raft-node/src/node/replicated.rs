//! [`Replicated`]: the program's state, with the node's own part of what the log determines.

use std::io;
use std::panic::{self, AssertUnwindSafe};

use raft_core::{Entry, Index, Payload};
use raft_driver::Problem;

use super::comparison::Message;
use super::envelope::{Envelope, Purpose, shortfall};
use super::first_state::FirstState;
use super::levels::{SUBMISSIONS, covers, level_of, raised};
use super::member::{Member, NodeCommand, TIMELINE, Tag};
use super::saved_state::{Checkpoint, StateFile, StateReader};
use crate::state::store::{Batch, StateStore};
use crate::state::typed_hooks::Writer;

pub(super) struct Replicated<S> {
    pub(super) state: S,
    pub(super) checkpoint: Checkpoint,
    /// The state before the first command, if it was examined at the start.
    pub(super) first: Option<FirstState>,
    /// A stop has interrupted a load. If the program has ignored that error, the state is half of
    /// a snapshot, so it must never be stored.
    pub(super) is_abandoned: bool,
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
        Self { state, checkpoint, first: None, is_abandoned: false }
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
            // The file is verified first: a database would keep what it loads from a damaged one.
            file.open()?.map(StateReader::finish).transpose()?;
        }
        let Some(mut reader) = file.open()? else { return Ok(None) };
        self.load(&mut reader)?;
        reader.finish().map(Some)
    }

    fn check_level(Checkpoint { feature_level, .. }: &Checkpoint) -> io::Result<()> {
        let own = level_of(S::VERSION);
        if !covers(own, *feature_level) {
            let why = shortfall(own, *feature_level);
            return Err(io::Error::other(format!("this node must be upgraded: {why}")));
        }
        Ok(())
    }

    /// Checks that a founder loses no data of its own to the snapshot with this checkpoint.
    pub(super) fn check_replaceable(&mut self, snapshot: &Checkpoint) -> Result<(), Problem> {
        // With the record that names the timeline, the first states have been compared.
        let is_first_state = self.checkpoint.records.timeline().is_none();
        let Some(cluster) = snapshot.first_database.filter(|_| is_first_state) else {
            return Ok(());
        };

        let own = self.take_first_state()?;
        self.first.insert(own).check_replaceable(cluster)
    }

    /// Returns this node's state before the first command, and examines it now if necessary.
    fn take_first_state(&mut self) -> Result<FirstState, Problem> {
        match self.first.take() {
            Some(first) => Ok(first),
            None => FirstState::of(&self.state).map_err(|error| state_failed(&error)),
        }
    }

    /// Adopts the first leader's state, if the timeline's record describes it after the timeline.
    /// Removes that description from the record, and sets `warning` if the states may differ.
    fn adopt_first_state(
        &mut self,
        record: &mut Member,
        warning: &mut Option<Problem>,
    ) -> Result<(), Problem> {
        let timeline_bytes = size_of::<u64>();
        let Some(first) = record.context.get(timeline_bytes..).and_then(FirstState::decode) else {
            return Ok(());
        };
        record.context.truncate(timeline_bytes);

        let own = self.take_first_state()?;
        *warning = first.adopt(&mut self.state, &own)?;
        self.checkpoint.is_first_state_logged = first.allows_replay::<S>();
        self.checkpoint.first_database = S::IS_DURABLE.then_some(first.summary);
        Ok(())
    }

    /// Replaces the state. After an error it is unchanged.
    pub(super) fn load(&mut self, reader: &mut StateReader) -> io::Result<()> {
        self.load_unless(reader, || false)
    }

    /// Like [`load`](Self::load), but the state's reader fails once `is_stopping` returns true.
    pub(super) fn load_unless(
        &mut self,
        reader: &mut StateReader,
        is_stopping: impl Fn() -> bool,
    ) -> io::Result<()> {
        Self::check_level(&reader.checkpoint)?;

        // Releases before 0.1.2 do not store the cluster's id.
        let cluster_id = self.checkpoint.cluster_id;
        let checkpoint = Checkpoint { cluster_id, ..reader.checkpoint.clone() };
        let encoded = checkpoint.encode()?;

        let mut reader = Stoppable { reader, is_stopping, has_failed: false };
        let load = || self.state.load(&mut reader, &encoded);
        let loaded = panic::catch_unwind(AssertUnwindSafe(load));
        // The node has caused this error, so whatever the program has made of it does not count.
        if reader.has_failed {
            self.is_abandoned = true;
            return Err(stopping());
        }
        loaded.unwrap_or_else(|panic| panic::resume_unwind(panic))?;

        self.checkpoint = checkpoint;
        self.first = None;
        Ok(())
    }

    /// Applies entries. After an error the state may be half changed.
    pub(super) fn apply(&mut self, entries: &[Entry]) -> Result<Applied<S::Output>, Problem> {
        let mut indexes = Vec::with_capacity(entries.len());
        let mut tags = Vec::with_capacity(entries.len());
        let mut commands = Vec::with_capacity(entries.len());
        let mut writers = Vec::with_capacity(entries.len());
        let mut changes_members = false;
        let mut comparisons = Vec::new();
        let mut warning = None;

        // Apply the node's own entries to the checkpoint, and collect the program's commands.
        for entry in entries {
            let Checkpoint { at, records, feature_level, .. } = &mut self.checkpoint;
            at.at = entry.at;
            let (envelope, command) = match &entry.payload {
                Payload::Command(command) => Envelope::open(command),
                Payload::Noop => continue,
                Payload::Config(cluster) => {
                    records.follow(cluster);
                    at.cluster = cluster.clone();
                    changes_members = true;
                    continue;
                }
            };

            let index = entry.at.index;
            let unreadable = |why: String| incompatible(index, &why);
            let command = NodeCommand::decode(command).map_err(unreadable)?;
            // A command counts only in the term of its tag: its node may have retried it since.
            if matches!(command, NodeCommand::Submitted(tag, _) if tag.term != entry.at.term) {
                continue;
            }
            if let Some(envelope) = &envelope {
                envelope.check_level::<S>().map_err(unreadable)?;
                *feature_level = raised(*feature_level, envelope.level);
            }

            let (tag, command) = match command {
                NodeCommand::ForState(command) => (None, command),
                NodeCommand::Submitted(tag, command) => {
                    *feature_level = SUBMISSIONS.max(*feature_level);
                    (Some(tag), command)
                }
                NodeCommand::Record { id, mut member, is_new } => {
                    if id == TIMELINE {
                        self.adopt_first_state(&mut member, &mut warning)?;
                    }
                    self.checkpoint.records.record(id, member, is_new);
                    changes_members = true;
                    continue;
                }
            };

            if envelope.as_ref().is_some_and(|it| it.purpose == Purpose::Comparison) {
                let message = wire::codec::decode_all(command);
                comparisons.push((tag, message.map_err(|why| unreadable(why.to_string()))?));
                continue;
            }

            indexes.push(index);
            tags.push(tag);
            commands.push(command);
            writers.push(envelope.and_then(|it| it.writer()));
        }

        // Apply the commands as one batch, which a database stores with the new checkpoint.
        let checkpoint = if S::IS_DURABLE { self.checkpoint.encode() } else { Ok(Vec::new()) };
        let checkpoint = &checkpoint.map_err(|error| state_failed(&error))?;
        let batch = Batch { indexes: &indexes, commands: &commands, checkpoint };
        let outputs = self.apply_commands(&batch, &writers)?;

        let outputs = indexes.into_iter().zip(tags).zip(outputs);
        let outputs = outputs.map(|((index, tag), output)| (index, tag, output)).collect();
        Ok(Applied { outputs, changes_members, comparisons, warning })
    }

    /// Passes commands to the state. A [`TypedState`](crate::TypedState) checks each one in the
    /// pass that decodes it.
    fn apply_commands(
        &mut self,
        batch: &Batch<'_>,
        writers: &[Option<Writer>],
    ) -> Result<Vec<S::Output>, Problem> {
        let Some(typed) = S::TYPED else {
            let outputs = self.state.apply_committed(batch);
            return outputs.map_err(|error| state_failed(&error));
        };

        let mut outputs = Vec::with_capacity(writers.len());
        for ((index, command), writer) in batch.commands().zip(writers) {
            let output = (typed.apply)(&mut self.state, command, *writer);
            outputs.push(output.map_err(|why| incompatible(index, &why))?);
        }
        Ok(outputs)
    }

    /// Makes the state durable on this thread, and returns the size of what was written to `file`.
    pub(super) fn store(&mut self, file: &StateFile) -> io::Result<u64> {
        if S::IS_DURABLE {
            return self.state.sync().map(|()| 0);
        }
        let view = self.state.view()?;
        file.save(&self.checkpoint, |file| view.write(file))
    }
}

/// A reader that fails when its node stops, which is the only way to end the program's restore.
struct Stoppable<'a, F> {
    reader: &'a mut StateReader,
    is_stopping: F,
    has_failed: bool,
}

impl<F: Fn() -> bool> io::Read for Stoppable<'_, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // A program that skips errors would never see the end.
        if self.has_failed {
            return Ok(0);
        }
        if (self.is_stopping)() {
            self.has_failed = true;
            return Err(stopping());
        }
        self.reader.read(buffer)
    }
}

/// This is not `ErrorKind::Interrupted`, which `read_exact` would retry.
fn stopping() -> io::Error {
    io::Error::other("the node is stopping")
}

fn state_failed(error: &io::Error) -> Problem {
    Problem::StateFailed(error.to_string())
}

fn incompatible(index: Index, why: &str) -> Problem {
    Problem::Incompatible(format!("the command at index {index}: {why}"))
}

#[cfg(test)]
mod tests {
    use std::marker::PhantomData;

    use raft_core::{ClusterConfig, Position, Term};
    use serde::de::DeserializeOwned;
    use serde::{Deserialize, Serialize};

    use super::*;
    use crate::state::machine::View;
    use crate::{Typed, TypedState};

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

    trait Command: Serialize + DeserializeOwned + Send + 'static {}
    impl<C: Serialize + DeserializeOwned + Send + 'static> Command for C {}

    /// Version `V` of a program that declares none of its commands `C` as new.
    #[derive(Serialize, Deserialize)]
    struct Program<C, const V: u16>(PhantomData<C>);

    impl<C: Command, const V: u16> TypedState for Program<C, V> {
        type Command = C;
        type Output = ();
        const VERSION: u16 = V;

        fn required_version(_: &C) -> u16 {
            0
        }

        fn apply(&mut self, _: C) {}
    }

    /// Returns a command as version 1 of a program writes it.
    fn written<C: Command>(command: &C) -> (Envelope, Vec<u8>) {
        let bytes = Typed::<Program<C, 1>>::encode(None, command).unwrap();
        let envelope = Envelope::of::<Typed<Program<C, 1>>>(&bytes).unwrap();
        (envelope.unwrap(), bytes)
    }

    /// Returns true if the command halts version `V` of a program with the commands `C`.
    fn halts<C: Command, const V: u16>((envelope, bytes): &(Envelope, Vec<u8>)) -> bool {
        let payload = Payload::Command(envelope.seal(&NodeCommand::for_state(bytes)).unwrap());
        let entry = Entry { at: Position::new(Term::new(1), Index::new(1)), payload };

        let checkpoint = Checkpoint::at_the_beginning(1, ClusterConfig::default());
        let mut replicated = Replicated::new(Typed::new(Program::<C, V>(PhantomData)), checkpoint);
        let halts = replicated.apply(&[entry]).is_err();

        let is_rejected = envelope.verify::<Typed<Program<C, V>>>(bytes).is_err();
        assert_eq!(is_rejected, halts, "a leader rejects exactly what would halt it");
        halts
    }

    #[derive(Serialize, Deserialize)]
    struct Pay {
        amount: u8,
    }

    #[derive(Serialize, Deserialize)]
    struct PayWithFee {
        amount: u8,
        fee: u8,
    }

    #[test]
    fn a_skipped_value_halts_only_the_version_that_wrote_it() {
        let with_fee = written(&PayWithFee { amount: 1, fee: 1 });
        assert!(halts::<Pay, 1>(&with_fee));
        assert!(!halts::<Pay, 0>(&with_fee));
        assert!(!halts::<Pay, 2>(&with_fee));

        assert!(!halts::<Pay, 1>(&written(&PayWithFee { amount: 1, fee: 0 })));
    }

    #[test]
    fn an_entry_without_a_writer_halts_only_a_node_that_cannot_decode_it() {
        let (_, bytes) = written(&PayWithFee { amount: 1, fee: 1 });
        let unmarked = (Envelope { level: 2, purpose: Purpose::Marked(Vec::new()) }, bytes);

        assert!(!halts::<Pay, 0>(&unmarked));
        assert!(!halts::<Pay, 1>(&unmarked));
        assert!(halts::<String, 1>(&unmarked));
    }

    #[test]
    fn a_lower_recorded_level_holds_back_no_typed_command() {
        let mut checkpoint = Checkpoint::at_the_beginning(1, ClusterConfig::default());
        for (recorded, in_force) in [(0, 3), (2, 3), (1002, 1003), (1003, 1003)] {
            checkpoint.feature_level = recorded;
            assert_eq!(checkpoint.version().feature_level, in_force);
        }
    }

    /// A leader of 0.5.0 at level 1002 would reject a higher one while a member restarts.
    #[test]
    fn an_untyped_command_needs_no_more_than_an_envelope() {
        struct Versioned;

        impl StateStore for Versioned {
            type Output = ();
            const VERSION: u16 = 1;

            fn apply_committed(&mut self, _: &Batch<'_>) -> io::Result<Vec<()>> {
                Ok(Vec::new())
            }

            fn view(&self) -> io::Result<View<'_>> {
                Ok(View::blocking(|_| Ok(())))
            }

            fn load(&mut self, _: &mut dyn io::Read, _: &[u8]) -> io::Result<()> {
                Ok(())
            }
        }

        let expected = Envelope { level: 1002, purpose: Purpose::Plain };
        assert_eq!(Envelope::of::<Versioned>(b"x"), Ok(Some(expected)));
        assert_eq!(Envelope::of::<Indexes>(b"x"), Ok(None));
    }

    #[test]
    fn a_field_that_the_writer_skips_too_halts_no_node() {
        #[derive(Serialize, Deserialize)]
        #[serde(tag = "type")]
        struct Traced<T> {
            #[serde(skip_deserializing)]
            trace: u8,
            order: T,
        }

        let traced = written(&Traced { trace: 7, order: PayWithFee { amount: 1, fee: 1 } });
        assert!(!halts::<Traced<PayWithFee>, 1>(&traced));
        assert!(halts::<Traced<Pay>, 1>(&traced));
    }

    #[test]
    fn another_encoding_of_the_same_values_halts_no_node() {
        #[derive(Serialize, Deserialize)]
        struct Renamed {
            #[serde(alias = "amount")]
            cents: u8,
        }
        assert!(!halts::<Renamed, 1>(&written(&Pay { amount: 1 })));

        // Like `serde_bytes`, a `CString` reads a list and writes bytes.
        assert!(!halts::<std::ffi::CString, 1>(&written(&vec![1_u8, 2, 3])));
    }
}

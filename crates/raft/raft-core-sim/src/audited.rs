//! [`Audited`]: a user's storage, whose every response is compared with the [`Model`].
//!
//! The core never gets a wrong response. So a failure is the mistake itself, and not its effect on
//! the cluster many steps later.

use std::fmt::Write as _;

use raft_core::{
    ClusterConfig, Config, Entries, Index, NodeId, Position, Raft, ReadLog, ReadPurpose, Snapshot,
    Time, Write,
};

use crate::model::Model;
use crate::parts::tally::Tally;
use crate::parts::trace::Trace;
use crate::parts::violation::{Checked, Violation, check};
use crate::rules;
use crate::storage::{Result, Storage};

/// How often a read is tried before its entry counts as missing.
const READ_ATTEMPTS: usize = 20;

/// A `max_bytes` that no entry exceeds.
pub(crate) const AMPLE_BYTES: usize = 1 << 20;

pub(crate) struct Audited<S> {
    pub(crate) id: NodeId,
    /// The time of the next call.
    pub(crate) now: Time,
    pub(crate) trace: Trace,
    pub(crate) tally: Tally,
    /// Whether each write is read back. That finds a mistake early, but may also flush a buffer.
    pub(crate) reads_writes_back: bool,
    /// `None` before its creation, and after a failed restart.
    storage: Option<S>,
    model: Model,
}

impl<S: Storage> Audited<S> {
    pub(crate) fn new(id: NodeId, members: ClusterConfig) -> Self {
        Self {
            id,
            now: Time::ZERO,
            trace: Trace::new(true),
            tally: Tally::default(),
            reads_writes_back: true,
            storage: None,
            model: Model::new(members),
        }
    }

    pub(crate) fn create(
        &mut self,
        create: &mut impl FnMut(NodeId, &ClusterConfig) -> Result<S>,
    ) -> Checked {
        self.trace.note(self.now, || "create".to_owned());
        self.storage = Some(succeed(create(self.id, &self.model.state.cluster))?);
        Ok(())
    }

    /// Returns the durable state machine.
    pub(crate) fn state(&self) -> &Snapshot {
        &self.model.state
    }

    /// Returns the position of the last written entry.
    pub(crate) fn last(&self) -> Position {
        self.model.last()
    }

    fn storage(&mut self) -> &mut S {
        self.storage.as_mut().expect("a life ends with its first failure")
    }

    /// Restarts the storage, and returns a core that starts from it.
    pub(crate) fn reopen(&mut self, config: Config) -> Result<Raft, Violation> {
        self.trace.note(self.now, || "reopen".to_owned());
        if self.model.is_log_obsolete() {
            self.tally.reach("restart between an installation and its reset");
        }

        let storage = self.storage.take().expect("a life ends with its first failure");
        let (storage, boot) = succeed(storage.reopen())?;
        self.storage = Some(storage);

        self.model.check_boot(&boot)?;
        self.read_back(boot.start.index.next(), rules::KEEPS_ENTRIES)?;

        if boot.start.index < self.model.discardable {
            self.tally.reach("restart with entries that the log may discard");
        }
        if boot.start != Position::ORIGIN {
            self.tally.reach("restart with a log that has discarded entries");
        }
        Raft::restore(config, boot, self.now)
            .map_err(|error| Violation { rule: rules::BOOTS, detail: error.to_string() })
    }

    pub(crate) fn write(&mut self, writes: &[Write]) -> Checked {
        for (number, write) in writes.iter().enumerate() {
            let last = self.model.last();
            self.trace.note(self.now, || describe(write, number > 0, last));
            self.count(write);
            self.model.write(write);
        }
        succeed(self.storage().write(writes))?;
        if !self.reads_writes_back {
            return Ok(());
        }

        let firsts = writes.iter().filter_map(|write| write.entries.first());
        let Some(first) = firsts.map(|entry| entry.at.index).min() else { return Ok(()) };
        self.read_back(first.max(self.model.discardable.next()), rules::READS_WRITES)
    }

    fn count(&mut self, write: &Write) {
        self.tally.reach("write");
        if overwrites(write, self.model.last()) {
            self.tally.reach("write that replaces entries");
        }
        if write.reset.is_some() {
            self.tally.reach("write that resets the log");
        }
    }

    pub(crate) fn save(&mut self, state: &Snapshot) -> Checked {
        self.trace.note(self.now, || format!("save the state at {}", state.at));
        self.model.state = state.clone();
        succeed(self.storage().save(state))
    }

    pub(crate) fn install(&mut self, snapshot: &Snapshot) -> Checked {
        self.trace.note(self.now, || format!("install a snapshot at {}", snapshot.at));
        self.model.state = snapshot.clone();
        succeed(self.storage().install(snapshot))
    }

    pub(crate) fn compact(&mut self, upto: Index) -> Checked {
        self.trace.note(self.now, || format!("compact up to {upto}"));
        self.tally.reach("compaction");
        self.model.discardable = self.model.discardable.max(upto);
        succeed(self.storage().compact(upto))?;
        self.read_back(self.model.discardable.next(), rules::COMPACTS_NO_MORE)
    }

    /// Executes a read of the core.
    pub(crate) fn read(&mut self, read: ReadLog) -> Result<Entries, Violation> {
        self.trace.note(self.now, || format!("read {} to {}", read.first, read.last));
        self.tally.reach("read by the core");

        // The storage may have discarded these entries since the core last heard of its start.
        let may_be_gone = read.first <= self.model.discardable || self.model.is_log_obsolete();
        if !may_be_gone {
            return self.read_required(read, rules::READS_WRITES);
        }

        let entries = self.storage().read(read).unwrap_or_default();
        self.model.check_read(read.first, &entries)?;
        Ok(entries)
    }

    /// Reads the log from `first` to its end. A missing entry breaks `rule`.
    fn read_back(&mut self, mut first: Index, rule: &'static str) -> Checked {
        if self.model.is_log_obsolete() {
            return Ok(());
        }

        let last = self.model.last().index;
        while first <= last {
            let read = ReadLog { purpose: ReadPurpose::Apply, first, last, max_bytes: AMPLE_BYTES };
            let entries = self.read_required(read, rule)?;
            first = first.plus(entries.len() as u64);
        }
        Ok(())
    }

    /// Reads entries that the log must hold. If the first one is missing, that breaks `rule`.
    fn read_required(&mut self, read: ReadLog, rule: &'static str) -> Result<Entries, Violation> {
        let ReadLog { first, last, max_bytes, .. } = read;
        let response = match self.read_with_retries(read) {
            Ok(entries) => {
                // A storage that has lost the first entry may respond with the ones after it.
                let begins_at = entries[0].at.index;
                check(begins_at <= first, rule, || {
                    format!("a read of {first} to {last} begins at {begins_at}")
                })?;
                self.model.check_read(first, &entries)?;
                return Ok(entries);
            }
            Err(response) => response,
        };

        let is_limit_at_fault =
            self.read_with_retries(ReadLog { max_bytes: AMPLE_BYTES, ..read }).is_ok();
        Err(Violation {
            rule: if is_limit_at_fault { rules::READS_ONE } else { rule },
            detail: format!("a read of {first} to {last} with `max_bytes` {max_bytes} {response}"),
        })
    }

    /// Returns at least one entry, or else describes the last response.
    fn read_with_retries(&mut self, read: ReadLog) -> Result<Entries, String> {
        let mut response = String::new();
        for _ in 0..READ_ATTEMPTS {
            response = match self.storage().read(read) {
                Ok(entries) if entries.is_empty() => "returns nothing".to_owned(),
                Ok(entries) => return Ok(entries),
                Err(error) => format!("fails: {error}"),
            };
        }
        Err(response)
    }
}

fn succeed<T>(result: Result<T>) -> Result<T, Violation> {
    result.map_err(|error| Violation {
        rule: rules::SUCCEEDS,
        detail: format!("the last call failed: {error}"),
    })
}

/// Whether this write replaces entries of a log that ends at `last`.
pub(crate) fn overwrites(write: &Write, last: Position) -> bool {
    write.reset.is_none() && write.entries.first().is_some_and(|it| it.at.index <= last.index)
}

/// Describes a write to a log that ends at `last`.
fn describe(write: &Write, continues_call: bool, last: Position) -> String {
    let verb = if continues_call { "  and" } else { "write" };
    let vote = write.hard_state.vote.map_or("none".to_owned(), |id| id.to_string());
    let mut line =
        format!("{verb} term {}, vote {vote}, commit {}", write.hard_state.term, write.commit);

    // Writing to a string cannot fail.
    if let Some(start) = write.reset {
        let _ = write!(line, ", reset to {start}");
    }
    if let (Some(first), Some(end)) = (write.entries.first(), write.entries.last_position()) {
        let _ = write!(line, ", entries {} to {end}", first.at);
    }
    if overwrites(write, last) {
        let _ = write!(line, ", replacing those up to {last}");
    }
    line
}

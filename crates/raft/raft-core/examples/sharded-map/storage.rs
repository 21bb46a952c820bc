//! The disk thread: one journal for all groups of a host, so that they share each sync.
//!
//! The first line of the journal is an image of all groups. Each further line is a batch of jobs.
//! A line is synced before the next one is written, so a crash can tear only the last one, and the
//! core has had no response for that. A long journal is replaced by a new image.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft_core::{
    Boot, ClusterConfig, Entry, HardState, Index, Input, LogRead, Payload, Position, ReadLog, Write,
};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::shard::{GROUPS, GroupId, Shard};

const MAX_JOBS_PER_BATCH: usize = 1024;
const MAX_BATCHES_PER_JOURNAL: usize = 64;

#[derive(Serialize, Deserialize)]
pub(crate) enum Job {
    Persist(Write),
    Read(ReadLog),
    Compact(Index),
    Save { shard: Shard, response: Input },
}

type Batch = Vec<(GroupId, Job)>;

/// The queue of the disk thread. A write may never be dropped, so the queue has no limit.
pub(crate) struct Storage(mpsc::UnboundedSender<(GroupId, Job)>);

impl Storage {
    /// Starts the thread. Also returns its responses, which are inputs for the cores.
    pub(crate) fn start(
        mut journal: Journal,
        tasks: &mut JoinSet<()>,
    ) -> (Self, mpsc::Receiver<(GroupId, Input)>) {
        let (queue, mut jobs) = mpsc::unbounded_channel();
        let (host, responses) = mpsc::channel(MAX_JOBS_PER_BATCH);

        tasks.spawn_blocking(move || {
            // The jobs that arrive during one sync share the next one.
            let mut batch = Batch::new();
            while jobs.blocking_recv_many(&mut batch, MAX_JOBS_PER_BATCH) > 0 {
                if let Err(error) = journal.append(&batch) {
                    // The contents of the file are unknown now, so a retry is not safe.
                    eprintln!("cannot write {}: {error}", journal.path.display());
                    std::process::exit(1);
                }

                for (group, job) in batch.drain(..) {
                    let Some(response) = journal.groups[group].execute(job) else { continue };
                    if host.blocking_send((group, response)).is_err() {
                        // The host was killed.
                        return;
                    }
                }
            }
        });
        (Self(queue), responses)
    }

    pub(crate) fn submit(&self, group: GroupId, job: Job) {
        self.0.send((group, job)).expect("the disk thread outlives the event loop");
    }
}

pub(crate) struct Journal {
    path: PathBuf,
    file: File,
    batches: usize,
    groups: Vec<StoredGroup>,
}

impl Journal {
    /// Opens a journal, or creates one for groups with these initial members.
    pub(crate) fn open(path: PathBuf, members: ClusterConfig) -> io::Result<Self> {
        let groups = if path.try_exists()? {
            replay(&fs::read(&path)?)?
        } else {
            vec![StoredGroup::new(members); GROUPS]
        };

        // The new image also removes a torn line.
        let file = write_image(&path, &groups)?;
        Ok(Self { path, file, batches: 0, groups })
    }

    /// Returns what each group starts with.
    pub(crate) fn recovered(&self) -> Vec<(Boot, Shard)> {
        self.groups.iter().map(|group| (group.boot(), group.shard.clone())).collect()
    }

    /// Makes the changes in a batch durable.
    fn append(&mut self, batch: &Batch) -> io::Result<()> {
        let changes: Vec<_> =
            batch.iter().filter(|(_, job)| !matches!(job, Job::Read(_))).collect();
        if changes.is_empty() {
            return Ok(());
        }

        if self.batches == MAX_BATCHES_PER_JOURNAL {
            self.file = write_image(&self.path, &self.groups)?;
            self.batches = 0;
        }
        self.batches += 1;
        write_line(&mut self.file, &changes)
    }
}

fn replay(journal: &[u8]) -> io::Result<Vec<StoredGroup>> {
    let mut lines = journal.split_inclusive(|byte| *byte == b'\n').peekable();
    let mut groups: Vec<StoredGroup> = serde_json::from_slice(lines.next().unwrap_or_default())?;

    while let Some(line) = lines.next() {
        let batch: Batch = match serde_json::from_slice(line) {
            Ok(batch) => batch,
            Err(_) if lines.peek().is_none() => break,
            // Acknowledged writes are lost, so the host must not start as if nothing had happened.
            Err(error) => return Err(error.into()),
        };
        for (group, job) in batch {
            groups[group].execute(job);
        }
    }
    Ok(groups)
}

/// Replaces the journal atomically, and returns the new file.
fn write_image(path: &Path, groups: &[StoredGroup]) -> io::Result<File> {
    let draft = path.with_extension("new");
    let mut file = File::create(&draft)?;
    write_line(&mut file, &groups)?;

    // A rename is durable when its directory is synced.
    fs::rename(draft, path)?;
    File::open(path.with_file_name("."))?.sync_all()?;
    Ok(file)
}

fn write_line(file: &mut File, value: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    file.write_all(&line)?;
    file.sync_data()
}

/// Everything that is durable of one group.
#[derive(Clone, Serialize, Deserialize)]
struct StoredGroup {
    hard_state: HardState,
    commit: Index,
    /// The position before the first entry.
    start: Position,
    entries: Vec<Entry>,
    shard: Shard,
}

impl StoredGroup {
    fn new(members: ClusterConfig) -> Self {
        Self {
            hard_state: HardState::default(),
            commit: Index::ZERO,
            start: Position::ORIGIN,
            entries: Vec::new(),
            shard: Shard::new(members),
        }
    }

    /// Executes a job that is in the journal, or a read. Returns the response for the core.
    fn execute(&mut self, job: Job) -> Option<Input> {
        match job {
            Job::Persist(write) => {
                self.hard_state = write.hard_state;
                self.commit = write.commit;

                // A snapshot has replaced the whole log.
                if let Some(start) = write.reset {
                    self.start = start;
                    self.entries.clear();
                }

                // A new leader may overwrite the end of the log.
                if let Some(first) = write.entries.first() {
                    self.entries.truncate(self.count_before(first.at.index));
                    self.entries.extend_from_slice(&write.entries);
                }
                Some(Input::Persisted(write.id))
            }
            Job::Read(ReadLog { purpose, first, last, max_bytes }) => {
                let wanted =
                    &self.entries[self.count_before(first)..self.count_before(last.next())];

                let mut entries = Vec::new();
                let mut size_bytes = 0;
                for entry in wanted {
                    entries.push(entry.clone());
                    size_bytes += entry.size_bytes();
                    if size_bytes >= max_bytes {
                        break;
                    }
                }
                Some(Input::LogRead(LogRead { purpose, first, entries: entries.into() }))
            }
            Job::Compact(upto) => {
                let count = self.count_before(upto.next());
                if let Some(last) = self.entries.drain(..count).next_back() {
                    self.start = last.at;
                }
                None
            }
            Job::Save { shard, response } => {
                self.shard = shard;
                Some(response)
            }
        }
    }

    fn count_before(&self, index: Index) -> usize {
        self.entries.partition_point(|entry| entry.at.index < index)
    }

    /// Describes the log to a core that starts. It asks for the entries when it needs them.
    fn boot(&self) -> Boot {
        let applied = &self.shard.applied;

        // A crash may come between a new leader's snapshot and the write of its term.
        let mut hard_state = self.hard_state;
        if hard_state.term < applied.at.term {
            hard_state.term = applied.at.term;
            hard_state.vote = None;
        }

        let terms = self.entries.chunk_by(|a, b| a.at.term == b.at.term);
        let configs = self.entries.iter().filter_map(|entry| match &entry.payload {
            Payload::Config(members) => Some((entry.at.index, Arc::clone(members))),
            _ => None,
        });
        Boot {
            cluster: ClusterConfig::clone(&applied.cluster),
            hard_state,
            start: self.start,
            term_starts: terms.map(|entries| entries[0].at).collect(),
            last: self.entries.last().map_or(self.start, |entry| entry.at),
            configs: configs.collect(),
            commit: self.commit.max(self.start.index),
            applied: applied.at,
        }
    }
}

#[test]
fn only_the_last_line_may_be_torn() -> io::Result<()> {
    let image = serde_json::to_string(&[StoredGroup::new(ClusterConfig::default())])?;
    assert!(replay(format!("{image}\n[]\n[[0,").as_bytes()).is_ok());
    assert!(replay(format!("{image}\n[[0,\n[]\n").as_bytes()).is_err());
    Ok(())
}

/// Runs simulated clusters on the journal. Keep this test when you change the storage.
#[cfg(test)]
mod contract {
    use raft_core::{Entries, Snapshot};
    use raft_core_sim::Result;
    use tempfile::TempDir;

    use super::*;

    const GROUP: GroupId = 1;

    struct Tested {
        journal: Journal,
        members: ClusterConfig,
        directory: TempDir,
    }

    impl Tested {
        fn open(directory: TempDir, members: ClusterConfig) -> Result<Self> {
            let journal = Journal::open(directory.path().join("journal"), members.clone())?;
            Ok(Self { journal, members, directory })
        }

        /// Does what the disk thread does with a batch. Returns the last response.
        fn run(&mut self, jobs: impl IntoIterator<Item = Job>) -> Result<Option<Input>> {
            let batch: Batch = jobs.into_iter().map(|job| (GROUP, job)).collect();
            self.journal.append(&batch)?;

            let mut response = None;
            for (group, job) in batch {
                response = self.journal.groups[group].execute(job);
            }
            Ok(response)
        }
    }

    impl raft_core_sim::Storage for Tested {
        fn reopen(self) -> Result<(Self, Boot)> {
            drop(self.journal);
            let reopened = Self::open(self.directory, self.members)?;
            let (boot, _) = reopened.journal.recovered().swap_remove(GROUP);
            Ok((reopened, boot))
        }

        fn write(&mut self, writes: &[Write]) -> Result<()> {
            self.run(writes.iter().cloned().map(Job::Persist)).map(drop)
        }

        fn read(&mut self, read: ReadLog) -> Result<Entries> {
            match self.run([Job::Read(read)])? {
                Some(Input::LogRead(response)) => Ok(response.entries),
                other => Err(format!("the response to a read is {other:?}").into()),
            }
        }

        fn save(&mut self, state: &Snapshot) -> Result<()> {
            let mut shard = Shard::new(ClusterConfig::default());
            shard.applied = state.clone();
            self.run([Job::Save { shard, response: Input::Wake }]).map(drop)
        }

        fn compact(&mut self, upto: Index) -> Result<()> {
            self.run([Job::Compact(upto)]).map(drop)
        }
    }

    #[test]
    fn the_journal_keeps_the_contract_of_the_core() {
        // Each seed takes several hundred syncs. Run more of them after a change.
        raft_core_sim::check(0..1, |_, members| Tested::open(TempDir::new()?, members.clone()));
    }
}

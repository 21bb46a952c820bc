//! [`Node`]: a driver for one core, whose storage works through a queue.

use std::collections::VecDeque;
use std::sync::Arc;

use raft_core::{
    Action, Config, Index, Input, LogRead, Message, Payload, Raft, ReadLog, RoleKind, Snapshot,
    Time, Write,
};

use crate::audited::{Audited, overwrites};
use crate::parts::rng::Rng;
use crate::parts::violation::Checked;
use crate::storage::Storage;

/// How many in a thousand installations and overwrites are followed by a crash. Later writes would
/// hide a mistake in them.
const CRASH_AFTER_RARE_JOB_PER_MILLE: u64 = 400;

/// Work that waits for the storage. A crash loses it.
enum Job {
    Write(Vec<Write>),
    Read(ReadLog),
    Save,
    Install(Snapshot),
    Compact(Index),
}

pub(crate) struct Node<S> {
    pub(crate) storage: Audited<S>,
    /// `None` while the node is down.
    pub(crate) raft: Option<Raft>,
    /// The messages that the network has yet to take.
    pub(crate) outbox: Vec<Message>,
    config: Config,
    /// The state machine in memory.
    state: Snapshot,
    jobs: VecDeque<Job>,
}

impl<S: Storage> Node<S> {
    pub(crate) fn new(config: Config, storage: Audited<S>) -> Self {
        let state = storage.state().clone();
        Self { storage, raft: None, outbox: Vec::new(), config, state, jobs: VecDeque::new() }
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.raft.as_ref().is_some_and(|raft| raft.role() == RoleKind::Leader)
    }

    pub(crate) fn crash(&mut self) {
        self.raft = None;
        self.jobs.clear();
    }

    /// Starts the node from its storage. A running node crashes first.
    pub(crate) fn restart(&mut self, now: Time) -> Checked {
        self.crash();
        self.storage.now = now;
        self.raft = Some(self.storage.reopen(self.config.clone())?);
        self.state = self.storage.state().clone();
        self.step(now, Input::Wake);
        Ok(())
    }

    pub(crate) fn step(&mut self, now: Time, input: Input) {
        let Some(raft) = &mut self.raft else { return };
        let mut actions = Vec::new();
        raft.step(now, input, &mut actions);

        if S::INSTALL_WAITS_FOR_WRITES {
            actions.sort_by_key(|action| matches!(action, Action::InstallSnapshot(_)));
        }
        for action in actions {
            self.execute(action);
        }
    }

    fn execute(&mut self, action: Action) {
        match action {
            Action::Send(message) => self.outbox.push(message),
            Action::SendSnapshot(request) => self.outbox.push(request.message(self.state.clone())),

            // Writes that wait together share a call, as they would share a sync.
            Action::Persist(write) => match self.jobs.back_mut() {
                Some(Job::Write(writes)) => writes.push(write),
                _ => self.jobs.push_back(Job::Write(vec![write])),
            },
            Action::ReadLog(read) => self.jobs.push_back(Job::Read(read)),
            Action::InstallSnapshot(snapshot) => self.jobs.push_back(Job::Install(snapshot)),
            Action::Compact(upto) => self.jobs.push_back(Job::Compact(upto)),

            Action::Apply(entries) => {
                for entry in entries.iter() {
                    self.state.at = entry.at;
                    if let Payload::Config(cluster) = &entry.payload {
                        self.state.cluster = Arc::clone(cluster);
                        let is_joint = cluster.outgoing.is_some();
                        let what = if is_joint { "joint configuration" } else { "configuration" };
                        self.storage.tally.reach(what);
                    }
                }
            }
            Action::Resolved(..)
            | Action::RoleChanged(_)
            | Action::ConfigChanged(_)
            | Action::Trace(_) => {}
        }
    }

    /// Wakes the core if that is due, and lets the storage work.
    pub(crate) fn tick(&mut self, now: Time, rng: &mut Rng) -> Checked {
        let Some(raft) = &self.raft else { return Ok(()) };
        if raft.deadline() <= now {
            self.step(now, Input::Wake);
        }
        if rng.chance(15) {
            self.jobs.push_back(Job::Save);
        }

        self.storage.now = now;
        while rng.chance(600) {
            let Some(job) = self.jobs.pop_front() else { break };
            self.work(job, now, rng)?;
        }
        Ok(())
    }

    fn work(&mut self, job: Job, now: Time, rng: &mut Rng) -> Checked {
        let is_rare = match &job {
            Job::Write(writes) => {
                writes.iter().any(|it| it.reset.is_some() || overwrites(it, self.storage.last()))
            }
            Job::Install(_) => true,
            Job::Read(_) | Job::Save | Job::Compact(_) => false,
        };

        let response = match job {
            Job::Write(writes) => {
                self.storage.write(&writes)?;
                writes.last().map(|write| Input::Persisted(write.id))
            }
            Job::Read(read) => {
                let entries = self.storage.read(read)?;
                Some(Input::LogRead(LogRead { purpose: read.purpose, first: read.first, entries }))
            }
            Job::Save if self.state == *self.storage.state() => None,
            Job::Save => {
                self.storage.save(&self.state)?;
                Some(Input::Compact { upto: self.state.at.index, keep: rng.pick(&[0, 0, 2, 10]) })
            }
            Job::Install(snapshot) => {
                self.storage.install(&snapshot)?;
                self.state = snapshot;
                Some(Input::SnapshotInstalled(true))
            }
            Job::Compact(upto) => {
                self.storage.compact(upto)?;
                None
            }
        };

        if is_rare && rng.chance(CRASH_AFTER_RARE_JOB_PER_MILLE) {
            return self.restart(now);
        }
        if let Some(input) = response {
            self.step(now, input);
        }
        Ok(())
    }
}

//! A node's part in a continuous backup: it serves its log, retains the entries that the archive
//! lacks, and knows whether the archive is stale. No write ever waits for an archiver.
//!
//! The nodes export the archive's age, because metrics in the archiver would disappear with it, and
//! could not reach `doctor`.

use std::collections::VecDeque;
use std::time::Duration;

use kv_proto::log_feed::{ArchiveProblem, Archived, EntryContent, LogCall, LogEntry, LogReply};
use kv_proto::{Header, RpcError, RpcReply, StateDigest};
use kv_report::BackupHealth;
use raft_core::{Entries, Index, Payload, Time};

use crate::replica::{Deadline, RequestId};
use crate::snapshots::write_members;
use crate::state_machine::StateMachine;

/// The number of connections whose reads are known to be in the audit log.
const MAX_AUDITED: usize = 16;

/// The number of states that were sent to archivers, and are remembered. That is a quarter of an
/// hour, for which an archiver may have been unable to upload before it stopped.
const MAX_SERVED: usize = 4096;

/// What archivers have reported to this node.
#[derive(Debug, Default)]
pub(super) struct ArchiveProgress {
    /// `backup-max-age`, and since when this node has had a value for it.
    configured: Option<(Duration, Time)>,
    /// The last report, and the last one of a restorable archive, each with its arrival.
    last: Option<(Archived, Time)>,
    restorable: Option<(Archived, Time)>,
    /// The last reported problem. It stays even if the archiver exits because of it.
    problem: Option<ArchiveProblem>,
    /// The arrival of the last report of any kind.
    reported_at: Option<Time>,
    /// The free disk space since the archive has last advanced, at its highest.
    max_free_bytes: u64,
    /// The connections whose reads are in the audit log, newest first.
    audited: VecDeque<u64>,
    /// An archive ends at one of these states. However long its archiver was away, it can then see
    /// that the history is the same.
    served: VecDeque<StateDigest>,
}

impl ArchiveProgress {
    pub(super) fn configure(&mut self, now: Time, max_age_millis: u64) {
        let since = self.configured.map_or(now, |(_, since)| since);
        let max_age = Duration::from_millis(max_age_millis);
        self.configured = (max_age_millis > 0).then_some((max_age, since));
    }

    pub(super) fn note_problem(&mut self, now: Time, call: &LogCall) {
        // A plain read of the log says nothing about the archive.
        if call.problem.is_some() || call.archived.is_some() {
            self.problem = call.problem;
            self.reported_at = Some(now);
        }
    }

    pub(super) fn note(&mut self, now: Time, report: Archived) {
        if self.last.is_none_or(|(last, _)| last.index != report.index) {
            self.max_free_bytes = 0;
        }
        self.last = Some((report, now));
        if report.is_restorable {
            self.restorable = self.last;
        }
    }

    /// Returns the index after which the log must stay. A backup that is stale holds nothing back,
    /// or a forgotten one would cost disk space for ever. Nor does one that has cost half of the
    /// free space: a gap is better than a full disk.
    pub(super) fn retained_after(&mut self, now: Time, free_bytes: u64) -> Option<u64> {
        let (max_age, since) = self.configured?;

        // The free space is not known yet at the start.
        if free_bytes < u64::MAX {
            self.max_free_bytes = self.max_free_bytes.max(free_bytes);
        }

        let (index, age) = match self.last {
            Some(last) => (last.0.index, age(last, now)),
            // After a restart, the archiver may need any entry.
            None => (0, now.since(since)),
        };
        let is_fresh = age <= max_age;
        let has_space = free_bytes >= self.max_free_bytes / 2;
        (is_fresh && has_space).then_some(index)
    }

    pub(super) fn health(&self, now: Time) -> Option<BackupHealth> {
        let (max_age, since) = self.configured?;
        let age = self.restorable.map(|report| age(report, now));
        let is_stale = age.unwrap_or(now.since(since)) > max_age;
        let report_age = self.reported_at.map(|at| now.since(at));
        Some(BackupHealth { age, is_stale, problem: self.problem, report_age })
    }

    /// Returns true for the first read of a connection. An archiver reads several times a second.
    pub(super) fn is_new_reader(&mut self, connection: u64) -> bool {
        let is_new = !self.audited.contains(&connection);
        if is_new {
            self.audited.truncate(MAX_AUDITED - 1);
            self.audited.push_front(connection);
        }
        is_new
    }

    /// Must be called when the state was replaced: the earlier one may have been wrong.
    pub(super) fn forget_states(&mut self) {
        self.served.clear();
    }

    /// Returns the reply without entries, and the first and the last index to read, if there are
    /// any.
    pub(super) fn plan_read(
        &mut self,
        state: &StateMachine,
        call: &LogCall,
    ) -> (LogReply, Option<(Index, Index)>) {
        let (index, digest) = state.store().digest();
        let after = call.after.unwrap_or(index);
        let last = call.last.min(index);

        let mut reply = LogReply::default();
        reply.applied = StateDigest { index, digest };
        reply.applied_term = state.store().position().term;
        let served = || self.served.iter().find(|it| it.index == after).map(|it| it.digest);
        reply.digest_before = state.digest_at(after).or_else(served);

        // Only a call without an upper bound begins a round of the archiver, which then ends at
        // this state.
        if call.last == u64::MAX && self.served.front() != Some(&reply.applied) {
            self.served.truncate(MAX_SERVED - 1);
            self.served.push_front(reply.applied);
        }

        let range = (after < last).then(|| (Index::new(after + 1), Index::new(last)));
        (reply, range)
    }
}

fn age((report, arrived_at): (Archived, Time), now: Time) -> Duration {
    Duration::from_millis(report.age_millis).saturating_add(now.since(arrived_at))
}

/// A read of applied entries.
#[derive(Debug)]
pub struct LogTask {
    pub request_id: RequestId,
    pub header: Header,
    pub deadline: Deadline,
    pub first: Index,
    pub last: Index,
    pub(super) reply: LogReply,
}

impl LogTask {
    /// Returns the reply with these entries. `None` means that the first entry was compacted.
    pub fn reply(mut self, entries: Option<&Entries>) -> Result<RpcReply, RpcError> {
        self.reply.is_compacted = entries.is_none();

        let out = &mut self.reply.entries;
        out.reserve(entries.map_or(0, Entries::size_bytes));
        for entry in entries.into_iter().flat_map(|entries| entries.iter()) {
            let mut add = |content: EntryContent<'_>| {
                LogEntry::new(entry.at.term.get(), content).encode(out);
            };
            match &entry.payload {
                Payload::Noop => add(EntryContent::Noop),
                Payload::Config(members) => add(EntryContent::Members(&write_members(members))),
                Payload::Command(command) => {
                    let redacted = kv_store::redact(command)?;
                    add(EntryContent::Command(redacted.as_deref().unwrap_or(command)));
                }
            }
        }

        Ok(RpcReply::Log(Box::new(self.reply)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Time {
        Time::ZERO + Duration::from_secs(seconds)
    }

    fn report(index: u64, age_seconds: u64, is_restorable: bool) -> Archived {
        let mut report = Archived::default();
        report.index = index;
        report.age_millis = age_seconds * 1000;
        report.is_restorable = is_restorable;
        report
    }

    #[test]
    fn the_log_is_retained_only_until_the_backup_is_stale() {
        let mut progress = ArchiveProgress::default();
        let state = |progress: &mut ArchiveProgress, now| {
            (progress.retained_after(at(now), 100), progress.health(at(now)).map(|it| it.is_stale))
        };
        assert_eq!(state(&mut progress, 1000), (None, None));
        progress.configure(at(1000), 60_000);
        assert_eq!(state(&mut progress, 1060), (Some(0), Some(false)));
        // A change of another setting does not restart the wait.
        progress.configure(at(1060), 60_000);
        assert_eq!(state(&mut progress, 1061), (None, Some(true)));
        // A first full backup that takes long needs the log, and nothing can be restored yet.
        progress.note(at(1100), report(7, 0, false));
        assert_eq!(state(&mut progress, 1100), (Some(7), Some(true)));
        progress.note(at(1200), report(9, 10, true));
        assert_eq!(state(&mut progress, 1250), (Some(9), Some(false)));
        assert_eq!(state(&mut progress, 1251), (None, Some(true)));
        // An archiver that runs, but cannot write, is as bad as none.
        progress.note(at(1300), report(9, 110, true));
        assert_eq!(state(&mut progress, 1300), (None, Some(true)));
        progress.configure(at(1300), 0);
        assert_eq!(state(&mut progress, 1300), (None, None));
    }

    #[test]
    fn the_retained_log_takes_at_most_half_of_the_free_space() {
        let mut progress = ArchiveProgress::default();
        progress.configure(at(0), 60_000);
        progress.note(at(0), report(7, 0, true));
        let retained = [u64::MAX, 400, 200, 199].map(|free| progress.retained_after(at(1), free));
        assert_eq!(retained, [Some(7), Some(7), Some(7), None]);
        progress.note(at(2), report(7, 2, true));
        assert_eq!(progress.retained_after(at(2), 199), None);
        // The space has gone to something else if the archive keeps up.
        progress.note(at(3), report(8, 0, true));
        assert_eq!(progress.retained_after(at(3), 199), Some(8));
    }
}

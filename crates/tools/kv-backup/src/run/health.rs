//! [`Health`]: the one verdict on a backup, from the results of all tasks of its archiver.
//!
//! While any task fails, the archiver reports no restorable moment. So the backup becomes stale
//! after `backup-max-age`, and a short failure raises no alert.
//!
//! While only pruning or full backups fail, the archive has newer moments than its age says.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use kv_client::Consistency;
use kv_client::kv_proto::log_feed::{ArchiveProblem, ArchiveTask, Archived, LogCall, ProblemCause};

use crate::failure::Failure;

/// Clones share the state, which outlasts a session.
#[derive(Clone, Debug, Default)]
pub(super) struct Health(Arc<Mutex<Results>>);

#[derive(Debug, Default)]
struct Results {
    reach: Option<Reach>,
    problems: BTreeMap<ArchiveTask, ProblemCause>,
    /// The archive of a protected cluster is unencrypted, and the operator has not asked for that.
    is_exposed: bool,
}

/// How far the series of the current session reaches.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reach {
    pub(super) index: u64,
    /// When the state at `index` was the cluster's.
    pub(super) current_at: Instant,
    pub(super) has_full_backup: bool,
}

impl Health {
    pub(super) fn set_reach(&self, reach: Reach) {
        self.lock().reach = Some(reach);
    }

    /// Records why a task fails, or with `None` that it works.
    pub(super) fn set(&self, task: ArchiveTask, cause: Option<ProblemCause>) {
        match cause {
            Some(cause) => self.lock().problems.insert(task, cause),
            None => self.lock().problems.remove(&task),
        };
    }

    /// Records the result of a task, and returns that result.
    pub(super) fn track<T>(
        &self,
        task: ArchiveTask,
        result: Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.set(task, result.as_ref().err().map(|failure| failure.cause));
        result
    }

    pub(super) fn set_exposed(&self, is_exposed: bool) {
        self.lock().is_exposed = is_exposed;
    }

    /// Keeps the problems, because a new session repairs nothing.
    pub(super) fn end_session(&self) {
        self.lock().reach = None;
    }

    /// Leaves the verdict to the active archiver.
    pub(super) fn stand_by(&self) {
        *self.lock() = Results::default();
    }

    /// Returns the call that informs a node, or `None` if there is nothing to report.
    pub(super) fn report(&self) -> Option<LogCall> {
        let results = self.lock();
        let is_working = results.problems.keys().all(|task| *task == ArchiveTask::Retention);
        // The later tasks depend on the earlier ones.
        let first_problem = results.problems.first_key_value().map(|(task, cause)| (*task, *cause));
        // Every release of a node relays this pair. It leaves the backup restorable.
        let is_exposed = results.is_exposed && is_working && results.reach.is_some();
        let exposure = is_exposed.then_some((ArchiveTask::Upload, ProblemCause::Unconfirmed));

        let mut call = LogCall::default();
        call.consistency = Consistency::Stale;
        call.problem =
            exposure.or(first_problem).map(|(task, cause)| ArchiveProblem::new(task, cause));
        call.archived = results.reach.map(|reach| {
            let age_millis = reach.current_at.elapsed().as_millis();
            let mut archived = Archived::default();
            archived.index = reach.index;
            archived.age_millis = age_millis.try_into().unwrap_or(u64::MAX);
            archived.is_restorable = reach.has_full_backup && is_working;
            archived
        });

        (call.problem.is_some() || call.archived.is_some()).then_some(call)
    }

    fn lock(&self) -> MutexGuard<'_, Results> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_restorable_after_an_upload(health: &Health) -> bool {
        health.set_reach(Reach { index: 7, current_at: Instant::now(), has_full_backup: true });
        health.set(ArchiveTask::Upload, None);
        health.report().unwrap().archived.unwrap().is_restorable
    }

    #[test]
    fn only_the_success_of_a_failed_task_makes_a_backup_fresh_again() {
        let health = Health::default();
        health.set(ArchiveTask::Retention, Some(ProblemCause::Unconfirmed));

        for task in [ArchiveTask::Read, ArchiveTask::FullBackup, ArchiveTask::Prune] {
            health.set(task, Some(ProblemCause::Denied));
            health.end_session();
            assert!(!is_restorable_after_an_upload(&health));
            assert_eq!(health.report().unwrap().problem.unwrap().task, task);

            health.set(task, None);
            assert!(is_restorable_after_an_upload(&health));
        }

        health.stand_by();
        assert_eq!(health.report(), None);
    }
}

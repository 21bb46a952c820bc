//! The findings about the continuous backup, from what its archiver has reported to the nodes.

use kv_client::kv_proto::log_feed::{ArchiveProblem, ArchiveTask, ProblemCause};
use kv_report::BackupHealth;

use crate::details::{Details, reports};
use crate::finding::Finding;

const TURN_OFF: &str =
    "if the cluster needs no such backup, run 'kv-cli config set backup-max-age default'";

/// An archiver reports every second. After this long, it has probably stopped.
const MAX_SILENT_SECONDS: f64 = 60.0;

/// Reports a backup that is stale.
pub(crate) fn failure(details: &[Details]) -> Option<Finding> {
    let report = latest_report(details).filter(|it| it.is_stale)?;

    // What only awaits a confirmation is never the reason.
    let problem = report.problem.filter(|it| it.cause != ProblemCause::Unconfirmed);
    let (reason, remedy) = match problem {
        Some(problem) => explain(problem, details),
        None => (age_text(report), "start 'kv-backup run', or see its log"),
    };

    let problem = format!("the continuous backup is stale: {reason}");
    Some(Finding::new(None, problem, format!("{remedy}; {TURN_OFF}")))
}

/// Reports an archiver that writes the secrets of a protected cluster in plaintext.
pub(crate) fn leak(details: &[Details]) -> Option<Finding> {
    latest_report(details)?.problem.filter(|it| is_plaintext(*it))?;
    Some(Finding::new(
        None,
        "the cluster has TLS or users, but its backup is not encrypted",
        "restart 'kv-backup run' with a --recipient from 'kv-backup keygen', and later prune the \
         old series; or with --plaintext, if everyone who can read the storage may read all data",
    ))
}

/// Reports a problem that has not made the backup stale so far.
pub(crate) fn warning(details: &[Details]) -> Option<Finding> {
    let report = latest_report(details).filter(|it| !it.is_stale)?;
    let (reason, remedy) = explain(report.problem.filter(|it| !is_plaintext(*it))?, details);
    Some(Finding::new(None, format!("warning: {reason}"), remedy))
}

/// The nodes keep the last problem of an archiver that has stopped, so this adds its silence.
fn explain(problem: ArchiveProblem, details: &[Details]) -> (String, &'static str) {
    let (reason, remedy) = describe(problem);
    let silence = backups(details).filter_map(|it| it.report_age).min();

    match silence.map(|it| it.as_secs_f64()).filter(|age| *age >= MAX_SILENT_SECONDS) {
        Some(age) => (
            format!("{reason}; it has been silent for {:.0} min since", age / 60.0),
            "see the log of 'kv-backup run', and start it again if it has stopped",
        ),
        None => (reason, remedy),
    }
}

/// Returns what each node knows about the backup.
fn backups(details: &[Details]) -> impl Iterator<Item = BackupHealth> {
    reports(details).filter_map(|(_, report)| report.backup)
}

/// Returns the freshest report of any node, because the archiver may be unable to reach some nodes.
fn latest_report(details: &[Details]) -> Option<BackupHealth> {
    let latest = backups(details).filter(|it| it.age.is_some()).min_by_key(|it| it.age);

    // A node that has just restarted has not waited long enough to call the backup stale.
    latest.or_else(|| backups(details).max_by_key(|it| (it.is_stale, it.problem.is_some())))
}

fn age_text(backup: BackupHealth) -> String {
    match backup.age {
        Some(age) if age.as_secs() < 120 => format!("its newest moment is {} s old", age.as_secs()),
        Some(age) => format!("its newest moment is {:.0} min old", age.as_secs_f64() / 60.0),
        None => "no archiver has reported a restorable moment".to_owned(),
    }
}

fn is_plaintext(problem: ArchiveProblem) -> bool {
    problem == ArchiveProblem::new(ArchiveTask::Upload, ProblemCause::Unconfirmed)
}

/// Returns the problem as a sentence, and the remedy.
fn describe(problem: ArchiveProblem) -> (String, &'static str) {
    let what = match problem.task {
        ArchiveTask::Open => "cannot open the archive",
        ArchiveTask::Follow => "cannot read the cluster's log",
        ArchiveTask::Upload => "cannot upload new writes",
        ArchiveTask::Read => "cannot read the archive back",
        ArchiveTask::FullBackup => "cannot take a full backup",
        ArchiveTask::Prune => "cannot prune the archive",
        ArchiveTask::Retention => "does not apply its --keep",
        _ => "is failing",
    };

    let (why, remedy) = match problem.cause {
        ProblemCause::Unreachable => (
            "the storage is unreachable",
            "check the S3 endpoint and its certificate, or the mount",
        ),
        ProblemCause::NotFound => (
            "the bucket or directory was not found",
            "check the archive's URL, and the S3 endpoint or the mount",
        ),
        ProblemCause::Region => {
            ("the bucket is in another region", "correct AWS_REGION or --s3-region")
        }
        ProblemCause::Token => (
            "its session token is invalid or has expired",
            "renew AWS_SESSION_TOKEN, or use an access key or --instance-credentials",
        ),
        ProblemCause::Denied => (
            "access is denied",
            "check its credentials and their permissions, or the owner of the archive's files",
        ),
        ProblemCause::Full => {
            ("the storage is full", "add space, or run 'kv-backup prune' with a shorter --keep")
        }
        ProblemCause::Damaged => {
            ("an object is damaged or in cold storage", "run 'kv-backup verify'")
        }
        ProblemCause::Unconfirmed => (
            "the archive has a longer retention",
            "correct --keep, or confirm it with 'kv-backup prune', after a --dry-run",
        ),
        _ => return (format!("kv-backup {what}"), "see the log of 'kv-backup run'"),
    };
    (format!("kv-backup {what}, because {why}"), remedy)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const RESTARTED: BackupHealth =
        BackupHealth { age: None, is_stale: false, problem: None, report_age: None };
    const WAITING: BackupHealth = BackupHealth { is_stale: true, ..RESTARTED };
    const FRESH: BackupHealth = BackupHealth { age: Some(Duration::from_secs(2)), ..RESTARTED };
    const OLD: BackupHealth = BackupHealth { age: Some(Duration::from_mins(15)), ..WAITING };

    fn findings(backups: &[BackupHealth]) -> String {
        let node = |backup: &BackupHealth| Details::with(1, |it| it.backup = Some(*backup));
        let nodes: Vec<_> = backups.iter().map(node).collect();
        failure(&nodes).into_iter().chain(warning(&nodes)).map(|it| it.problem).collect()
    }

    fn with_problem(backup: BackupHealth, task: ArchiveTask, cause: ProblemCause) -> BackupHealth {
        BackupHealth { problem: Some(ArchiveProblem::new(task, cause)), ..backup }
    }

    #[test]
    fn a_backup_is_stale_by_the_latest_report_and_a_restart_does_not_hide_that() {
        for healthy in [&[][..], &[RESTARTED], &[OLD, FRESH, WAITING]] {
            assert_eq!(findings(healthy), "");
        }
        assert!(findings(&[RESTARTED, OLD]).ends_with("is 15 min old"));
        assert!(findings(&[WAITING, RESTARTED]).ends_with("has reported a restorable moment"));
    }

    #[test]
    fn a_problem_is_a_warning_until_it_has_made_the_backup_stale() {
        let reason = "kv-backup cannot open the archive, because the bucket is in another region";
        let early = with_problem(RESTARTED, ArchiveTask::Open, ProblemCause::Region);
        assert_eq!(findings(&[early, RESTARTED]), format!("warning: {reason}"));

        let late = with_problem(WAITING, ArchiveTask::Open, ProblemCause::Region);
        assert_eq!(findings(&[late]), format!("the continuous backup is stale: {reason}"));
        assert_eq!(findings(&[late, FRESH]), "");
    }

    #[test]
    fn an_unconfirmed_retention_is_not_blamed_for_an_archiver_that_has_stopped() {
        let backup = with_problem(OLD, ArchiveTask::Retention, ProblemCause::Unconfirmed);
        assert!(findings(&[backup]).ends_with("is 15 min old"));
    }

    #[test]
    fn the_problem_of_an_archiver_that_has_stopped_is_not_shown_as_current() {
        let reported = |state, seconds| {
            let backup = with_problem(state, ArchiveTask::Upload, ProblemCause::Full);
            BackupHealth { report_age: Some(Duration::from_secs(seconds)), ..backup }
        };

        for state in [RESTARTED, OLD] {
            let silent = reported(state, 600);
            assert!(findings(&[silent]).ends_with("it has been silent for 10 min since"));
            assert!(findings(&[silent, reported(state, 1)]).ends_with("the storage is full"));
        }
    }
}

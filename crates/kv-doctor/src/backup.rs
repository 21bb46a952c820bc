//! The findings about the continuous backup, from what its archiver has reported to the nodes.

use crate::finding::Finding;
use crate::metrics::Metrics;
use crate::observation::Details;

const TURN_OFF: &str =
    "if the cluster needs no such backup, run 'kv-cli config set backup-max-age default'";

/// An archiver reports every second. After this long, it has probably stopped.
const MAX_SILENT_SECONDS: f64 = 60.0;

/// What one node knows about the backup.
#[derive(Clone, Copy)]
struct Report<'a> {
    age_seconds: Option<f64>,
    is_stale: bool,
    problem: Option<Problem<'a>>,
}

/// The labels of `kv_backup_problem`. A newer node may have values that are unknown here.
#[derive(Clone, Copy)]
struct Problem<'a> {
    task: &'a str,
    cause: &'a str,
}

/// Reports a backup that is stale.
pub(crate) fn failure(details: &[Details]) -> Option<Finding> {
    let report = latest_report(details).filter(|it| it.is_stale)?;

    // What only awaits a confirmation is never the reason.
    let problem = report.problem.filter(|it| it.cause != "unconfirmed");
    let (reason, remedy) = match problem {
        Some(problem) => explain(problem, details),
        None => (report.age_text(), "start 'kv-backup run', or see its log"),
    };

    let problem = format!("the continuous backup is stale: {reason}");
    Some(Finding::new(None, problem, format!("{remedy}; {TURN_OFF}")))
}

/// Reports an archiver that writes the secrets of a protected cluster in plaintext.
pub(crate) fn leak(details: &[Details]) -> Option<Finding> {
    latest_report(details)?.problem.filter(|it| it.is_plaintext())?;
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
    let (reason, remedy) = explain(report.problem.filter(|it| !it.is_plaintext())?, details);
    Some(Finding::new(None, format!("warning: {reason}"), remedy))
}

/// The nodes keep the last problem of an archiver that has stopped, so this adds its silence.
fn explain(problem: Problem<'_>, details: &[Details]) -> (String, &'static str) {
    let (reason, remedy) = problem.explain();
    let metrics = details.iter().filter_map(|it| it.metrics.as_ref());
    let ages = metrics.filter_map(|it| it.number("kv_backup_report_age_seconds"));

    match ages.min_by(f64::total_cmp).filter(|age| *age >= MAX_SILENT_SECONDS) {
        Some(age) => (
            format!("{reason}; it has been silent for {:.0} min since", age / 60.0),
            "see the log of 'kv-backup run', and start it again if it has stopped",
        ),
        None => (reason, remedy),
    }
}

/// Returns the freshest report of any node, because the archiver may be unable to reach some nodes.
fn latest_report(details: &[Details]) -> Option<Report<'_>> {
    let reports = details.iter().filter_map(|it| Report::of(it.metrics.as_ref()?));
    let with_age = reports.clone().filter_map(|it| Some((it.age_seconds?, it)));
    if let Some((_, latest)) = with_age.min_by(|a, b| a.0.total_cmp(&b.0)) {
        return Some(latest);
    }

    // A node that has just restarted has not waited long enough to call the backup stale.
    reports.max_by_key(|it| (it.is_stale, it.problem.is_some()))
}

impl<'a> Report<'a> {
    fn of(metrics: &'a Metrics) -> Option<Self> {
        Some(Self {
            age_seconds: metrics.number("kv_backup_age_seconds"),
            is_stale: metrics.number("kv_backup_stale")? > 0.0,
            problem: metrics.samples().iter().find_map(|(name, _)| Problem::parse(name)),
        })
    }

    fn age_text(self) -> String {
        match self.age_seconds {
            Some(age) if age < 120.0 => format!("its newest moment is {age} s old"),
            Some(age) => format!("its newest moment is {:.0} min old", age / 60.0),
            None => "no archiver has reported a restorable moment".to_owned(),
        }
    }
}

impl<'a> Problem<'a> {
    fn parse(sample: &'a str) -> Option<Self> {
        let labels = sample.strip_prefix("kv_backup_problem{task=\"")?.strip_suffix("\"}")?;
        let (task, cause) = labels.split_once("\",cause=\"")?;
        Some(Self { task, cause })
    }

    fn is_plaintext(self) -> bool {
        (self.task, self.cause) == ("upload", "unconfirmed")
    }

    /// Returns the problem as a sentence, and the remedy.
    fn explain(self) -> (String, &'static str) {
        let what = match self.task {
            "open" => "cannot open the archive",
            "follow" => "cannot read the cluster's log",
            "upload" => "cannot upload new writes",
            "read" => "cannot read the archive back",
            "full_backup" => "cannot take a full backup",
            "prune" => "cannot prune the archive",
            "retention" => "does not apply its --keep",
            _ => "is failing",
        };

        let (why, remedy) = match self.cause {
            "unreachable" => (
                "the storage is unreachable",
                "check the S3 endpoint and its certificate, or the mount",
            ),
            "not_found" => (
                "the bucket or directory was not found",
                "check the archive's URL, and the S3 endpoint or the mount",
            ),
            "region" => ("the bucket is in another region", "correct AWS_REGION or --s3-region"),
            "token" => (
                "its session token is invalid or has expired",
                "renew AWS_SESSION_TOKEN, or use an access key or --instance-credentials",
            ),
            "denied" => (
                "access is denied",
                "check its credentials and their permissions, or the owner of the archive's files",
            ),
            "full" => {
                ("the storage is full", "add space, or run 'kv-backup prune' with a shorter --keep")
            }
            "damaged" => ("an object is damaged or in cold storage", "run 'kv-backup verify'"),
            "unconfirmed" => (
                "the archive has a longer retention",
                "correct --keep, or confirm it with 'kv-backup prune', after a --dry-run",
            ),
            _ => return (format!("kv-backup {what}"), "see the log of 'kv-backup run'"),
        };
        (format!("kv-backup {what}, because {why}"), remedy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESTARTED: &str = "kv_backup_stale 0";
    const WAITING: &str = "kv_backup_stale 1";
    const FRESH: &str = "kv_backup_stale 0\nkv_backup_age_seconds 2";
    const OLD: &str = "kv_backup_stale 1\nkv_backup_age_seconds 900";

    fn findings(pages: &[&str]) -> String {
        let node = |page| Details { metrics: Some(Metrics::new(page, None)), ..Details::default() };
        let nodes: Vec<_> = pages.iter().copied().map(node).collect();
        failure(&nodes).into_iter().chain(warning(&nodes)).map(|it| it.problem).collect()
    }

    fn with_problem(page: &str, task: &str, cause: &str) -> String {
        format!("{page}\nkv_backup_problem{{task=\"{task}\",cause=\"{cause}\"}} 1")
    }

    #[test]
    fn a_backup_is_stale_by_the_latest_report_and_a_restart_does_not_hide_that() {
        for healthy in [&[""][..], &[RESTARTED], &[OLD, FRESH, WAITING]] {
            assert_eq!(findings(healthy), "");
        }
        assert!(findings(&[RESTARTED, OLD]).ends_with("is 15 min old"));
        assert!(findings(&[WAITING, RESTARTED]).ends_with("has reported a restorable moment"));
    }

    #[test]
    fn a_problem_is_a_warning_until_it_has_made_the_backup_stale() {
        let reason = "kv-backup cannot open the archive, because the bucket is in another region";
        let early = with_problem(RESTARTED, "open", "region");
        assert_eq!(findings(&[&early, RESTARTED]), format!("warning: {reason}"));

        let late = with_problem(WAITING, "open", "region");
        assert_eq!(findings(&[&late]), format!("the continuous backup is stale: {reason}"));
        assert_eq!(findings(&[&late, FRESH]), "");
    }

    #[test]
    fn an_unconfirmed_retention_is_not_blamed_for_an_archiver_that_has_stopped() {
        let page = with_problem(OLD, "retention", "unconfirmed");
        assert!(findings(&[&page]).ends_with("is 15 min old"));
    }

    #[test]
    fn the_problem_of_an_archiver_that_has_stopped_is_not_shown_as_current() {
        let page = |state, seconds| {
            let page = with_problem(state, "upload", "full");
            format!("{page}\nkv_backup_report_age_seconds {seconds}")
        };

        for state in [RESTARTED, OLD] {
            let silent = page(state, 600);
            assert!(findings(&[&silent]).ends_with("it has been silent for 10 min since"));
            assert!(findings(&[&silent, &page(state, 1)]).ends_with("the storage is full"));
        }
    }
}

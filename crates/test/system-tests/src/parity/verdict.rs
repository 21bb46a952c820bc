//! Decides from the outcomes of trials whether Quorate is worse than etcd.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// After a failed trial, the majority of up to three trials decides.
const FAILURES_FOR_LOSS: usize = 2;

pub(super) const TABLE_HEADER: &str = "\
| seed | condition | etcd | Quorate, etcd's flags | Quorate, defaults |
| --- | --- | --- | --- | --- |";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Subject {
    Etcd,
    /// Quorate with etcd's command line, and therefore with etcd's timing.
    EtcdFlags,
    /// Quorate with its own flags and timing.
    Defaults,
}

impl Subject {
    pub(super) const ALL: [Self; 3] = [Self::Etcd, Self::EtcdFlags, Self::Defaults];
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Phase {
    Start,
    BeforeKill,
    AfterKill,
    FinalChecks,
    Replacement,
}

/// The result of one trial.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Outcome {
    Served { median_put: Duration, failover: Duration },
    Unavailable(Phase),
    Wrong(String),
}

impl Outcome {
    pub(super) fn is_served(&self) -> bool {
        matches!(self, Self::Served { .. })
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Served { median_put, failover } => {
                write!(f, "{} ms / {:.1} s", median_put.as_millis(), failover.as_secs_f64())
            }
            Self::Unavailable(Phase::Start) => f.write_str("fails to start"),
            Self::Unavailable(Phase::BeforeKill) => f.write_str("fails before the kill"),
            Self::Unavailable(Phase::AfterKill) => f.write_str("fails after the kill"),
            Self::Unavailable(Phase::FinalChecks) => f.write_str("fails at the end"),
            Self::Unavailable(Phase::Replacement) => f.write_str("fails in the replacement"),
            Self::Wrong(violation) => write!(f, "**wrong**: {violation}"),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Pass,
    Undecided,
    KnownLoss,
    Loss,
    Wrong,
}

/// All trials of one condition.
#[derive(Debug)]
pub(super) struct Comparison {
    outcomes: BTreeMap<Subject, Vec<Outcome>>,
    known_losers: Vec<Subject>,
}

impl Comparison {
    pub(super) fn new(known_losers: Vec<Subject>) -> Self {
        Self { outcomes: Subject::ALL.map(|subject| (subject, Vec::new())).into(), known_losers }
    }

    pub(super) fn record(&mut self, subject: Subject, outcome: Outcome) {
        self.outcomes.entry(subject).or_default().push(outcome);
    }

    /// Returns the subjects that need another trial.
    pub(super) fn pending(&self) -> Vec<Subject> {
        let mut pending = Subject::ALL.to_vec();
        pending.retain(|subject| self.verdict(*subject) == Verdict::Undecided);

        // etcd's success must be as repeatable as Quorate's failure.
        if !pending.is_empty() {
            pending.push(Subject::Etcd);
        }
        pending
    }

    pub(super) fn has_failed(&self) -> bool {
        let verdicts = Subject::ALL.map(|subject| self.verdict(subject));
        verdicts.contains(&Verdict::Loss) || verdicts.contains(&Verdict::Wrong)
    }

    pub(super) fn has_always_served(&self, subject: Subject) -> bool {
        self.outcomes[&subject].iter().all(Outcome::is_served)
    }

    fn verdict(&self, subject: Subject) -> Verdict {
        let outcomes = &self.outcomes[&subject];
        let served = outcomes.iter().filter(|outcome| outcome.is_served()).count();
        let failed = outcomes.len() - served;

        if subject == Subject::Etcd {
            Verdict::Pass
        } else if outcomes.iter().any(|outcome| matches!(outcome, Outcome::Wrong(_))) {
            Verdict::Wrong
        } else if served > failed || !self.has_always_served(Subject::Etcd) {
            Verdict::Pass
        } else if failed < FAILURES_FOR_LOSS {
            Verdict::Undecided
        } else if self.known_losers.contains(&subject) {
            Verdict::KnownLoss
        } else {
            Verdict::Loss
        }
    }

    /// Describes the last trial of a subject, and says so if earlier ones have differed.
    pub(super) fn cell(&self, subject: Subject) -> String {
        let outcomes = &self.outcomes[&subject];
        let last = outcomes.last().expect("every subject has had a trial");
        let served = outcomes.iter().filter(|outcome| outcome.is_served()).count();

        match self.verdict(subject) {
            Verdict::Loss => format!("**loss**: {last}"),
            Verdict::KnownLoss => format!("known loss: {last}"),
            _ if served == 0 || served == outcomes.len() => last.to_string(),
            _ => format!("{last} (served {served} of {})", outcomes.len()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays a script for each subject: `s` serves, `u` is unavailable and `w` is wrong. The
    /// comparison must ask for exactly these trials.
    fn compare(scripts: [&str; 3], known_losers: &[Subject]) -> Comparison {
        let mut scripts = scripts.map(str::chars);
        let mut comparison = Comparison::new(known_losers.to_vec());

        while !comparison.pending().is_empty() {
            for subject in comparison.pending() {
                let outcome = match scripts[subject as usize].next().expect("too many trials") {
                    's' => Outcome::Served {
                        median_put: Duration::from_millis(7),
                        failover: Duration::from_secs(2),
                    },
                    'u' => Outcome::Unavailable(Phase::AfterKill),
                    _ => Outcome::Wrong("a lease expired early".into()),
                };
                comparison.record(subject, outcome);
            }
        }

        assert_eq!(scripts.map(Iterator::count), [0; 3], "too few trials");
        comparison
    }

    #[test]
    fn one_trial_suffices_unless_etcd_is_better() {
        for scripts in [["s", "s", "s"], ["u", "u", "s"], ["w", "s", "u"]] {
            assert!(!compare(scripts, &[]).has_failed());
        }
    }

    #[test]
    fn a_repeated_loss_fails() {
        let comparison = compare(["ss", "s", "uu"], &[]);

        assert!(comparison.has_failed());
        assert_eq!(comparison.cell(Subject::Etcd), "7 ms / 2.0 s");
        assert_eq!(comparison.cell(Subject::Defaults), "**loss**: fails after the kill");
    }

    #[test]
    fn a_success_between_two_losses_does_not_excuse_them() {
        assert!(compare(["sss", "usu", "s"], &[]).has_failed());
    }

    #[test]
    fn a_loss_that_does_not_repeat_passes_but_is_shown() {
        let comparison = compare(["sss", "uss", "s"], &[]);

        assert!(!comparison.has_failed());
        assert_eq!(comparison.cell(Subject::EtcdFlags), "7 ms / 2.0 s (served 2 of 3)");
        assert!(!compare(["su", "uu", "s"], &[]).has_failed());
    }

    #[test]
    fn a_known_loss_excuses_only_its_subject() {
        assert!(!compare(["ss", "s", "uu"], &[Subject::Defaults]).has_failed());
        assert!(compare(["ss", "uu", "uu"], &[Subject::Defaults]).has_failed());
    }

    #[test]
    fn nothing_excuses_a_wrong_result() {
        assert!(compare(["u", "w", "s"], &[]).has_failed());
        assert!(compare(["ss", "s", "uw"], &[Subject::Defaults]).has_failed());
    }
}

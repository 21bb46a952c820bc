//! Decides which span a restore uses. When several fit, or none, it asks instead of guessing.

use std::fmt::Write;

use crate::archive::format::{Manifest, Moment, SeriesId};
use crate::archive::span::Span;
use crate::failure::Failure;
use crate::time::{Zone, now_millis};

/// What the user has asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    Newest,
    /// In milliseconds since 1970.
    At(u64),
    Revision(u64),
}

pub(crate) const OMIT_TARGET: &str = ": omit --at and --revision to restore that";

pub(crate) type Candidate<'a> = (SeriesId, &'a Span);

/// Parses the value of a flag such as `--at`.
pub(crate) fn parse_time(flag: &str, text: &str, zone: &Zone) -> Result<u64, Failure> {
    zone.parse(text, now_millis())
        .map_err(|why| Failure::usage(format!("invalid value {text:?} for {flag}: {why}")))
}

impl Target {
    pub(crate) fn from_flags(
        at: Option<&str>,
        revision: Option<u64>,
        zone: &Zone,
    ) -> Result<Self, Failure> {
        match (at, revision) {
            (Some(text), _) => parse_time("--at", text, zone).map(Self::At),
            (None, Some(revision)) => Ok(Self::Revision(revision)),
            (None, None) => Ok(Self::Newest),
        }
    }

    /// Returns true if the state at `moment` is not after the target.
    pub(crate) fn includes(self, moment: Moment) -> bool {
        match self {
            Self::Newest => true,
            Self::At(millis) => moment.millis <= millis,
            Self::Revision(revision) => moment.revision <= revision,
        }
    }

    /// Returns true if the state at `moment` is not before the target.
    pub(crate) fn is_reached_by(self, moment: Moment) -> bool {
        match self {
            Self::Newest => false,
            Self::At(millis) => moment.millis >= millis,
            Self::Revision(revision) => moment.revision >= revision,
        }
    }

    /// Returns the newest full backup that leads to the target.
    pub(crate) fn base(self, span: &Span) -> Option<Manifest> {
        span.fulls.iter().copied().rfind(|full| self.includes(full.moment))
    }

    /// Returns the parts of a span that the target can be in. Gaps have revisions, but no times.
    fn ranges(self, span: &Span) -> Vec<(Moment, Moment)> {
        if let Self::At(_) = self { span.ranges() } else { vec![(span.start, span.end)] }
    }
}

/// Returns the only span that has the target. An error names the nearest moments, or the choices.
pub(crate) fn choose<'a>(
    all: &[Candidate<'a>],
    target: Target,
    zone: &Zone,
) -> Result<Candidate<'a>, Failure> {
    let Some(newest) = all.iter().map(|(id, _)| *id).max() else {
        return Err(Failure::not_found("the archive has no complete full backup yet"));
    };

    let fits = |&(id, span): &Candidate<'_>| match target {
        Target::Newest => may_be_newest((id, span), newest, all),
        Target::At(_) | Target::Revision(_) => {
            let ranges = target.ranges(span);
            ranges.iter().any(|&(from, to)| target.includes(from) && target.is_reached_by(to))
        }
    };
    let mut fitting: Vec<_> = all.iter().copied().filter(fits).collect();

    // Spans of one series agree with each other, so its last one stands for it.
    fitting.sort_by_key(|(id, span)| (*id, std::cmp::Reverse((span.end.index, span.end.millis))));
    fitting.dedup_by_key(|(id, _)| *id);

    match *fitting {
        [] => Err(nearest(all, target, zone)),
        [only] => Ok(only),
        _ => Err(ambiguous(fitting, zone)),
    }
}

/// Returns true unless the series `newest` has certainly superseded the candidate.
///
/// After a disaster, the newest series may be that of a cluster that has started empty, or from an
/// old copy of its disks. Times do not decide this, because a clock may have been wrong.
fn may_be_newest((id, span): Candidate<'_>, newest: SeriesId, all: &[Candidate<'_>]) -> bool {
    let of_newest = all.iter().filter(|(id, _)| *id == newest);
    let first_index = of_newest.map(|(_, span)| span.start.index).min();

    id == newest || id.timeline != newest.timeline || Some(span.end.index) > first_index
}

/// Returns the error for a target that no span has.
fn nearest(all: &[Candidate<'_>], target: Target, zone: &Zone) -> Failure {
    let ends = all.iter().flat_map(|(_, span)| target.ranges(span)).flat_map(<[Moment; 2]>::from);
    let (before, after): (Vec<_>, Vec<_>) = ends.partition(|it| target.includes(*it));

    let (what, key): (_, fn(&&Moment) -> u64) = match target {
        Target::At(millis) => (zone.text(millis), |it| it.millis),
        Target::Revision(revision) => (format!("revision {revision}"), |it| it.revision),
        Target::Newest => ("the newest moment".into(), |it| it.millis),
    };

    let text = |it: &Moment| format!("{} (revision {})", zone.text(it.millis), it.revision);
    let why = match (before.iter().max_by_key(key), after.iter().min_by_key(key)) {
        (Some(before), Some(after)) => {
            let has_both = |(_, span): &Candidate<'_>| {
                span.start.millis <= before.millis && after.millis <= span.end.millis
            };
            let hint = if matches!(target, Target::At(_)) && all.iter().any(has_both) {
                "; the writes in between are archived without their times, so --revision can \
                 choose among them"
            } else {
                ""
            };
            format!(
                "is in a gap: the nearest moments are {} and {}{hint}",
                text(before),
                text(after)
            )
        }
        (Some(last), None) => format!("is after the newest moment, {}{OMIT_TARGET}", text(last)),
        (None, first) => {
            format!("is before the oldest moment, {}", first.map_or_default(text))
        }
    };
    Failure::not_found(format!("{what} {why}"))
}

fn ambiguous(mut fitting: Vec<Candidate<'_>>, zone: &Zone) -> Failure {
    let mut text =
        "several series fit, and their histories may differ: choose one with --series".to_owned();

    fitting.sort_by_key(|(_, span)| span.end.millis);
    for (id, Span { start, end, .. }) in fitting {
        let from = zone.text(start.millis);
        let to = zone.text(end.millis);
        let _ = write!(
            text,
            "\n  {id}  {from} to {to}, revisions {} to {}",
            start.revision, end.revision
        );
    }
    Failure::usage(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::span::spans;
    use crate::archive::span::tests::{full, run};

    /// A timeline, a first and a last second, and gaps.
    type Described<'a> = (u64, u64, u64, &'a [(u64, u64)]);

    /// Returns the position of the chosen series, or the message.
    fn chosen(all: &[Described<'_>], target: Target) -> Result<u32, String> {
        let series = (0..).zip(all).map(|(number, &(timeline, from, to, gaps))| {
            (SeriesId { timeline, number }, spans(&[full(from)], &[run(from, to, gaps)]))
        });
        let series: Vec<_> = series.collect();
        let candidates: Vec<_> = series.iter().map(|(id, spans)| (*id, &spans[0])).collect();
        choose(&candidates, target, &Zone::utc()).map(|(id, _)| id.number).map_err(|it| it.text)
    }

    #[test]
    fn a_moment_in_a_gap_names_the_nearest_ones() {
        let all = [(1, 10, 50, &[(20, 30)][..]), (1, 70, 90, &[])];
        for (millis, series) in [(10_000, 0), (20_000, 0), (30_000, 0), (70_000, 1), (90_000, 1)] {
            assert_eq!(chosen(&all, Target::At(millis)), Ok(series));
        }
        assert_eq!(chosen(&all, Target::Revision(25)), Ok(0));
        assert_eq!(chosen(&all, Target::Newest), Ok(1));

        for (target, end) in [
            (Target::At(20_001), "so --revision can choose among them"),
            (Target::At(60_000), "(revision 50) and 1970-01-01 00:01:10.000+00:00 (revision 70)"),
            (Target::Revision(51), "(revision 50) and 1970-01-01 00:01:10.000+00:00 (revision 70)"),
            (
                Target::At(9_999),
                "before the oldest moment, 1970-01-01 00:00:10.000+00:00 (revision 10)",
            ),
            (Target::Revision(91), "(revision 90): omit --at and --revision to restore that"),
        ] {
            let error = chosen(&all, target).unwrap_err();
            assert!(error.ends_with(end), "{error}");
        }
    }

    #[test]
    fn it_never_guesses_between_clusters_or_between_copies_of_one() {
        let asks = |all: &[_], target| chosen(all, target).is_err_and(|it| it.contains("--series"));

        let one_after_the_other = [(1, 10, 50, &[][..]), (2, 70, 90, &[])];
        assert!(asks(&one_after_the_other, Target::Newest));
        assert_eq!(chosen(&one_after_the_other, Target::At(40_000)), Ok(0));

        assert!(asks(&[(1, 10, 50, &[][..]), (1, 20, 30, &[])], Target::Newest), "a rollback");
        let copies = [(1, 10, 80, &[][..]), (1, 70, 90, &[])];
        for target in [Target::Newest, Target::At(75_000), Target::Revision(75)] {
            assert!(asks(&copies, target), "{target:?}");
        }
    }
}

//! [`Span`]: the moments that follow from the full backups and segments of a series. Pure.

use std::ops::RangeInclusive;

use super::format::{Gap, Manifest, Moment, SegmentHeader};

/// Segments without a missing entry between them.
#[derive(Clone, Debug)]
pub(crate) struct Run {
    pub(crate) segments: RangeInclusive<u64>,
    /// The index before the run's first entry, if segments before the run are missing.
    pub(crate) after: Option<u64>,
    /// The header of the last segment.
    pub(crate) end: SegmentHeader,
    /// The oldest first.
    pub(crate) gaps: Vec<Gap>,
}

impl Run {
    /// Returns true if the run has every entry from a full backup to the run's end.
    fn continues(&self, full: &Manifest) -> bool {
        let index = full.moment.index;
        let reaches_back = *self.segments.start() <= full.segment + 1
            || self.after.is_some_and(|after| after <= index);

        // A backup may be ahead of the log. The revisions in between are then missing.
        let reaches_backup = full.segment <= *self.segments.end() && self.end.newest.index >= index;
        reaches_back && reaches_backup
    }

    pub(crate) fn extend(&mut self, next: Self) {
        self.segments = *self.segments.start()..=*next.segments.end();
        self.end = next.end;
        self.gaps.extend(next.gaps);
    }
}

/// Every revision from a full backup to the end of the complete log after it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) start: Moment,
    pub(crate) end: Moment,
    /// The full backups that a restore can begin with, the oldest first.
    pub(crate) fulls: Vec<Manifest>,
    /// 0 for a full backup without a log after it.
    pub(crate) last_segment: u64,
    gaps: Vec<Gap>,
}

/// Returns the spans, the oldest first.
pub(crate) fn spans(fulls: &[Manifest], runs: &[Run]) -> Vec<Span> {
    let mut fulls = fulls.to_vec();
    fulls.sort_by_key(|it| (it.moment.index, it.moment.millis));

    let mut spans: Vec<Span> = Vec::new();
    for full in fulls {
        let start = full.moment;
        let Some(run) = runs.iter().find(|run| run.continues(&full)) else {
            // Without a log, the backup can restore only its own moment.
            spans.push(Span {
                start,
                end: start,
                fulls: vec![full],
                last_segment: 0,
                gaps: vec![],
            });
            continue;
        };

        // All backups that one run continues share a span.
        let last_segment = *run.segments.end();
        if !spans.iter().any(|it| it.last_segment == last_segment) {
            // In an idle cluster, the backup is the same state at a later time. No further backup
            // extends the span: the archiver may have been paused before it has read the clock.
            let end = Moment { millis: run.end.newest.millis.max(start.millis), ..run.end.newest };
            let gaps = run.gaps.clone();
            spans.push(Span { start, end, fulls: Vec::new(), last_segment, gaps });
        }
        for span in spans.iter_mut().filter(|it| it.last_segment == last_segment) {
            span.fulls.push(full);
        }
    }

    spans.sort_by_key(|it| (it.end.index, it.end.millis));
    spans
}

impl Span {
    /// Returns the first and the last moment of each part whose times are known.
    pub(crate) fn ranges(&self) -> Vec<(Moment, Moment)> {
        let mut ranges = Vec::new();
        let mut start = self.start;
        for gap in self.gaps.iter().filter(|gap| gap.to.millis > self.start.millis) {
            // The span may begin within a gap.
            let end = if gap.from.millis > start.millis { gap.from } else { start };
            ranges.push((start, end));
            start = gap.to;
        }

        ranges.push((start, self.end));
        ranges
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// In these tests, revision and index `n` are from second `n`, and in segment `n / 10`.
    pub(crate) fn moment(n: u64) -> Moment {
        Moment { millis: n * 1000, revision: n, index: n }
    }

    pub(crate) fn full(n: u64) -> Manifest {
        Manifest { number: n, moment: moment(n), segment: n / 10, ..Manifest::default() }
    }

    pub(crate) fn run(from: u64, to: u64, gaps: &[(u64, u64)]) -> Run {
        let gap = |&(from, to)| Gap { from: moment(from), to: moment(to), segment: to / 10 };
        let end = SegmentHeader { newest: moment(to), ..SegmentHeader::default() };
        Run {
            segments: from / 10..=to / 10,
            after: None,
            end,
            gaps: gaps.iter().map(gap).collect(),
        }
    }

    fn ranges(fulls: &[u64], runs: &[Run]) -> Vec<(u64, u64)> {
        let fulls: Vec<_> = fulls.iter().copied().map(full).collect();
        let all = spans(&fulls, runs).into_iter().flat_map(|it| it.ranges());
        all.map(|(from, to)| (from.revision, to.revision)).collect()
    }

    #[test]
    fn a_range_begins_at_a_full_backup_and_ends_at_a_missing_segment_or_a_gap() {
        assert_eq!(ranges(&[], &[run(10, 99, &[])]), []);
        assert_eq!(ranges(&[15, 45], &[run(10, 99, &[])]), [(15, 99)]);
        assert_eq!(ranges(&[15, 75], &[run(10, 39, &[]), run(50, 99, &[])]), [(15, 39), (75, 99)]);
        assert_eq!(ranges(&[15, 45], &[run(10, 39, &[]), run(60, 99, &[])]), [(15, 39), (45, 45)]);
        assert_eq!(ranges(&[45], &[run(50, 99, &[])]), [(45, 99)]);
        assert_eq!(ranges(&[15, 38], &[run(10, 33, &[])]), [(15, 33), (38, 38)]);
        let gaps = [(11, 12), (14, 20), (50, 70)];
        assert_eq!(ranges(&[15], &[run(10, 99, &gaps)]), [(15, 15), (20, 50), (70, 99)]);
    }

    #[test]
    fn a_full_backup_with_a_late_time_does_not_vouch_for_the_times_before_it() {
        // The archiver was paused until second 90, just after the backup had begun.
        let late = Manifest { moment: Moment { millis: 90_000, ..moment(30) }, ..full(30) };
        let times = |fulls: &[Manifest]| {
            let span = spans(fulls, &[run(10, 30, &[])]).remove(0);
            (span.start.millis, span.end.millis)
        };

        assert_eq!(times(&[full(15), late]), (15_000, 30_000));
        assert_eq!(times(&[late]), (90_000, 90_000));
    }
}

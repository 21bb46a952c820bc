//! [`RevisionTimes`]: which revision was the current one at which time, for `--since` and for the
//! console.
//!
//! The store has no wall clock, so each node keeps this record by itself, and lets its host save
//! it. A node that was cut off dates changes too late, so readers ask several nodes.
//!
//! A *timeline* is an ID that tells separately created clusters apart, even with the same members.

use std::time::Duration;

use kv_proto::Revision;
use raft_core::Time;
use serde::{Deserialize, Serialize};
use wire::codec;
use wire::frame::{FrameReader, write_frame};

use crate::clock::Clock;

/// Changes within this time share a sample, and are saved together.
const RESOLUTION: Duration = Duration::from_secs(1);

/// Above this number, the older half of the samples is thinned out.
const MAX_SAMPLES: usize = 16_384;

/// Thinning moves the time of a change by at most its age divided by this number.
const AGE_PER_ERROR: u32 = 300;

const MAX_FRAME_BYTES: usize = 64;

/// The record, for the host to save.
#[derive(Debug)]
pub enum SavedTimes {
    /// Replaces what is saved.
    Whole(Vec<u8>),
    /// Is appended to what is saved.
    More(Vec<u8>),
}

/// A time by both clocks. The wall clock may jump, so it measures only what precedes the start.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moment {
    pub(super) time: Time,
    pub(super) unix_millis: u64,
}

/// A revision with a time at which it had been reached. The order of the fields is the file format.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Sample {
    revision: Revision,
    unix_millis: u64,
    /// The node has not seen when the revisions since the previous sample were made.
    follows_gap: bool,
    #[serde(skip)]
    time: Option<Time>,
}

#[derive(Debug, Default)]
pub(super) struct RevisionTimes {
    /// Oldest first.
    samples: Vec<Sample>,
    /// Until then, a change replaces the last sample.
    open_until: Option<Time>,
    /// The node has seen every change since the last sample.
    is_continuous: bool,
    /// What earlier runs have saved, until the timeline is known.
    unread: Vec<u8>,
    timeline: Option<u64>,
    saved_revision: Revision,
    /// The saved samples, which include replaced ones. `None` if the record must be rewritten.
    saved_samples: Option<usize>,
    save_at: Option<Time>,
}

impl Moment {
    pub(super) fn of(clock: &dyn Clock) -> Self {
        Self { time: clock.now(), unix_millis: clock.unix_millis() }
    }

    fn since(self, sample: &Sample) -> Duration {
        match sample.time {
            Some(time) => self.time.since(time),
            // The sample is from an earlier run.
            None => Duration::from_millis(self.unix_millis.saturating_sub(sample.unix_millis)),
        }
    }
}

impl RevisionTimes {
    pub(super) fn new(saved: Vec<u8>) -> Self {
        Self { unread: saved, ..Self::default() }
    }

    /// Returns true if the state must be [noted](Self::note).
    pub(super) fn is_new(&self, timeline: Option<u64>, revision: Revision) -> bool {
        !self.is_continuous || timeline != self.timeline || revision > self.last_revision()
    }

    pub(super) fn note(&mut self, now: Moment, timeline: Option<u64>, revision: Revision) {
        if self.timeline != timeline {
            self.timeline = timeline;
            self.load_saved(now);
        }

        let follows_gap = !self.is_continuous;
        self.is_continuous = true;
        // After a crash, the node may apply entries again that it has dated before.
        if revision <= self.last_revision() {
            return;
        }

        if follows_gap {
            self.open_until = None;
        } else if self.open_until.is_some_and(|until| now.time < until) {
            self.samples.pop();
        } else {
            self.open_until = Some(now.time + RESOLUTION);
        }

        let Moment { time, unix_millis } = now;
        self.push(now, Sample { revision, unix_millis, follows_gap, time: Some(time) });
    }

    /// Loads the samples of earlier runs, unless this run has some already.
    fn load_saved(&mut self, now: Moment) {
        let unread = std::mem::take(&mut self.unread);
        if self.samples.is_empty() {
            for sample in read(&unread, self.timeline, now) {
                self.push(now, sample);
            }
        }
    }

    /// Must be called when the state has skipped entries.
    pub(super) fn interrupt(&mut self) {
        self.is_continuous = false;
    }

    fn push(&mut self, now: Moment, sample: Sample) {
        self.samples.push(sample);
        if self.samples.len() > MAX_SAMPLES {
            self.thin_out(now);
        }
    }

    /// Drops samples from the older half. The revisions of a dropped sample get the time of the
    /// next sample, so the two must be close.
    fn thin_out(&mut self, now: Moment) {
        let mut kept = vec![self.samples[0]];
        for pair in self.samples[1..=MAX_SAMPLES / 2].windows(2) {
            let sample = pair[0];
            let next = pair[1];
            let age = now.since(&next);
            let error_if_dropped = now.since(&kept[kept.len() - 1]).saturating_sub(age);
            if sample.follows_gap || next.follows_gap || error_if_dropped > age / AGE_PER_ERROR {
                kept.push(sample);
            }
        }

        // If too many samples remain, the oldest go. That takes thousands of restarts.
        kept.drain(..kept.len().saturating_sub(MAX_SAMPLES * 7 / 16));
        kept[0].follows_gap = true;
        self.samples.splice(..MAX_SAMPLES / 2, kept);
    }

    fn last_revision(&self) -> Revision {
        self.samples.last().map_or(Revision::ZERO, |sample| sample.revision)
    }

    /// Returns the revision of the time `ago`, or a slightly earlier one. `None` if the record does
    /// not cover that time.
    pub(super) fn at(&self, now: Moment, ago: Duration) -> Option<Revision> {
        let older = self.samples.partition_point(|sample| now.since(sample) >= ago);
        let (before, after) = self.samples.split_at(older);
        match (before.last(), after.first()) {
            // A store without writes has been the same for ever.
            (_, Some(first)) if first.revision == Revision::FRESH => Some(first.revision),
            (_, Some(next)) if next.follows_gap => None,
            (last, _) => last.map(|sample| sample.revision),
        }
    }

    /// Returns how long ago a revision was reached, or slightly less. `None` if the node has not
    /// seen that.
    pub(super) fn age(&self, now: Moment, revision: Revision) -> Option<Duration> {
        let older = self.samples.partition_point(|sample| sample.revision < revision);
        self.samples.get(older).filter(|it| !it.follows_gap).map(|sample| now.since(sample))
    }

    /// Returns the time within which [`is_due`](Self::is_due) must be asked again, if any.
    pub(super) fn due_in(&self) -> Option<Duration> {
        self.has_unsaved().then_some(RESOLUTION / 4)
    }

    /// Returns true if it is time to [`save`](Self::save).
    pub(super) fn is_due(&self, now: Time) -> bool {
        self.has_unsaved() && self.save_at.is_none_or(|at| now >= at)
    }

    /// Returns true if there are new revisions to save. Without a timeline, a later start could not
    /// tell whether the record is that of its state.
    fn has_unsaved(&self) -> bool {
        self.timeline.is_some() && self.last_revision() > self.saved_revision
    }

    /// Passes the unsaved samples to `save`, which returns false if it drops them.
    pub(super) fn save(&mut self, now: Time, save: impl FnOnce(SavedTimes) -> bool) {
        if !self.has_unsaved() {
            return;
        }

        // Append to the saved record, unless it has a hole or has grown too long.
        let kept = self.saved_samples.filter(|count| *count < 2 * MAX_SAMPLES);
        let is_kept = |it: &Sample| kept.is_some() && it.revision <= self.saved_revision;
        let new = &self.samples[self.samples.partition_point(is_kept)..];

        let mut bytes = Vec::new();
        for sample in new {
            // Only a body of gigabytes fails.
            let _ = write_frame(&mut bytes, &(self.timeline, sample), &[]);
        }
        let times = if kept.is_some() { SavedTimes::More(bytes) } else { SavedTimes::Whole(bytes) };
        let is_taken = save(times);

        self.saved_samples = is_taken.then(|| kept.unwrap_or_default() + new.len());
        self.saved_revision = self.last_revision();
        self.save_at = Some(now + RESOLUTION);
    }
}

/// Returns the saved samples, up to the first one that is damaged, of another timeline (a restore
/// reuses revisions), or in the future.
fn read(mut bytes: &[u8], timeline: Option<u64>, now: Moment) -> Vec<Sample> {
    let mut frames = FrameReader::new(MAX_FRAME_BYTES);
    let mut samples = Vec::new();
    loop {
        let body = match frames.next_frame() {
            Ok(Some(body)) => body,
            Ok(None) => match frames.fill(&mut bytes) {
                Ok(1..) => continue,
                Ok(0) | Err(_) => return samples,
            },
            Err(_) => return samples,
        };

        let Ok((saved_timeline, sample)) = codec::decode_all::<(Option<u64>, Sample)>(body) else {
            return samples;
        };
        if saved_timeline != timeline || sample.unix_millis > now.unix_millis {
            return samples;
        }
        samples.push(sample);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMELINE: Option<u64> = Some(7);

    /// The time `millis` after a start at the wall-clock time `start`.
    fn moment(start: u64, millis: u64) -> Moment {
        Moment { time: Time::ZERO + Duration::from_millis(millis), unix_millis: start + millis }
    }

    fn note(times: &mut RevisionTimes, file: &mut Vec<u8>, now: Moment, revision: u64) {
        times.note(now, TIMELINE, Revision::new(revision));
        if times.is_due(now.time) {
            times.save(now.time, |saved| {
                match saved {
                    SavedTimes::Whole(bytes) => *file = bytes,
                    SavedTimes::More(bytes) => file.extend(bytes),
                }
                true
            });
        }
    }

    #[test]
    fn a_time_gives_its_revision_or_an_earlier_one() {
        let mut times = RevisionTimes::default();
        let mut file = Vec::new();
        let millis = Duration::from_millis;
        // Ten writes a second, for ten hours.
        for write in 0..360_000 {
            note(&mut times, &mut file, moment(0, 100 * write), 5 + write);
        }

        assert!(times.samples.len() <= MAX_SAMPLES && file.len() < 2 << 20);

        let mut restarted = RevisionTimes::new(file);
        restarted.note(moment(36_000_000, 0), TIMELINE, Revision::new(360_004));
        for (times, now) in [(times, moment(0, 36_000_000)), (restarted, moment(36_000_000, 0))] {
            let at = |ago| times.at(now, millis(ago)).map(Revision::get);
            assert!((353_995..=354_005).contains(&at(600_000).unwrap()));
            assert!((16_860..=18_005).contains(&at(34_200_000).unwrap()));
            let age = |revision| times.age(now, Revision::new(revision));
            assert!((millis(599_000)..=millis(600_000)).contains(&age(354_005).unwrap()));
            assert_eq!((age(5), age(400_000)), (None, None));
            assert_eq!((at(36_000_000), at(36_000_001)), (Some(5), None));
        }
    }

    #[test]
    fn rare_changes_keep_their_times_when_frequent_ones_follow() {
        let mut times = RevisionTimes::default();
        let mut file = Vec::new();
        for revision in 1..20_000_u64 {
            let seconds = 800 * revision.min(7) + revision.saturating_sub(7);
            note(&mut times, &mut file, moment(0, 1000 * seconds), revision);
        }

        for revision in 2..7 {
            let age = times.age(moment(0, 30_000_000), Revision::new(revision));
            assert_eq!(age, Some(Duration::from_secs(30_000 - 800 * revision)));
        }
    }

    #[test]
    fn what_a_node_has_not_seen_or_cannot_trust_has_no_time() {
        let mut times = RevisionTimes::default();
        let mut file = Vec::new();
        for revision in 1..=3 {
            note(&mut times, &mut file, moment(0, 10_000 * revision), revision);
        }

        let restart = |file: &[u8], timeline, start| {
            let mut times = RevisionTimes::new(file.to_vec());
            times.note(moment(start, 0), timeline, Revision::new(4));
            times.note(moment(start, 5000), timeline, Revision::new(5));
            let now = moment(start, 10_000);
            let age = |revision| times.age(now, Revision::new(revision)).map(|it| it.as_secs());
            ([2, 3, 4, 5].map(age), times.at(now, Duration::from_secs(20)))
        };

        assert_eq!(restart(&file, TIMELINE, 90_000), ([Some(80), Some(70), None, Some(5)], None));
        assert_eq!(restart(&file, Some(8), 90_000).0, [None, None, None, Some(5)]);
        assert_eq!(restart(&file, TIMELINE, 25_000).0, [Some(15), None, None, Some(5)]);
        *file.last_mut().unwrap() ^= 1;
        assert_eq!(restart(&file, TIMELINE, 90_000).0, [Some(80), None, None, Some(5)]);
    }
}

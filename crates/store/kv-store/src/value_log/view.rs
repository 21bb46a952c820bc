//! [`View`]: the state as one commit has left it.

use super::checkpoint::StateRow;
use super::manifest::Manifest;
use super::segment::{Run, Segment};
use super::segments::scan;
use crate::error::StoreError;
use crate::invariants::rule;

/// The files of a state at one moment, whatever is written since. While it exists, the disk does
/// not get back the space of its segments that are removed meanwhile.
#[derive(Debug)]
pub(crate) struct View {
    pub(crate) state: StateRow,
    pub(crate) manifest: Manifest,
    /// In the order of their records.
    pub(crate) segments: Vec<Segment>,
    /// The segments including the records that were written [ahead](super::held), if there are any.
    pub(super) ahead: Option<Vec<Segment>>,
}

impl View {
    /// All segments, with the records that no commit has yet.
    pub(super) fn written(&self) -> &[Segment] {
        self.ahead.as_ref().unwrap_or(&self.segments)
    }

    /// The number of the first record that is not written.
    pub(super) fn written_seq(&self) -> u64 {
        let last = self.ahead.as_ref().and_then(|segments| segments.last());
        last.map_or(self.state.checkpoint.next_seq, |last| last.end)
    }

    /// Reads the first of these records, and the next ones while they are its neighbours, up to
    /// about `max_bytes`. The run is empty if the first one is garbage.
    pub(crate) fn read(
        &self,
        seqs: impl Iterator<Item = u64>,
        max_bytes: usize,
        run: &mut Run,
    ) -> Result<(), StoreError> {
        run.clear();
        let mut seqs = seqs.peekable();
        let Some(&first) = seqs.peek() else { return Ok(()) };

        self.segment_of(first).map_or(Ok(()), |segment| segment.read(seqs, max_bytes, run))
    }

    /// Returns the only segment that can have the record `seq`.
    pub(super) fn segment_of(&self, seq: u64) -> Option<&Segment> {
        let at = self.written().partition_point(|segment| segment.end <= seq);
        self.written().get(at)
    }

    /// Reads and checks every live record.
    pub(super) fn verify(&self) -> Result<(), StoreError> {
        let mut next = Some(0);
        let mut run = Run::default();
        while let Some(from) = next {
            next = scan(&self.segments, from, &mut run)?;
        }
        Ok(())
    }

    /// The minimum size of a copy of this state.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.segments.iter().map(Segment::live_bytes).sum()
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.manifest.size_bytes + self.segments.iter().map(Segment::size_bytes).sum::<u64>()
    }

    /// Checks each segment, and their order.
    pub(super) fn check_invariants(&self) -> Result<(), &'static str> {
        let end = self.segments.last().map_or(0, |last| last.end);
        rule(end <= self.state.checkpoint.next_seq, "a commit has no record of a later entry")?;

        let ascend = self.written().is_sorted_by(|a, b| a.end <= b.extent.first);
        rule(ascend, "the segments are in the order of their records")?;
        self.written().iter().try_for_each(Segment::check_invariants)
    }
}

//! [`Recovered`]: the contents of a log when it was opened.

use std::sync::Arc;

use raft_core::{Boot, ClusterConfig, HardState, Index, Position, Term};

use crate::damage::Damage;
use crate::disk::Disk;
use crate::hard_state_copy::{self, HardStateCopy};
use crate::index::LogIndex;
use crate::meta::Meta;
use crate::record::{EntryMeta, Header, KindMeta};
use crate::scan::{ScanResult, Visitor};
use crate::sector::{SectorAddress, offset_bytes};
use crate::segment::SegmentHeader;

/// The contents of a log when it was opened. All of it is durable, unless the log is corrupt.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The latest durable term, vote and boot count.
    pub hard_state: HardState,
    /// The position before the first entry.
    pub start: Position,
    /// The first position of every term, in order.
    pub term_starts: Vec<Position>,
    /// The position of the last entry; `start` if there is none.
    pub last: Position,
    /// The configurations in the log, in order.
    pub configs: Vec<(Index, Arc<ClusterConfig>)>,
    /// An index that is known to be committed; at least `start`.
    pub commit: Index,
    /// A torn write that was removed from the end of the log. It had not been acknowledged.
    pub torn: Option<Torn>,
    /// The corruption found in the log. The other fields then describe the part before it, and
    /// entries that this node had acknowledged may be missing. [`repair`](crate::repair()) makes
    /// the log writable again, for a node that can get those entries from its peers.
    pub damage: Option<Damage>,
}

/// A write that was interrupted by a crash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Torn {
    /// The path of the file.
    pub file: String,
    /// The byte offset at which it starts.
    pub offset_bytes: u64,
    /// Its length in bytes.
    pub length_bytes: u64,
}

impl Recovered {
    /// Returns the core's initial state for an intact log. `cluster` is the membership as of
    /// `start`, and the state machine has applied everything up to `applied`.
    ///
    /// After a crash during the installation of a snapshot, `applied` may have a later term than
    /// the hard state. The caller must then raise the term to that one, and clear the vote.
    pub fn boot(&self, cluster: ClusterConfig, applied: Position) -> Boot {
        Boot {
            cluster,
            hard_state: self.hard_state,
            start: self.start,
            term_starts: self.term_starts.clone(),
            last: self.last,
            configs: self.configs.clone(),
            commit: self.commit,
            applied,
        }
    }
}

/// Collects the summary of a log during a scan.
#[derive(Debug, Default)]
pub(crate) struct Collector {
    pub(crate) index: LogIndex,
    configs: Vec<(Index, Arc<ClusterConfig>)>,
    has_begun: bool,
}

impl Visitor for Collector {
    fn segment(&mut self, header: &SegmentHeader) {
        if !self.has_begun {
            self.index = LogIndex::starting_after(header.tail.last);
            self.has_begun = true;
        }
        self.index.begin_segment(header.number);
    }

    fn skipped(&mut self, segment: u32, last: Position) {
        self.index.skip_segment(segment, last);
    }

    fn record(
        &mut self,
        address: SectorAddress,
        header: &Header,
        metas: &[EntryMeta],
    ) -> Result<(), &'static str> {
        if header.is_reset {
            self.index.reset(header.prev);
            self.configs.clear();
        } else if !self.index.continues(header.prev) {
            // `LogTail` checks only the end of the log. A record that replaces entries in the
            // middle has to match the term there.
            return Err("the entry before its first one has a different term");
        }
        if metas.is_empty() {
            return Ok(());
        }

        let terms = metas.iter().map(|meta| Term::new(meta.term));
        self.index.extend(header.prev, terms, address);

        // The record replaces everything after `prev`, including configurations.
        let kept = self.configs.partition_point(|(index, _)| *index <= header.prev.index);
        self.configs.truncate(kept);
        for (nth, meta) in (1..).zip(metas) {
            if let KindMeta::Config(config) = &meta.kind {
                self.configs.push((header.prev.index.plus(nth), Arc::new(config.config())));
            }
        }
        Ok(())
    }
}

impl Collector {
    /// Returns the summary after the scan.
    pub(crate) fn recovered<D: Disk>(
        &self,
        disk: &D,
        meta: &Meta,
        scanned: &ScanResult,
        copy: Option<HardStateCopy>,
    ) -> Recovered {
        let start = self.index.start();
        // A skipped segment may have a configuration that supersedes the earlier ones.
        let known_after = self.index.last_skipped().unwrap_or(start.index);
        let in_log = |(index, _): &&(Index, _)| *index > known_after;

        Recovered {
            hard_state: hard_state_copy::merge(
                scanned.tail.hard_state,
                copy.map_or_default(|copy| copy.hard_state),
            ),
            start,
            term_starts: self.index.term_starts().to_vec(),
            last: self.index.last(),
            configs: self.configs.iter().filter(in_log).cloned().collect(),
            // Only committed entries are compacted, so `start` is committed even if the hint in the
            // records lags behind.
            commit: scanned.tail.commit.max(start.index),
            torn: torn(disk, meta, scanned),
            damage: scanned.damage.clone(),
        }
    }
}

fn torn<D: Disk>(disk: &D, meta: &Meta, scanned: &ScanResult) -> Option<Torn> {
    let until = scanned.torn_until.filter(|_| scanned.damage.is_none())?;
    let begin = scanned.end.offset_bytes();
    let file = disk.path(&meta.names.of(scanned.end.segment));
    Some(Torn { file, offset_bytes: begin, length_bytes: offset_bytes(until) - begin })
}

#[cfg(test)]
mod tests {
    use raft_core::HardState;

    use super::*;
    use crate::log_tail::LogTail;

    fn position(term: u64, index: u64) -> Position {
        Position::new(Term::new(term), Index::new(index))
    }

    fn meta(term: u64) -> EntryMeta {
        EntryMeta { term, kind: KindMeta::Noop }
    }

    /// A record of these terms after `prev`. The tail lets it pass: it looks at the end of the log
    /// alone, and not at the term of an entry in the middle.
    fn record(
        collector: &mut Collector,
        prev: Position,
        terms: &[u64],
    ) -> Result<(), &'static str> {
        let last_term = terms.last().map_or(prev.term, |term| Term::new(*term));
        let header = Header {
            sequence: 1,
            durable: 0,
            previous_checksum: 0,
            payload_bytes: 0,
            rest: 0,
            entries: u32::try_from(terms.len()).expect("a few"),
            is_reset: false,
            prev,
            last_term,
            hard_state: HardState::default(),
            commit: Index::ZERO,
        };
        let metas: Vec<EntryMeta> = terms.iter().map(|term| meta(*term)).collect();
        collector.record(SectorAddress::new(1, 1), &header, &metas)
    }

    #[test]
    fn a_record_must_continue_the_term_of_the_very_entry_before_it() {
        let mut collector = Collector::default();
        collector.segment(&SegmentHeader { number: 1, sectors: 8, tail: LogTail::default() });
        record(&mut collector, position(0, 0), &[1, 1, 2, 3]).expect("the first entries");

        // Entry 3 is of term 2, as the log has it, and entry 2 of term 1.
        record(&mut collector, position(2, 3), &[3]).expect("it replaces entry 4");

        let rejected =
            record(&mut collector, position(1, 3), &[3]).expect_err("entry 3 is of term 2");
        assert_eq!(rejected, "the entry before its first one has a different term");
        record(&mut collector, position(2, 2), &[2]).expect_err("entry 2 is of term 1");
        record(&mut collector, position(3, 5), &[3]).expect_err("there is no entry 5");
        assert_eq!(collector.index.last(), position(3, 4), "nothing was taken in");

        record(&mut collector, position(1, 2), &[4]).expect("it replaces entry 3");
        assert_eq!(collector.index.last(), position(4, 3));
    }
}

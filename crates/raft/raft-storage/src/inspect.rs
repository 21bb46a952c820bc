//! Prints a log in human-readable form, record by record. It only reads, and needs no lock.

use std::io::{self, Write};

use raft_core::{HardState, Term};

use crate::damage::Damage;
use crate::disk::{Access, Disk};
use crate::error::{IoError, OpenError};
use crate::meta::{FILE, Meta};
use crate::names::SegmentNames;
use crate::record::{EntryMeta, Header};
use crate::recovery::{Collector, Recovered};
use crate::scan::{ScanResult, Visitor, examine};
use crate::sector::SectorAddress;
use crate::segment::{ReadOutcome, SegmentHeader, SegmentReader};

/// Prints the log in `disk` to `out`: one line for each record, any corruption with the readable
/// records after it, and a summary. Returns the result that opening the log would return.
///
/// # Errors
///
/// If there is no log, if it cannot be read, or if writing to `out` fails.
pub fn inspect<D: Disk>(disk: &D, out: &mut dyn Write) -> Result<Recovered, InspectError> {
    let meta = Meta::read(disk)?.ok_or_else(|| InspectError::NoLog { file: disk.path(FILE) })?;
    writeln!(
        out,
        "log of node {} in cluster {:016x}, created as '{}'",
        meta.identity.node, meta.identity.cluster, meta.description
    )?;

    let names = meta.names.clone();
    let mut printer =
        Printer { collector: Collector::default(), names, out, records: 0, failed: None };
    let (scanned, copy) = examine(disk, &meta, &mut printer)?;
    let Printer { collector, records, failed, .. } = printer;
    if let Some(error) = failed {
        return Err(error.into());
    }

    let recovered = collector.recovered(disk, &meta, &scanned, copy);
    if let Some(torn) = &recovered.torn {
        writeln!(
            out,
            "{:>10}  torn write, occupying {} bytes; it was never acknowledged",
            torn.offset_bytes, torn.length_bytes
        )?;
    }
    if let Some(damage) = &recovered.damage {
        writeln!(out, "DAMAGE: {damage}")?;
        print_after_damage(disk, &meta, &scanned, out)?;
    }

    print_summary(&recovered, records, out)?;
    Ok(recovered)
}

/// Why a log could not be printed.
#[derive(Debug, thiserror::Error)]
pub enum InspectError {
    /// The directory holds no log.
    #[error("there is no log: {file} does not exist; specify a log directory")]
    NoLog {
        /// The file that every log has.
        file: String,
    },
    /// The log cannot be opened.
    #[error("{0}")]
    Open(OpenError),
    /// Writing the output failed.
    #[error("cannot print the log: {0}")]
    Output(io::Error),
}

impl From<OpenError> for InspectError {
    fn from(error: OpenError) -> Self {
        Self::Open(error)
    }
}

impl From<IoError> for InspectError {
    fn from(error: IoError) -> Self {
        Self::Open(error.into())
    }
}

impl From<io::Error> for InspectError {
    fn from(error: io::Error) -> Self {
        Self::Output(error)
    }
}

/// Prints each segment and record of a scan, and passes it on to a [`Collector`].
struct Printer<'o> {
    collector: Collector,
    names: SegmentNames,
    out: &'o mut dyn Write,
    records: u64,
    failed: Option<io::Error>,
}

impl Printer<'_> {
    /// Remembers the first error of the output. The scan itself cannot return it.
    fn note(&mut self, printed: io::Result<()>) {
        if let Err(error) = printed {
            self.failed.get_or_insert(error);
        }
    }
}

impl Visitor for Printer<'_> {
    fn segment(&mut self, header: &SegmentHeader) {
        let printed = print_segment(header, &self.names, self.out);
        self.note(printed);
        self.collector.segment(header);
    }

    fn record(
        &mut self,
        address: SectorAddress,
        header: &Header,
        metas: &[EntryMeta],
    ) -> Result<(), &'static str> {
        self.collector.record(address, header, metas)?;
        self.records += 1;
        let printed = print_record(address, header, "", self.out);
        self.note(printed);
        Ok(())
    }
}

fn print_segment(
    header: &SegmentHeader,
    names: &SegmentNames,
    out: &mut dyn Write,
) -> io::Result<()> {
    let size_bytes = SectorAddress::new(0, header.sectors).offset_bytes();
    writeln!(
        out,
        "\n{}: {size_bytes} bytes, starts after record {} and entry {}",
        names.of(header.number),
        header.tail.sequence,
        header.tail.last
    )?;
    writeln!(
        out,
        "{:>10}  {:>8}  {:>8}  {:>17}  {:>6}  {:>6}  {:>6}  {:>8}  {:>7}",
        "byte", "record", "durable", "entries", "terms", "term", "vote", "commit", "bytes"
    )
}

fn print_record(
    address: SectorAddress,
    header: &Header,
    remark: &str,
    out: &mut dyn Write,
) -> io::Result<()> {
    let first = header.prev.index.next();
    let last = header.last();
    let entries = match header.entries {
        0 => "-".to_owned(),
        1 => first.to_string(),
        _ => format!("{first}-{}", last.index),
    };

    let HardState { term, vote, recovering, .. } = header.hard_state;
    let recovering = if recovering { "  recovering" } else { "" };
    let reset_remark = format!("  log restarts after {}", header.prev);
    let reset = if header.is_reset { &reset_remark } else { "" };

    writeln!(
        out,
        "{:>10}  {:>8}  {:>8}  {entries:>17}  {:>6}  {:>6}  {:>6}  {:>8}  {:>7}{recovering}{reset}\
         {remark}",
        address.offset_bytes(),
        header.sequence,
        header.durable,
        terms(header.prev.term, last.term),
        term.get(),
        vote.map_or_else(|| "-".to_owned(), |node| node.to_string()),
        header.commit.get(),
        header.payload_bytes,
    )
}

fn terms(before: Term, last: Term) -> String {
    if before == last { last.to_string() } else { format!("{before}>{last}") }
}

/// Prints the whole records after the damage. They prove which records had been durable.
fn print_after_damage<D: Disk>(
    disk: &D,
    meta: &Meta,
    scanned: &ScanResult,
    out: &mut dyn Write,
) -> Result<(), InspectError> {
    let names = disk.list().map_err(|error| OpenError::io("read", &disk.directory(), error))?;
    let mut payload = Vec::new();

    for number in meta.names.numbers(&names, meta.first_segment.max(scanned.end.segment)) {
        let failed = |error| OpenError::io("read", &disk.path(&meta.names.of(number)), error);
        let mut reader = SegmentReader::open(disk, meta, number, Access::Read).map_err(failed)?;
        let is_last = number == scanned.end.segment;
        let mut at = if is_last { scanned.end.sector.max(1) } else { 1 };
        while at < reader.sectors {
            let found = reader.record(at, &mut payload).map_err(failed)?;
            at += match found {
                ReadOutcome::Record { header, sectors, .. } => {
                    let remark = format!("  intact, after the damage, {}", meta.names.of(number));
                    print_record(SectorAddress::new(number, at), &header, &remark, out)?;
                    sectors
                }
                ReadOutcome::Nothing | ReadOutcome::Torn | ReadOutcome::Bad(..) => 1,
            };
        }
    }
    Ok(())
}

fn print_summary(recovered: &Recovered, records: u64, out: &mut dyn Write) -> io::Result<()> {
    let Recovered { start, last, hard_state, commit, .. } = recovered;
    let entries = last.index.since(start.index);
    let vote = hard_state.vote.map_or_else(|| "no vote".to_owned(), |node| format!("vote {node}"));
    let recovering = match (hard_state.is_rolled_back(), hard_state.recovering) {
        (true, _) => ", recovering from a rollback",
        (false, true) => ", recovering from damage",
        (false, false) => "",
    };
    let verdict = match &recovered.damage {
        None => "sound".to_owned(),
        Some(Damage { .. }) => "DAMAGED; the figures cover the part before the damage".to_owned(),
    };

    writeln!(
        out,
        "\n{}, {} after {start} up to {last} (term/index), term {}, {vote}, {}, commit \
         {commit}{recovering}: {verdict}",
        counted(records, "record", "records"),
        counted(entries, "entry", "entries"),
        hard_state.term,
        counted(hard_state.starts(), "start", "starts"),
    )
}

/// Formats a count with its noun: "1 entry", "2 entries".
fn counted(count: u64, one: &str, many: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { many })
}

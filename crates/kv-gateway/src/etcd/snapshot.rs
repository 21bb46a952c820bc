//! `Snapshot`: the whole store as a database file of etcd, which `etcdutl snapshot restore`
//! accepts.
//!
//! The file has the state of one revision, and no history before it. Pairs are read in the order of
//! their keys and stored in that of their revisions, so they lie in a temporary file in between.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufWriter, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

use etcd_file::{Lease, Put, STORAGE_VERSION, Totals, Version, Writer, checksum};
use kv_proto::{KeyValue, LeaseId, LeaseQuery, LeaseReply, Range, Revision};
use log::warn;
use tokio::sync::mpsc::{Receiver, channel};

use super::Etcd;
use super::messages::{ResponseHeader, SnapshotResponse};
use super::ranges::Pages;
use super::status::{Code, Result, Status};
use super::stream::Answers;
use crate::node::Node;

/// The size of the pieces that a client gets.
const PIECE_BYTES: usize = 32 << 10;

/// The most pages of pairs that wait to be written.
const PAGES_WAITING: usize = 2;

impl<N: Node> Etcd<N> {
    pub(super) async fn snapshot(&self, answers: &Answers) -> Result<()> {
        // A lease that ends after this is missing below, one that begins after it is asked for.
        let mut leases = BTreeMap::new();
        for id in self.all_leases().await?.1 {
            self.note_lease(id, &mut leases).await?;
        }
        let mut pages = Pages::new(Range::prefix(b"").into());
        let (header, mut page) = pages.next(&self.calls).await?;
        let (sender, received) = channel(PAGES_WAITING);
        let folder = self.shared.settings.scratch_dir.clone();
        let gathered = tokio::task::spawn_blocking(move || Gathered::new(&folder, received));
        loop {
            let attached: BTreeSet<LeaseId> =
                page.kvs.iter().filter_map(|pair| pair.lease).collect();
            for id in attached {
                if !leases.contains_key(&id.get()) {
                    self.note_lease(id, &mut leases).await?;
                }
            }
            if sender.send(page.kvs).await.is_err() || !pages.continues {
                break;
            }
            (_, page) = pages.next(&self.calls).await?;
        }
        drop(sender);
        let gathered = gathered.await.map_err(io::Error::other)??;
        let (_, status) = self.calls.status().await?;
        let totals = Totals {
            compacted: header.revision.get(),
            applied_index: status.node.applied_index,
            term: header.term,
        };
        let (header, answers) = (self.header(&header), answers.clone());
        let sent = tokio::task::spawn_blocking(move || {
            let leases = leases.into_iter().map(|(id, ttl_seconds)| Lease { id, ttl_seconds });
            let file = gathered.write(&totals, leases)?;
            send(file, &header, &answers)
        });
        sent.await.map_err(io::Error::other)?
    }

    async fn note_lease(&self, id: LeaseId, leases: &mut BTreeMap<u64, u64>) -> Result<()> {
        let query = LeaseQuery::TimeToLive { id, keys: false };
        let (_, reply) = self.ask_lease(query).await?;
        let ttl_seconds = match reply {
            LeaseReply::Remaining { granted_millis, .. } => granted_millis.div_ceil(1000),
            // It has ended just now. In the snapshot, its keys are still there, and end soon.
            _ => 1,
        };
        leases.insert(id.get(), ttl_seconds);
        Ok(())
    }
}

impl From<io::Error> for Status {
    fn from(why: io::Error) -> Self {
        warn!("a snapshot for an etcd client failed: {why}");
        let text = format!("etcdserver: the snapshot cannot be written: {why}");
        Self::with_text(Code::Unknown, text)
    }
}

/// All pairs of a revision, in a temporary file.
struct Gathered {
    file: File,
    /// Where each pair is, with its revision.
    places: Vec<(Revision, u64)>,
    scratch: File,
}

impl Gathered {
    fn new(folder: &Path, mut pages: Receiver<Vec<KeyValue>>) -> io::Result<Self> {
        let mut out = BufWriter::new(tempfile::tempfile_in(folder)?);
        let (mut places, mut at) = (Vec::new(), 0);
        while let Some(pairs) = pages.blocking_recv() {
            for pair in pairs {
                places.push((pair.mod_revision, at));
                at += write_pair(&mut out, &pair)?;
            }
        }
        // Pairs of one revision stay in the order of their keys.
        places.sort_unstable();
        let file = out.into_inner().map_err(io::IntoInnerError::into_error)?;
        Ok(Self { file, places, scratch: tempfile::tempfile_in(folder)? })
    }

    fn write(self, totals: &Totals, leases: impl Iterator<Item = Lease>) -> io::Result<File> {
        let Self { file, places, scratch } = self;
        let mut writer = Writer::new(BufWriter::new(scratch))?;
        let (mut last, mut sub, mut buffer) = (Revision::ZERO, 0, Vec::new());
        for (revision, at) in places {
            sub = if revision == last { sub + 1 } else { 0 };
            last = revision;
            let pair = read_pair(&file, at, &mut buffer)?;
            writer.add(&Version { revision: revision.get(), sub, ..pair })?;
        }
        let (out, _) = writer.finish(totals, leases)?;
        out.into_inner().map_err(io::IntoInnerError::into_error)
    }
}

/// The numbers before the key and the value of a pair: their lengths, the revision that created it,
/// its version, and its lease.
const NUMBERS: usize = 5;

fn write_pair(out: &mut impl Write, pair: &KeyValue) -> io::Result<u64> {
    let (key_bytes, value_bytes) = (pair.key.len() as u64, pair.value.len() as u64);
    let lease = pair.lease.map_or(0, LeaseId::get);
    let numbers = [key_bytes, value_bytes, pair.create_revision.get(), pair.version, lease];
    for number in numbers {
        out.write_all(&number.to_le_bytes())?;
    }
    out.write_all(&pair.key)?;
    out.write_all(&pair.value)?;
    Ok(8 * NUMBERS as u64 + key_bytes + value_bytes)
}

fn read_pair<'b>(file: &File, at: u64, buffer: &'b mut Vec<u8>) -> io::Result<Version<'b>> {
    let mut numbers = [0; 8 * NUMBERS];
    file.read_exact_at(&mut numbers, at)?;
    let (numbers, _) = numbers.as_chunks();
    let number = |place: usize| numbers.get(place).map_or(0, |bytes| u64::from_le_bytes(*bytes));
    let length = |place| usize::try_from(number(place)).map_err(io::Error::other);
    let (key_bytes, value_bytes) = (length(0)?, length(1)?);
    buffer.resize(key_bytes + value_bytes, 0);
    file.read_exact_at(buffer, at + 8 * NUMBERS as u64)?;
    let (key, value) = buffer.split_at(key_bytes);
    let put = Put { create_revision: number(2), version: number(3), value, lease: number(4) };
    Ok(Version { revision: 0, sub: 0, key, put: Some(put) })
}

/// Sends a file and its checksum. Some clients stop as soon as nothing remains, so that the
/// checksum counts as well.
fn send(mut file: File, header: &ResponseHeader, answers: &Answers) -> Result<()> {
    let length = file.seek(SeekFrom::End(0))?;
    file.rewind()?;
    let sum = checksum(&mut file)?;
    file.rewind()?;
    let mut rest = file.take(length).chain(&sum[..]);
    let mut remaining_bytes = length + sum.len() as u64;
    while remaining_bytes > 0 {
        // The checksum is a message of its own.
        let most = if remaining_bytes > sum.len() as u64 {
            remaining_bytes - sum.len() as u64
        } else {
            remaining_bytes
        };
        let mut blob = vec![0; PIECE_BYTES.min(usize::try_from(most).unwrap_or(usize::MAX))];
        rest.read_exact(&mut blob)?;
        remaining_bytes -= blob.len() as u64;
        answers.blocking_send(&SnapshotResponse {
            header: Some(header.clone()),
            remaining_bytes,
            blob: blob.into(),
            version: STORAGE_VERSION.to_owned(),
        })?;
    }
    Ok(())
}

//! [`Damage`]: corruption of a real log's bits, sectors and files while its process is down.
//!
//! Every damage here is one that the log promises to notice, or that takes nothing away which was
//! acknowledged. `docs/internals/formats/log.md` names what no single machine can tell from a
//! crash, and that is left out: the sectors of the last batches gone back to zeros, an emptied
//! directory, an older copy; and so is the `witness` beside a log that relies on it. `fatal_damage`
//! cannot be repaired.

use crate::coverage::Mark;
use crate::disk::{Extent, SECTOR_BYTES, SimDisk};
use crate::rng::Rng;

/// How many sectors go back to zeros at most.
const MAX_ZEROED: usize = 4;

/// How often a bit flips where something was written, in a thousand times.
const WRITTEN_PER_MILLE: u64 = 800;

/// Where the witness has its two sectors.
const HARD_STATE_COPY_SECTORS: [usize; 2] = [0, 8];

/// How often the damage hits where entries were replaced, if any were, in a thousand times.
const REPLACING_PER_MILLE: u64 = 250;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Damage {
    /// One bit of a segment is inverted.
    FlippedBit,
    /// What one sector holds turns up in the place of another: written there by mistake, or both
    /// swapped.
    StraySector,
    /// Sectors are zeros again, of which later ones prove that they had been written.
    ZeroedSectors,
    LostSegment,
    ShortSegment,
    /// The witness, whose half is changed or which is gone.
    BadHardStateCopy,
}

impl Damage {
    const ALL: [Self; 6] = [
        Self::FlippedBit,
        Self::StraySector,
        Self::ZeroedSectors,
        Self::LostSegment,
        Self::ShortSegment,
        Self::BadHardStateCopy,
    ];

    /// What shows that it happened.
    pub(crate) const fn mark(self) -> Mark {
        match self {
            Self::FlippedBit => Mark::BitFlipped,
            Self::StraySector => Mark::SectorStrayed,
            Self::ZeroedSectors => Mark::SectorsZeroed,
            Self::LostSegment => Mark::SegmentLost,
            Self::ShortSegment => Mark::SegmentShort,
            Self::BadHardStateCopy => Mark::HardStateCopyDamaged,
        }
    }
}

/// Damages the log on this disk once, if there is anything to damage.
///
/// - `fresh` sectors are never zeroed, because no later record proves that they were written.
/// - `replacing` sectors hold the last write that replaced entries. They are a favored target,
///   because the log ends in another leader's entries without them.
/// - `may_hit_copy` allows damage to the witness, which holds the copy of the hard state.
pub(crate) fn strike(
    disk: &SimDisk,
    fresh: &[Extent],
    replacing: &[Extent],
    may_hit_copy: bool,
    rng: &mut Rng,
) -> Option<Damage> {
    let segments = segments(disk);
    if segments.is_empty() {
        return None;
    }

    let (name, file) = segments[rng.place(segments.len())].clone();
    let written = written_sectors(disk, &segments);

    let is_held = |file: &usize| segments.iter().any(|(_, held)| held == file);
    if let Some((file, sectors)) = replacing.iter().find(|(file, _)| is_held(file))
        && rng.chance(REPLACING_PER_MILLE)
    {
        disk.tamper(*file, |bytes| flip(bytes, sectors.start, rng));
        return Some(Damage::FlippedBit);
    }

    let damage = rng.pick(&Damage::ALL);
    let is_done = match damage {
        Damage::FlippedBit => false,
        Damage::StraySector => stray_sector(disk, &written, file, rng),
        Damage::ZeroedSectors => zero_sectors(disk, &written, fresh, rng),
        Damage::LostSegment => {
            disk.lose(&name);
            true
        }
        Damage::ShortSegment => shorten(disk, file, rng),
        Damage::BadHardStateCopy => may_hit_copy && damage_hard_state_copy(disk, rng),
    };
    if is_done {
        return Some(damage);
    }

    // Fall back to flipping a bit, which is always possible.
    let is_written = !written.is_empty() && rng.chance(WRITTEN_PER_MILLE);
    let (file, sector) = if is_written {
        written[rng.place(written.len())]
    } else {
        (file, any_sector(disk, file, rng))
    };
    disk.tamper(file, |bytes| flip(bytes, sector, rng));
    Some(Damage::FlippedBit)
}

/// Does one damage to the log on this disk that the log itself shows, whatever becomes of its
/// witness; whether there was anything to damage.
pub(crate) fn strike_proven(disk: &SimDisk, fresh: &[Extent], rng: &mut Rng) -> bool {
    let segments = segments(disk);
    let written = written_sectors(disk, &segments);
    if written.is_empty() {
        return false;
    }

    let (file, sector) = written[rng.place(written.len())];
    match rng.below(3) {
        0 if zero_sectors(disk, &written, fresh, rng) => {}
        1 if stray_sector(disk, &written, file, rng) => {}
        _ => disk.tamper(file, |bytes| flip(bytes, sector, rng)),
    }
    true
}

/// The segments that are part of the log: their names, and the numbers of their files.
fn segments(disk: &SimDisk) -> Vec<(String, usize)> {
    // The `meta` file holds the number of the first segment (`docs/internals/formats/log.md`).
    let first = disk.files("meta").first().and_then(|(_, file)| {
        disk.look(*file, |bytes| Some(u32::from_le_bytes(bytes.get(40..44)?.try_into().ok()?)))
    });
    let is_kept = |(name, _): &(String, usize)| segment_number(name) >= first;
    disk.files(".raft").into_iter().filter(is_kept).collect()
}

fn segment_number(name: &str) -> Option<u32> {
    name.get(..8)?.parse().ok()
}

/// Every sector that was written for the segment that it is in, with the number of its file.
fn written_sectors(disk: &SimDisk, segments: &[(String, usize)]) -> Vec<(usize, usize)> {
    let mut written = Vec::new();
    for (name, file) in segments {
        let number = segment_number(name).unwrap_or_default().to_le_bytes();
        disk.look(*file, |bytes| {
            let sectors = bytes.chunks(SECTOR_BYTES).enumerate();
            let held = sectors.filter(|(_, sector)| sector.get(496..500) == Some(&number[..]));
            written.extend(held.map(|(nth, _)| (*file, nth)));
        });
    }
    written
}

fn any_sector(disk: &SimDisk, file: usize, rng: &mut Rng) -> usize {
    disk.look(file, |bytes| rng.place(bytes.len() / SECTOR_BYTES))
}

/// The bytes of this sector, as far as the file goes.
fn sector_of(bytes: &mut [u8], sector: usize) -> &mut [u8] {
    let end = bytes.len();
    &mut bytes[end.min(sector * SECTOR_BYTES)..end.min((sector + 1) * SECTOR_BYTES)]
}

pub(crate) fn flip(bytes: &mut [u8], sector: usize, rng: &mut Rng) {
    let sector = sector_of(bytes, sector);
    let at = rng.place(sector.len());
    if let Some(byte) = sector.get_mut(at) {
        *byte ^= 1 << rng.below(8);
    }
}

fn stray_sector(disk: &SimDisk, written: &[(usize, usize)], to_file: usize, rng: &mut Rng) -> bool {
    if written.is_empty() {
        return false;
    }
    let (from_file, from) = written[rng.place(written.len())];
    let to = any_sector(disk, to_file, rng);
    if (from_file, from) == (to_file, to) {
        return false;
    }

    let content = disk.tamper(from_file, |bytes| sector_of(bytes, from).to_vec());
    let replaced = disk.tamper(to_file, |bytes| {
        let place = sector_of(bytes, to);
        let replaced = place.to_vec();
        let both = place.len().min(content.len());
        place[..both].copy_from_slice(&content[..both]);
        replaced
    });

    // Swap only written sectors. Otherwise the source would look as if it was never written.
    if rng.coin() && written.contains(&(to_file, to)) {
        disk.tamper(from_file, |bytes| sector_of(bytes, from).copy_from_slice(&replaced));
    }
    true
}

fn zero_sectors(
    disk: &SimDisk,
    written: &[(usize, usize)],
    fresh: &[Extent],
    rng: &mut Rng,
) -> bool {
    let is_fresh = |(file, sector): &(usize, usize)| {
        fresh.iter().any(|(fresh, sectors)| fresh == file && sectors.contains(sector))
    };
    let proven: Vec<_> = written.iter().filter(|sector| !is_fresh(sector)).collect();
    if proven.is_empty() {
        return false;
    }

    let first = rng.place(proven.len());
    let count = 1 + rng.place(MAX_ZEROED);
    for (file, sector) in proven.into_iter().skip(first).take(count) {
        disk.tamper(*file, |bytes| sector_of(bytes, *sector).fill(0));
    }
    true
}

fn shorten(disk: &SimDisk, file: usize, rng: &mut Rng) -> bool {
    disk.tamper(file, |bytes| {
        let sectors = rng.place(bytes.len() / SECTOR_BYTES);
        let odd_bytes = if rng.coin() { rng.place(SECTOR_BYTES) } else { 0 };
        bytes.truncate(sectors * SECTOR_BYTES + odd_bytes);
    });
    true
}

pub(crate) fn damage_hard_state_copy(disk: &SimDisk, rng: &mut Rng) -> bool {
    let Some((name, file)) = disk.files("witness").pop() else { return false };
    let sector = rng.pick(&HARD_STATE_COPY_SECTORS);
    match rng.below(3) {
        0 => disk.lose(&name),
        1 => disk.tamper(file, |bytes| sector_of(bytes, sector).fill(0)),
        _ => disk.tamper(file, |bytes| flip(bytes, sector, rng)),
    }
    true
}

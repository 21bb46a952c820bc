//! Damages the first log segment of a stopped node.

use std::fs;
use std::path::Path;

const SECTOR_BYTES: usize = 512;

/// What happens to a sector.
#[derive(Clone, Copy, Debug)]
pub enum Damage {
    /// A bit of this byte is flipped.
    Flip(usize),
    /// The sector is zero, as if the write had been lost.
    Zero,
    /// The sector has the content of an earlier one.
    Stale,
}

/// Flips a bit at this position in the written part of the log.
pub fn flip_log_bit(data: &Path, percent: usize) {
    damage_log(data, percent, Damage::Flip(50));
}

/// Damages the sector at this position in the written part of the log.
pub fn damage_log(data: &Path, percent: usize, how: Damage) {
    let segment = data.join("00000001.raft");
    let mut bytes = fs::read(&segment).unwrap();

    let last_used = bytes.chunks(SECTOR_BYTES).rposition(|it| it != [0; SECTOR_BYTES]).unwrap();
    let sector = last_used * percent / 100 * SECTOR_BYTES;
    let earlier = sector / 2 / SECTOR_BYTES * SECTOR_BYTES;
    let range = sector..sector + SECTOR_BYTES;

    match how {
        Damage::Flip(byte) => bytes[sector + byte] ^= 1,
        Damage::Zero => bytes[range].fill(0),
        Damage::Stale => bytes.copy_within(earlier..earlier + SECTOR_BYTES, sector),
    }
    fs::write(&segment, &bytes).unwrap();
}

//! [`FatalDamage`]: damage that a real log cannot be repaired from. Its node has to refuse to
//! start, with a sentence that names what is wrong, and to leave every byte as it is.
//!
//! It is never more than what the log can tell by itself: the end of a log that vanishes together
//! with its witness looks like a shorter log (`docs/internals/formats/log.md`).

use crate::coverage::Mark;
use crate::damage::{self, flip};
use crate::disk::{Extent, SECTOR_BYTES, SimDisk};
use crate::rng::Rng;

const META_FILE: &str = raft_storage::META_FILE;

#[derive(Debug)]
pub(crate) enum FatalDamage {
    /// The `meta` file is changed, too short or gone. There is a copy, which people put back when
    /// the node has refused to start.
    Meta { copy: Vec<u8> },
    /// The log is damaged, and so is the witness: nobody knows the node's latest vote any more, and
    /// it stays down for ever.
    LogAndHardStateCopy,
}

impl FatalDamage {
    /// What shows that it happened.
    pub(crate) const fn mark(&self) -> Mark {
        match self {
            Self::Meta { .. } => Mark::MetaDamaged,
            Self::LogAndHardStateCopy => Mark::LogAndHardStateCopyDamaged,
        }
    }
}

/// Damages the log on this disk beyond repair, if possible. See [`damage::strike`] for the
/// arguments.
pub(crate) fn strike(
    disk: &SimDisk,
    fresh: &[Extent],
    may_hit_copy: bool,
    rng: &mut Rng,
) -> Option<FatalDamage> {
    if rng.coin() {
        return damage_meta(disk, rng);
    }

    let is_done = may_hit_copy
        && damage::strike_proven(disk, fresh, rng)
        && damage::damage_hard_state_copy(disk, rng);
    is_done.then_some(FatalDamage::LogAndHardStateCopy)
}

fn damage_meta(disk: &SimDisk, rng: &mut Rng) -> Option<FatalDamage> {
    let (name, file) = disk.files(META_FILE).pop()?;
    let copy = disk.look(file, <[u8]>::to_vec);
    match rng.below(3) {
        0 => disk.lose(&name),
        1 => disk.tamper(file, |bytes| bytes.truncate(rng.place(copy.len()))),
        _ => {
            let sector = rng.place(copy.len().div_ceil(SECTOR_BYTES));
            disk.tamper(file, |bytes| flip(bytes, sector, rng));
        }
    }
    Some(FatalDamage::Meta { copy })
}

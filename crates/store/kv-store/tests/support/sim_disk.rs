//! The simulated disk as the store's tests use it, and the states that a power loss leaves.

use std::collections::BTreeMap;

pub(crate) use raft_node_sim::parts::disk::SimDisk;
use raft_node_sim::parts::disk::WhenFull;

/// The contents of all files, by their names.
pub(crate) type Image = BTreeMap<String, Vec<u8>>;

pub(crate) fn new_disk() -> SimDisk {
    disk_with(Image::new())
}

/// A write without space is the worst case on this disk: it fails, and takes effect all the same.
pub(crate) fn disk_with(content: Image) -> SimDisk {
    SimDisk::scripted(WhenFull::WritesAnyway, content)
}

pub(crate) fn flip(disk: &SimDisk, name: &str, offset: usize) {
    disk.corrupt(name, |bytes| bytes[offset] ^= 0x10);
}

/// A small generator of numbers, the same from the same seed.
#[derive(Clone, Debug)]
pub(crate) struct Dice(pub(crate) u64);

impl Dice {
    pub(crate) fn roll(&mut self, sides: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        (mixed ^ (mixed >> 31)) % sides
    }
}

/// Returns possible contents of a disk after a loss of power: every subset of the unsynced changes
/// if they are few. Otherwise none of them, all, the first ones, and random subsets.
pub(crate) fn left_by(disk: &SimDisk, dice: &mut Dice) -> Vec<Image> {
    let mut changes = 0_u64;
    let mut images = vec![disk.after_power_loss(|| {
        changes += 1;
        false
    })];
    let mut keep = |kept: &mut dyn FnMut(u64) -> bool| {
        let mut nth = 0..;
        images.push(disk.after_power_loss(|| nth.next().is_some_and(&mut *kept)));
    };

    keep(&mut |_| true);
    if changes <= 3 {
        for subset in 1..1_u64 << changes {
            keep(&mut |nth| subset >> nth.min(63) & 1 == 1);
        }
    } else {
        let first = dice.roll(changes);
        keep(&mut |nth| nth < first);
        keep(&mut |_| dice.roll(2) == 0);
    }

    images.sort_unstable();
    images.dedup();
    images
}

//! Generates values that differ from each other, so that nodes gain nothing by compressing them.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Far more than the 64 KiB within which LZ4 finds a repetition.
const POOL_BYTES: usize = 8 << 20;

/// Random bytes to copy from. This crate is not optimised, so generating each byte would be slow.
static POOL: LazyLock<Vec<u8>> = LazyLock::new(|| {
    (0..).flat_map(|number| scattered(number).to_le_bytes()).take(POOL_BYTES).collect()
});

static GENERATED_BYTES: AtomicUsize = AtomicUsize::new(0);

/// Returns a new value: a serial number, and then random bytes.
pub(super) fn generate(size: usize) -> Vec<u8> {
    let serial = GENERATED_BYTES.fetch_add(size, Ordering::Relaxed);
    let start = serial % (POOL_BYTES - size);

    let mut value = [&serial.to_le_bytes(), &POOL[start..start + size]].concat();
    value.truncate(size);
    value
}

/// Maps a number to a pseudo-random one, always the same.
pub(super) fn scattered(number: u64) -> u64 {
    let spread = number.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let folded = (spread ^ spread >> 31).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    folded ^ folded >> 29
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn consecutive_values_share_no_text() {
        let text: Vec<u8> = (0..100).flat_map(|_| generate(256)).collect();

        let distinct: HashSet<&[u8]> = text.windows(16).collect();
        assert_eq!(distinct.len(), 100 * 256 - 15);
    }
}

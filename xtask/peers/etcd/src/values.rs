//! Generates values that share no text, so that a server gains nothing by compressing them.

use std::cell::Cell;

use prost::bytes::Bytes;

thread_local! {
    /// The number of eight-byte words generated so far. The program has only one thread.
    static WORDS: Cell<usize> = const { Cell::new(0) };
}

/// Returns a new value of random letters.
pub fn generate(size: usize) -> Bytes {
    let first = WORDS.get();
    let end = first + size.div_ceil(8);
    WORDS.set(end);

    let words: Vec<[u8; 8]> = (first..end).map(eight_letters).collect();
    let mut value = words.into_flattened();
    value.truncate(size);
    value.into()
}

/// Returns letters from the 64 ASCII characters that start at `0`.
fn eight_letters(seed: usize) -> [u8; 8] {
    let six_bits_each = scattered(seed) as u64 & 0x3f3f_3f3f_3f3f_3f3f;
    (six_bits_each + 0x3030_3030_3030_3030).to_le_bytes()
}

/// Maps a number to a pseudo-random one, always the same (the finalizer of SplitMix64).
#[expect(clippy::cast_possible_truncation, reason = "any of its bits will do")]
pub fn scattered(number: usize) -> usize {
    let number = number as u64;
    let mixed = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (mixed ^ (mixed >> 31)) as usize
}

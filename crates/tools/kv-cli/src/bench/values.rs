//! Generates a new value for each put, and recognises those values in a read.
//!
//! Nodes compress their messages, snapshots and archives, so repeated values would flatter them.
//! A value therefore consists of random letters, which compress as poorly as base64. Its first
//! letters are a nonce, and the others follow from the nonce and the key. A read can thus verify a
//! value without a record of the puts.

use std::hash::{BuildHasher, Hasher, RandomState};

/// The length of the nonce, unless the value is shorter than twice this length.
const NONCE_BYTES: usize = 8;

/// The increment of the random number generator SplitMix64.
const GAMMA: u64 = 0x9e37_79b9_7f4a_7c15;

/// The source of the values of one connection.
pub(crate) struct Values {
    nonce_seed: u64,
    buffer: Vec<u8>,
}

impl Values {
    pub(crate) fn new() -> Self {
        Self { nonce_seed: RandomState::new().build_hasher().finish(), buffer: Vec::new() }
    }

    /// Returns a new value of `size` bytes for the key with this number.
    pub(crate) fn generate(&mut self, key: u64, size: usize) -> &[u8] {
        self.nonce_seed = self.nonce_seed.wrapping_add(GAMMA);
        self.buffer.resize(size, 0);

        let (nonce, body) = self.buffer.split_at_mut(nonce_size(size));
        fill_with_letters(nonce, self.nonce_seed);
        fill_with_letters(body, body_seed(key, nonce));
        &self.buffer
    }
}

/// Returns whether [`Values::generate`] can have produced `value` from these arguments.
pub(crate) fn is_intact(value: &[u8], key: u64, size: usize) -> bool {
    if value.len() != size {
        return false;
    }

    let (nonce, body) = value.split_at(nonce_size(size));
    let mut expected = vec![0; body.len()];
    fill_with_letters(&mut expected, body_seed(key, nonce));
    body == expected
}

/// Leaves at least half of a value for the letters that a read can verify.
fn nonce_size(value_size: usize) -> usize {
    NONCE_BYTES.min(value_size / 2)
}

fn body_seed(key: u64, nonce: &[u8]) -> u64 {
    let mut padded = [0; NONCE_BYTES];
    padded[..nonce.len()].copy_from_slice(nonce);
    scattered(key) ^ u64::from_le_bytes(padded)
}

/// Writes eight letters at a time, because the generator may share its cores with the nodes.
fn fill_with_letters(bytes: &mut [u8], mut seed: u64) {
    let (words, rest) = bytes.as_chunks_mut::<8>();
    for word in words {
        *word = eight_letters(seed);
        seed = seed.wrapping_add(GAMMA);
    }
    rest.copy_from_slice(&eight_letters(seed)[..rest.len()]);
}

/// Returns letters from the 64 ASCII characters that start at `0`.
fn eight_letters(seed: u64) -> [u8; 8] {
    let six_bits_each = scattered(seed) & 0x3f3f_3f3f_3f3f_3f3f;
    (six_bits_each + 0x3030_3030_3030_3030).to_le_bytes()
}

/// Maps a number to a pseudo-random one, always the same (the finalizer of SplitMix64).
pub(crate) fn scattered(number: u64) -> u64 {
    let mixed = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn values_share_no_text_even_for_one_key() {
        let mut text = Vec::new();
        for mut connection in [Values::new(), Values::new()] {
            for key in [0, 0, 1, 2, 1] {
                text.extend(connection.generate(key, 256));
            }
        }

        let distinct: HashSet<&[u8]> = text.windows(12).collect();
        assert_eq!(distinct.len(), text.windows(12).len());
    }

    #[test]
    fn generated_values_of_every_size_are_intact() {
        let mut values = Values::new();
        for size in 0..40 {
            assert!(is_intact(values.generate(7, size), 7, size), "{size} bytes");
        }
    }

    #[test]
    fn a_misplaced_truncated_or_changed_value_is_not_intact() {
        let value = Values::new().generate(7, 45).to_vec();

        assert!(!is_intact(&value, 8, 45));
        assert!(!is_intact(&value[..44], 7, 45));
        for position in 0..value.len() {
            let mut changed = value.clone();
            changed[position] ^= 1;
            assert!(!is_intact(&changed, 7, 45), "byte {position}");
        }
    }
}

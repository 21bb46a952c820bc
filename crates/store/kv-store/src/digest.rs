//! One number that sums up everything that was applied, in order.

/// A running 64-bit digest that depends on the order of its input.
///
/// For a given word, each step is a bijection of the state. So two digests that differ stay
/// different while both get the same input: a divergence never disappears by itself. Several
/// unrelated differences cancel out with a probability of about 1 in 2^64.
///
/// It detects faults, not attacks: it is easy to find two inputs with the same digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Digest(u64);

/// Odd, so that a multiplication by it is a bijection. 2^64 divided by the golden ratio, which
/// spreads every input bit upwards.
const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

impl Digest {
    pub(crate) const EMPTY: Self = Self(MULTIPLIER);

    /// A digest to continue from this value.
    pub(crate) const fn resume(value: u64) -> Self {
        Self(value)
    }

    pub(crate) const fn get(self) -> u64 {
        self.0
    }

    pub(crate) fn number(&mut self, number: u64) {
        let spread = (self.0 ^ number).wrapping_mul(MULTIPLIER);
        // Moves the well-mixed upper half down, which a multiplication never does.
        self.0 = spread ^ (spread >> 32);
    }

    /// Adds bytes, after their length: so no two sequences of slices are the same input.
    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        let (words, rest) = bytes.as_chunks::<8>();
        for word in words {
            self.number(u64::from_le_bytes(*word));
        }
        if !rest.is_empty() {
            let mut word = [0; 8];
            word[..rest.len()].copy_from_slice(rest);
            self.number(u64::from_le_bytes(word));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(pieces: &[&[u8]]) -> Digest {
        let mut digest = Digest::EMPTY;
        for piece in pieces {
            digest.bytes(piece);
        }
        digest
    }

    #[test]
    fn every_bit_counts() {
        let plain = of(&[&[0; 40]]);
        for bit in 0..8 * 40 {
            let mut flipped = [0; 40];
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_ne!(of(&[&flipped]), plain, "bit {bit}");
        }
    }

    #[test]
    fn order_and_borders_count() {
        assert_ne!(of(&[b"a", b"b"]), of(&[b"b", b"a"]));
        assert_ne!(of(&[b"ab", b"c"]), of(&[b"a", b"bc"]));
        assert_ne!(of(&[b"a"]), of(&[b"a\0"]));
        assert_ne!(of(&[b""]), of(&[]));
    }

    #[test]
    fn a_difference_outlives_everything_that_is_fed_alike() {
        let mut left = of(&[b"left"]);
        let mut right = of(&[b"right"]);
        for number in 0..10_000 {
            left.number(number);
            right.number(number);
            assert_ne!(left, right);
        }
    }

    #[test]
    fn the_same_on_every_machine() {
        assert_eq!(of(&[b"raft", b"key and value"]).get(), 0x43b0_bf2e_b4fd_46ee);
    }
}

//! [`Rng`]: the random numbers of a run, which depend on its seed only.

use std::time::Duration;

/// A seeded random number generator (SplitMix64). Every topic has its own generator, so that a
/// change in one does not affect the numbers drawn for the others.
#[derive(Clone, Debug)]
pub struct Rng(u64);

impl Rng {
    /// Returns the generator that `seed` has for `topic`.
    pub fn new(seed: u64, topic: &str) -> Self {
        // FNV-1a, then one draw: seeds that follow each other have nothing in common.
        let hash = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        let name = topic.bytes().fold(0xcbf2_9ce4_8422_2325, hash);
        let mut rng = Self(seed ^ name);
        Self(rng.next())
    }

    /// Returns the next number.
    #[expect(clippy::should_implement_trait, reason = "it has no end")]
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a number in `0..end`, or 0 if `end` is 0.
    pub fn below(&mut self, end: u64) -> u64 {
        let product = u128::from(self.next()) * u128::from(end);
        u64::try_from(product >> 64).unwrap_or(0)
    }

    /// Returns an index into a list of this length.
    pub fn place(&mut self, length: usize) -> usize {
        usize::try_from(self.below(length as u64)).unwrap_or(0)
    }

    /// Returns true with this probability, in thousandths.
    pub fn chance(&mut self, per_mille: u64) -> bool {
        self.below(1000) < per_mille
    }

    /// Returns true half of the time.
    pub fn coin(&mut self) -> bool {
        self.next() & 1 == 1
    }

    /// Returns one of these choices.
    ///
    /// # Panics
    ///
    /// If there are no choices.
    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.place(choices.len())]
    }

    /// Returns a duration from `min` to `max`.
    pub fn between(&mut self, min: Duration, max: Duration) -> Duration {
        min + Duration::from_nanos(self.below(nanos(max.saturating_sub(min))))
    }

    /// Returns a duration between zero and twice `mean`.
    pub fn around(&mut self, mean: Duration) -> Duration {
        self.between(Duration::ZERO, 2 * mean)
    }
}

/// Returns a duration in nanoseconds, saturating on overflow.
pub fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_of_one_seed_and_seeds_of_one_topic_differ() {
        let draw = |seed, topic| Rng::new(seed, topic).next();
        assert_eq!(draw(1, "network"), draw(1, "network"));
        assert_ne!(draw(1, "network"), draw(1, "disk"));
        assert_ne!(draw(1, "network"), draw(2, "network"));
    }

    #[test]
    fn draws_stay_in_their_range_and_reach_all_of_it() {
        let mut rng = Rng::new(7, "test");
        let mut seen = [false; 6];
        (0..200).for_each(|_| seen[rng.place(6)] = true);
        assert_eq!(seen, [true; 6]);
        assert_eq!(rng.below(0), 0);
        assert!((0..200).all(|_| !rng.chance(0) && rng.chance(1000)));
    }
}

//! The keys of a benchmark, and the choice of a key for each request.

use std::hash::{BuildHasher, Hasher, RandomState};

use kv_client::kv_proto::Range;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rand_distr::Zipf;

use crate::args::bench::{BenchArgs, Distribution};
use crate::bench::values::scattered;
use crate::failure::Failure;

const PREFIX: &str = "bench/";

/// After the prefix, each run adds a random name to its keys, with as many letters as fit.
const MAX_NAME_LETTERS: usize = 8;

/// A name with fewer letters could collide with other keys of the store.
const UNIQUE_NAME_LETTERS: usize = 4;

/// Skew of `zipf`, as in YCSB. Of 10 000 keys, a hundred get half of the requests.
const ZIPF_EXPONENT: f64 = 0.99;

/// A fixed seed gives every run the same order of keys.
const SEED: u64 = 0x006b_765f_6265_6e63;

/// The keys of a run, which are numbered from zero, and the size of their values.
#[derive(Clone, Debug)]
pub(crate) struct Keys {
    count: u64,
    key_size: usize,
    /// Common part of all keys, up to the number.
    prefix: String,
    value_size: usize,
}

impl Keys {
    pub(crate) fn new(args: &BenchArgs) -> Result<Self, Failure> {
        let digits = (args.keys - 1).to_string().len();
        let minimum = PREFIX.len() + digits;
        if args.key_size < minimum {
            return Err(Failure::Usage(format!(
                "{} keys need {minimum} bytes each: raise --key-size above {}, or use fewer --keys",
                args.keys, args.key_size
            )));
        }

        // Keys that are kept have no name, so that a later run finds them.
        let spare_bytes = if args.keep_keys { 0 } else { args.key_size - minimum };
        let prefix = format!("{PREFIX}{}", random_letters(spare_bytes.min(MAX_NAME_LETTERS)));
        Ok(Self { count: args.keys, key_size: args.key_size, prefix, value_size: args.value_size })
    }

    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// Returns the size of each value, in bytes.
    pub(crate) fn value_size(&self) -> usize {
        self.value_size
    }

    pub(crate) fn key(&self, index: u64) -> Vec<u8> {
        let width = self.key_size - self.prefix.len();
        format!("{}{index:0width$}", self.prefix).into_bytes()
    }

    /// Returns the exclusive end of a range that begins at an earlier key and ends before this one.
    pub(crate) fn end(&self, index: u64) -> Vec<u8> {
        if index < self.count { self.key(index) } else { self.range().range_end }
    }

    /// Returns the range of all keys with the prefix of this run.
    pub(crate) fn range(&self) -> Range {
        Range::prefix(self.prefix.as_bytes())
    }

    pub(crate) fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Returns whether the name is long enough to avoid collisions with other keys of the store.
    pub(crate) fn have_unique_prefix(&self) -> bool {
        self.prefix.len() >= PREFIX.len() + UNIQUE_NAME_LETTERS
    }
}

fn random_letters(letters: usize) -> String {
    let seed = RandomState::new().build_hasher().finish();
    let mut random = SmallRng::seed_from_u64(seed);
    (0..letters).map(|_| char::from(random.random_range(b'a'..=b'z'))).collect()
}

/// Chooses the keys for the requests of one thread.
#[derive(Debug)]
pub(crate) struct KeyChooser {
    count: u64,
    random: SmallRng,
    zipf: Option<Zipf<f64>>,
    /// For `sequential`: the next key, and the distance to the one after it.
    next: u64,
    step: u64,
    distribution: Distribution,
}

impl KeyChooser {
    /// Creates the chooser of thread `thread` out of `threads`.
    pub(crate) fn new(distribution: Distribution, keys: &Keys, thread: u32, threads: u32) -> Self {
        #[expect(clippy::cast_precision_loss, reason = "there are far fewer keys than 2^52")]
        let zipf = match distribution {
            Distribution::Zipf => Zipf::new(keys.count as f64, ZIPF_EXPONENT).ok(),
            Distribution::Uniform | Distribution::Sequential => None,
        };

        Self {
            count: keys.count,
            random: SmallRng::seed_from_u64(SEED + 1 + u64::from(thread)),
            zipf,
            next: u64::from(thread),
            step: u64::from(threads),
            distribution,
        }
    }

    /// Returns the number of the next key.
    pub(crate) fn choose(&mut self) -> u64 {
        match (self.distribution, &self.zipf) {
            (Distribution::Sequential, _) => {
                let index = self.next % self.count;
                self.next = self.next.wrapping_add(self.step);
                index
            }
            (_, None) => self.random.random_range(0..self.count),
            (_, Some(zipf)) => {
                #[expect(
                    clippy::cast_possible_truncation,
                    clippy::cast_sign_loss,
                    reason = "a rank is a whole number from 1 to the number of keys"
                )]
                let rank = self.random.sample(zipf) as u64;
                // Spreads the popular keys over the whole key range.
                scattered(rank) % self.count
            }
        }
    }

    /// Returns a random number from 0 to 99.
    pub(crate) fn percent(&mut self) -> u32 {
        self.random.random_range(0..100)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn keys() -> Keys {
        Keys { count: 1_000, key_size: 16, prefix: PREFIX.into(), value_size: 40 }
    }

    fn drawn(distribution: Distribution, draws: u64) -> BTreeMap<u64, u64> {
        let mut chooser = KeyChooser::new(distribution, &keys(), 0, 1);
        let mut times = BTreeMap::new();
        for _ in 0..draws {
            *times.entry(chooser.choose()).or_insert(0) += 1;
        }
        assert!(times.last_key_value().is_some_and(|(index, _)| *index < 1_000));
        times
    }

    #[test]
    fn keys_have_the_size_asked_for() {
        assert_eq!(keys().key(7), b"bench/0000000007");
    }

    #[test]
    fn a_range_ends_behind_the_last_key_whatever_their_width() {
        assert_eq!(keys().end(10), keys().key(10));
        assert!(keys().end(1_000) > keys().key(999));
    }

    #[test]
    fn uniform_reaches_every_key_about_as_often() {
        let drawn = drawn(Distribution::Uniform, 100_000);
        assert_eq!(drawn.len(), 1_000);
        assert!(drawn.values().all(|times| (50..200).contains(times)));
    }

    #[test]
    fn zipf_has_favourites() {
        let drawn = drawn(Distribution::Zipf, 100_000);
        let mut times: Vec<u64> = drawn.into_values().collect();
        times.sort_unstable_by(|a, b| b.cmp(a));
        assert!(times[..10].iter().sum::<u64>() > 30_000, "{:?}", &times[..10]);
    }

    #[test]
    fn sequential_takes_one_after_the_other_over_all_threads() {
        let mut two =
            [0, 1].map(|thread| KeyChooser::new(Distribution::Sequential, &keys(), thread, 2));
        let drawn: Vec<u64> = (0..4).map(|turn| two[turn % 2].choose()).collect();
        assert_eq!(drawn, [0, 1, 2, 3]);
    }
}

//! [`Results`]: the keys and results of the commands that are applied once.
//!
//! All nodes must forget the same keys, and reject the same commands. But the size of a result
//! differs between the versions of a program, and so may the limits. So only the leader measures
//! its table, and puts its decisions into the log as [`Tick`]s, together with the time that has
//! passed. That time comes from a monotonic clock and stands still without a leader, so no key is
//! forgotten early.
//!
//! Until its first tick, a table behaves and is saved as in version 0.1.2, whose nodes may be
//! members: it keeps a fixed number of keys.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::typed_hooks::Pressure;

/// The memory of a row besides its key and its result.
const ROW_BYTES: usize = 128;

/// The limits of a table.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Limits {
    /// Younger keys are never forgotten.
    pub(super) min_millis: u64,
    /// Older ones are kept up to this number of keys.
    pub(super) keys: usize,
    pub(super) bytes: usize,
}

/// A command of the leader for the table.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Tick {
    pub(super) elapsed_millis: u64,
    pub(super) limits: Limits,
    pub(super) pressure: Pressure,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Clock {
    now_millis: u64,
    is_full: bool,
}

#[derive(Clone)]
pub(super) struct Row {
    key: Arc<str>,
    /// The checksum of the command's bytes, which is all that version 0.1.2 has saved.
    pub(super) checksum: u32,
    pub(super) fingerprint: Option<u64>,
    added_millis: u64,
    /// The result in MessagePack, or empty if it was not kept. Only a retry decodes it, so one that
    /// this version cannot read affects nothing else.
    pub(super) output: Arc<[u8]>,
}

impl Row {
    fn size_bytes(&self) -> usize {
        ROW_BYTES + self.key.len() + self.output.len()
    }
}

#[derive(Default)]
pub(super) struct Results {
    /// Oldest first.
    rows: VecDeque<Row>,
    /// The number of each key's row, counting the forgotten ones too.
    numbers: HashMap<Arc<str>, usize>,
    forgotten: usize,
    size_bytes: usize,
    /// `None` before the first tick.
    clock: Option<Clock>,
}

impl Results {
    pub(super) fn get(&self, key: &str) -> Option<&Row> {
        self.rows.get(self.numbers.get(key)?.wrapping_sub(self.forgotten))
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &str> {
        self.rows.iter().map(|row| &*row.key)
    }

    pub(super) fn is_full(&self) -> bool {
        self.clock.is_some_and(|clock| clock.is_full)
    }

    pub(super) fn add(
        &mut self,
        key: &str,
        (checksum, fingerprint): (u32, Option<u64>),
        output: &[u8],
        limits: Limits,
    ) {
        // The commands that were in flight when the table became full may have results of any size.
        let is_kept = self.clock.is_none() || self.size_bytes / 2 < limits.bytes;
        let output = if is_kept { output } else { &[] }.into();
        let added_millis = self.clock.unwrap_or_default().now_millis;
        self.push(Row { key: key.into(), checksum, fingerprint, added_millis, output });
        if self.clock.is_none() {
            self.forget(self.rows.len().saturating_sub(limits.keys));
        }
    }

    pub(super) fn tick(&mut self, Tick { elapsed_millis, limits, pressure }: Tick) {
        let now_millis = self.clock.unwrap_or_default().now_millis.saturating_add(elapsed_millis);
        self.clock = Some(Clock { now_millis, is_full: pressure.is_full });
        let surplus = self.rows.len().saturating_sub(limits.keys).max(pressure.forget);
        self.forget(self.expired(limits).take(surplus).count());
    }

    pub(super) fn pressure(&self, limits: Limits) -> Pressure {
        if self.clock.is_none() || self.size_bytes <= limits.bytes {
            return Pressure::default();
        }
        // More than necessary, so that not every command needs a tick.
        let (mut left_bytes, target_bytes) = (self.size_bytes, limits.bytes / 8 * 7);
        let mut forget = 0;
        for row in self.expired(limits) {
            if left_bytes <= target_bytes {
                break;
            }
            left_bytes -= row.size_bytes();
            forget += 1;
        }
        Pressure { forget, is_full: left_bytes > limits.bytes }
    }

    fn expired(&self, limits: Limits) -> impl Iterator<Item = &Row> {
        let now_millis = self.clock.unwrap_or_default().now_millis;
        self.rows.iter().take_while(move |row| now_millis - row.added_millis > limits.min_millis)
    }

    fn push(&mut self, row: Row) {
        self.numbers.insert(Arc::clone(&row.key), self.forgotten.wrapping_add(self.rows.len()));
        self.size_bytes += row.size_bytes();
        self.rows.push_back(row);
    }

    fn forget(&mut self, count: usize) {
        for row in self.rows.drain(..count) {
            self.numbers.remove(&row.key);
            self.size_bytes -= row.size_bytes();
        }
        self.forgotten = self.forgotten.wrapping_add(count);
    }

    /// Returns what is saved of a state with this table, and of this version of the program.
    pub(super) fn saved<T>(&self, state: T, version: u16) -> Saved<T> {
        let details = |row: &Row| (row.fingerprint, row.added_millis, !row.output.is_empty());
        let extension = |clock| (version, clock, self.rows.iter().map(details).collect());
        Saved(state, self.rows.clone(), self.clock.map(extension))
    }
}

impl fmt::Debug for Results {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} results", self.rows.len())
    }
}

/// A snapshot: the state, the rows as in version 0.1.2, and what has been added since.
#[derive(Serialize, Deserialize)]
pub(super) struct Saved<T>(
    T,
    VecDeque<Row>,
    #[serde(default, skip_serializing_if = "Option::is_none")] Option<Extension>,
);

/// The program's version, the clock, and for each row: its fingerprint, its time, and whether its
/// result was kept.
type Extension = (u16, Clock, Vec<(Option<u64>, u64, bool)>);

impl<T> Saved<T> {
    /// Returns the state, the table, and the version of the program that has saved them.
    pub(super) fn into_parts(self) -> (T, Results, u16) {
        let Self(state, mut rows, extension) = self;
        let clock = extension.as_ref().map(|(_, clock, _)| *clock);
        let (version, _, details) = extension.unwrap_or_default();
        for (row, (fingerprint, added_millis, is_kept)) in rows.iter_mut().zip(details) {
            row.fingerprint = fingerprint;
            row.added_millis = added_millis;
            if !is_kept {
                row.output = Arc::default();
            }
        }
        let mut results = Results { clock, ..Results::default() };
        rows.into_iter().for_each(|row| results.push(row));
        (state, results, version)
    }
}

impl Serialize for Row {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let output = rmpv::decode::read_value(&mut &*self.output).unwrap_or(rmpv::Value::Nil);
        (&*self.key, self.checksum, output).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Row {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (key, checksum, value) = <(String, u32, rmpv::Value)>::deserialize(deserializer)?;
        let mut output = Vec::new();
        rmpv::encode::write_value(&mut output, &value).map_err(serde::de::Error::custom)?;
        let (key, output) = (key.into(), output.into());
        Ok(Self { key, checksum, fingerprint: None, added_millis: 0, output })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LIMITS: Limits = Limits { min_millis: 100, keys: 5, bytes: 4000 };

    fn restored(results: &Results) -> Results {
        let bytes = rmp_serde::to_vec_named(&results.saved((), 0)).unwrap();
        rmp_serde::from_slice::<Saved<()>>(&bytes).unwrap().into_parts().1
    }

    proptest! {
        /// The second table is that of another version: its results are larger, and it restarts.
        #[test]
        fn no_key_is_forgotten_early_and_the_size_is_bounded(
            steps in prop::collection::vec((0..40_u64, 0..600_usize, 0..4_usize), 0..200),
        ) {
            let (mut leader, mut other) = (Results::default(), Results::default());
            let (mut now, mut added) = (0, Vec::new());
            for (elapsed_millis, size, in_flight) in steps {
                now += elapsed_millis;
                let pressure = leader.pressure(LIMITS);
                let tick = Tick { elapsed_millis, limits: LIMITS, pressure };
                let was_large = leader.size_bytes > LIMITS.bytes;
                leader.tick(tick);
                other.tick(tick);
                prop_assert_eq!(leader.is_full(), other.is_full());
                let is_large = leader.size_bytes > LIMITS.bytes;
                prop_assert!(if leader.is_full() { was_large } else { !is_large });
                for _ in 0..if leader.is_full() { 0 } else { in_flight } {
                    let key = added.len().to_string();
                    let output = |size| rmp_serde::to_vec(&"x".repeat(size)).unwrap();
                    leader.add(&key, (0, None), &output(size), LIMITS);
                    other.add(&key, (0, None), &output(9 * size), LIMITS);
                    added.push((key, now));
                }
                other = restored(&other);
                prop_assert!(leader.keys().eq(other.keys()));
                let mut young = added.iter().filter(|(_, at)| now - at <= LIMITS.min_millis);
                prop_assert!(young.all(|(key, _)| !leader.get(key).unwrap().output.is_empty()));
                let results_bytes: usize = other.rows.iter().map(|row| row.output.len()).sum();
                prop_assert!(results_bytes < 2 * LIMITS.bytes + 9 * 610);
            }
        }
    }

    #[test]
    fn old_keys_are_kept_up_to_their_number() {
        let tick =
            |elapsed_millis| Tick { elapsed_millis, limits: LIMITS, pressure: Pressure::default() };
        let mut results = Results::default();
        results.tick(tick(0));
        "abcdefg".chars().for_each(|key| results.add(&key.to_string(), (0, None), &[0], LIMITS));
        results.tick(tick(100));
        assert_eq!(results.keys().collect::<String>(), "abcdefg");
        results.tick(tick(1_000_000));
        assert_eq!(results.keys().collect::<String>(), "cdefg");
    }
}

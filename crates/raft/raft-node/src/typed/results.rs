//! [`Results`]: the keys and results of the commands that are applied once.
//!
//! All nodes must forget the same keys, and reject the same commands. But the size of a result
//! differs between the versions of a program, and so may the limits. So the leader puts its
//! decisions into the log as [`Tick`]s, together with the time that has passed. That time comes
//! from a monotonic clock and stands still without a leader, so no key is forgotten early.
//!
//! To stay within its size, each node drops the oldest results by itself. Their keys remain, so a
//! retry gets an error, and is not applied again. A program can choose to keep recent results
//! instead. Only then does its leader decide to reject new keys.
//!
//! Commands that are in flight when such a table becomes full exceed its size. At twice the size,
//! only their keys are kept. Followers obey a tick regardless of their own constants.
//!
//! Until its first tick, a table keeps a fixed number of keys, and is saved without an extension.
//! The logs and snapshots of version 0.1.2 have no ticks, and must give the same table again.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

use crate::state::digest::{Hasher, length_of};

/// The memory of a row besides its key and its result.
const ROW_BYTES: usize = 128;

/// The reason for a lost result that the table has not kept.
pub(super) const DROPPED: &str = "it exceeded `REMEMBERED_BYTES`, or could not be saved";

/// The limits of a table.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// Younger keys are never forgotten.
    pub(super) min_millis: u64,
    /// Older ones are kept up to this number of keys.
    pub(super) keys: usize,
    /// The space for the rows that have their result.
    pub(super) bytes: usize,
    /// Whether young rows keep their results, so that the table can become full.
    pub(super) rejects_keys: bool,
}

/// A command of the leader for the table.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Tick {
    elapsed_millis: u64,
    /// The leader's limits, by which every node forgets keys.
    min_millis: u64,
    keys: usize,
    /// Unused, but part of the format.
    bytes: usize,
    /// Whether new keys are rejected.
    is_full: bool,
}

impl Tick {
    pub(super) fn new(elapsed_millis: u64, limits: Limits, is_full: bool) -> Self {
        let Limits { min_millis, keys, bytes, .. } = limits;
        Self { elapsed_millis, min_millis, keys, bytes, is_full }
    }
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Clock {
    now_millis: u64,
    is_full: bool,
}

/// What tells a retry from another command with the same key.
#[derive(Clone, Copy)]
pub(super) struct Identity {
    /// The checksum of the command's bytes, which is all that version 0.1.2 has saved.
    checksum: u32,
    fingerprint: Option<u64>,
}

/// Returns a hash that is equal for equal commands, also after one has gained a blank field.
pub(super) fn fingerprint_of(command: &impl Serialize) -> Option<u64> {
    Hasher { omits_blank_fields: true, ..Hasher::default() }.hash(command).ok()
}

impl Identity {
    pub(super) fn new(bytes: &[u8], fingerprint: Option<u64>) -> Self {
        Self { checksum: wire::checksum(bytes), fingerprint }
    }

    pub(super) fn matches(self, other: Self) -> bool {
        self.checksum == other.checksum
            || self.fingerprint.is_some() && self.fingerprint == other.fingerprint
    }
}

#[derive(Clone)]
pub(super) struct Row<O> {
    key: Arc<str>,
    pub(super) identity: Identity,
    /// `None` before the first tick.
    added_millis: Option<u64>,
    output: Output<O>,
    /// The size of the encoded result.
    output_bytes: usize,
}

#[derive(Clone)]
enum Output<O> {
    Value(O),
    /// A value that a snapshot cannot hold as it is.
    Volatile(O),
    /// From a snapshot. Only a retry decodes it, so one that this version cannot read affects
    /// nothing else.
    Encoded(Arc<[u8]>),
    Lost,
}

impl<O> Row<O> {
    fn size_bytes(&self) -> usize {
        ROW_BYTES + self.key.len() + self.output_bytes
    }

    /// Returns the result, or why it is lost.
    pub(super) fn output(&self) -> Result<O, String>
    where
        O: Clone + DeserializeOwned,
    {
        match &self.output {
            Output::Value(output) | Output::Volatile(output) => Ok(output.clone()),
            Output::Encoded(bytes) => rmp_serde::from_slice(bytes).map_err(|it| it.to_string()),
            Output::Lost => Err(DROPPED.to_owned()),
        }
    }
}

pub(super) struct Results<O> {
    /// Oldest first.
    rows: VecDeque<Row<O>>,
    /// The number of each key's row, counting the forgotten ones too.
    numbers: HashMap<Arc<str>, usize>,
    forgotten: usize,
    /// How many of the oldest rows have given up their result.
    bare_rows: usize,
    /// The total size of the rows that still have their result.
    size_bytes: usize,
    /// `None` before the first tick.
    clock: Option<Clock>,
}

impl<O: Clone + Serialize> Results<O> {
    pub(super) fn new() -> Self {
        Self {
            rows: VecDeque::new(),
            numbers: HashMap::new(),
            forgotten: 0,
            bare_rows: 0,
            size_bytes: 0,
            clock: None,
        }
    }

    pub(super) fn get(&self, key: &str) -> Option<&Row<O>> {
        self.rows.get(self.numbers.get(key)?.wrapping_sub(self.forgotten))
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &str> {
        self.rows.iter().map(|row| &*row.key)
    }

    /// Returns true if the leader has decided to reject new keys.
    pub(super) fn is_closed(&self) -> bool {
        self.clock.is_some_and(|clock| clock.is_full)
    }

    /// Returns true if the recent rows of this node exceed their space, which they only do with
    /// [`Limits::rejects_keys`].
    pub(super) fn is_full(&self, limits: Limits) -> bool {
        self.clock.is_some() && self.size_bytes > limits.bytes
    }

    pub(super) fn add(&mut self, key: &str, identity: Identity, value: &O, limits: Limits) {
        let hasher = Hasher::default();
        let length = length_of(|file| super::write(file, value));
        let is_exact = length.is_ok() && hasher.hash(value).is_ok() && !hasher.has_empty_some.get();
        let length = length.map_or(0, |it| it.try_into().unwrap_or(usize::MAX));

        let has_space = if limits.rejects_keys {
            // The commands that were in flight when the table became full may exceed its limit.
            self.size_bytes / 2 < limits.bytes
        } else {
            // A result that can never fit must not displace all others.
            length.saturating_add(ROW_BYTES + key.len()) <= limits.bytes
        };
        let (output, output_bytes) = match self.clock {
            Some(_) if !has_space => (Output::Lost, 0),
            _ if is_exact => (Output::Value(value.clone()), length),
            _ => (Output::Volatile(value.clone()), length),
        };

        let added_millis = self.clock.map(|clock| clock.now_millis);
        self.push(Row { key: key.into(), identity, added_millis, output, output_bytes });
        match self.clock {
            Some(clock) => self.drop_old_results(clock, limits),
            None => self.forget(self.rows.len().saturating_sub(limits.keys)),
        }
    }

    /// Forgets keys as the leader has decided, and drops results by this node's own `limits`.
    pub(super) fn tick(&mut self, tick: Tick, limits: Limits) {
        let before_millis = self.clock.unwrap_or_default().now_millis;
        let now_millis = before_millis.saturating_add(tick.elapsed_millis);
        let clock = Clock { now_millis, is_full: tick.is_full };
        self.clock = Some(clock);

        let has_expired =
            |row: &&Row<O>| now_millis - row.added_millis.unwrap_or(0) > tick.min_millis;
        let surplus = self.rows.len().saturating_sub(tick.keys);
        self.forget(self.rows.iter().take(surplus).take_while(has_expired).count());

        self.drop_old_results(clock, limits);
    }

    fn drop_old_results(&mut self, Clock { now_millis, .. }: Clock, limits: Limits) {
        while self.size_bytes > limits.bytes
            && let Some(row) = self.rows.get_mut(self.bare_rows)
        {
            // The rows of version 0.1.2 have no time, and must not block new keys after an upgrade.
            let is_young = row.added_millis.is_some_and(|at| now_millis - at <= limits.min_millis);
            if is_young && limits.rejects_keys {
                break;
            }

            self.size_bytes -= row.size_bytes();
            self.bare_rows += 1;
            row.output = Output::Lost;
            row.output_bytes = 0;
        }
    }

    fn push(&mut self, row: Row<O>) {
        self.numbers.insert(Arc::clone(&row.key), self.forgotten.wrapping_add(self.rows.len()));
        self.size_bytes += row.size_bytes();
        self.rows.push_back(row);
    }

    /// Removes the `count` oldest keys.
    fn forget(&mut self, count: usize) {
        for (position, row) in self.rows.drain(..count).enumerate() {
            self.numbers.remove(&row.key);
            if position >= self.bare_rows {
                self.size_bytes -= row.size_bytes();
            }
        }

        self.bare_rows = self.bare_rows.saturating_sub(count);
        self.forgotten = self.forgotten.wrapping_add(count);
    }

    /// Returns what is saved of a state with this table, and of this version of the program.
    pub(super) fn saved<T>(&self, state: T, version: u16) -> Saved<T, O> {
        let details = |row: &Row<O>| {
            let is_kept = matches!(row.output, Output::Value(_) | Output::Encoded(_));
            (row.identity.fingerprint, row.added_millis, is_kept)
        };
        let extension = |clock| (version, clock, self.rows.iter().map(details).collect());
        Saved(state, self.rows.clone(), self.clock.map(extension))
    }
}

impl<O> fmt::Debug for Results<O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} results", self.rows.len())
    }
}

/// A snapshot: the state, the rows as in version 0.1.2, and what has been added since.
#[derive(Serialize, Deserialize)]
#[serde(bound(deserialize = "T: Deserialize<'de>"))]
pub(super) struct Saved<T, O>(
    T,
    VecDeque<Row<O>>,
    #[serde(default, skip_serializing_if = "Option::is_none")] Option<Extension>,
);

/// The program's version, the clock, and for each row: its fingerprint, its time, and whether its
/// result was kept.
type Extension = (u16, Clock, Vec<(Option<u64>, Option<u64>, bool)>);

impl<T, O: Clone + Serialize> Saved<T, O> {
    /// Returns the version of the program that has saved this, if it is known.
    pub(super) fn version(&self) -> Option<u16> {
        self.2.as_ref().map(|(version, ..)| *version)
    }

    pub(super) fn into_parts(self, limits: Limits) -> (T, Results<O>) {
        let Self(state, mut rows, extension) = self;
        let clock = extension.as_ref().map(|(_, clock, _)| *clock);
        let (.., details) = extension.unwrap_or_default();
        for (row, (fingerprint, added_millis, is_kept)) in rows.iter_mut().zip(details) {
            row.identity.fingerprint = fingerprint;
            row.added_millis = added_millis;
            if !is_kept {
                row.output = Output::Lost;
            }
        }

        let mut results = Results { clock, ..Results::new() };
        for row in rows {
            results.push(row);
        }
        if let Some(clock) = clock {
            results.drop_old_results(clock, limits);
        }
        (state, results)
    }
}

impl<O: Serialize> Serialize for Row<O> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let key = &*self.key;
        let checksum = self.identity.checksum;
        match &self.output {
            // Before the first tick, no extension marks a volatile value as lost.
            Output::Value(value) | Output::Volatile(value) if self.output_bytes > 0 => {
                (key, checksum, value).serialize(serializer)
            }
            Output::Encoded(bytes) => {
                // The bytes have passed the depth limit of `rmp_serde`, which counts differently.
                let value = rmpv::decode::read_value_with_max_depth(&mut &**bytes, u16::MAX.into());
                let value = value.map_err(ser::Error::custom)?;
                (key, checksum, value).serialize(serializer)
            }
            _ => (key, checksum, ()).serialize(serializer),
        }
    }
}

impl<'de, O> Deserialize<'de> for Row<O> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (key, checksum, value) = <(String, u32, rmpv::Value)>::deserialize(deserializer)?;
        let mut bytes = Vec::new();
        rmpv::encode::write_value(&mut bytes, &value).map_err(de::Error::custom)?;

        Ok(Self {
            key: key.into(),
            identity: Identity { checksum, fingerprint: None },
            added_millis: None,
            output_bytes: bytes.len(),
            output: Output::Encoded(bytes.into()),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LIMITS: Limits = Limits { min_millis: 100, keys: 20, bytes: 4000, rejects_keys: true };
    const DROPPING: Limits = Limits { rejects_keys: false, ..LIMITS };
    const ANY: Identity = Identity { checksum: 0, fingerprint: None };

    fn restored<O: Clone + Serialize>(results: &Results<O>) -> Results<O> {
        let bytes = rmp_serde::to_vec_named(&results.saved((), 0)).unwrap();
        rmp_serde::from_slice::<Saved<(), O>>(&bytes).unwrap().into_parts(LIMITS).1
    }

    fn tick(elapsed_millis: u64) -> Tick {
        Tick::new(elapsed_millis, LIMITS, false)
    }

    proptest! {
        /// The second table is that of another version: its results are larger, and it restarts.
        #[test]
        fn no_key_is_forgotten_early_and_the_size_is_bounded(
            steps in prop::collection::vec((0..40_u64, 0..600_usize, 0..4_usize), 0..100),
        ) {
            let mut leader = Results::new();
            let mut other = Results::new();
            let mut now = 0;
            let mut added = Vec::new();
            for (elapsed_millis, size, in_flight) in steps {
                now += elapsed_millis;
                let tick = Tick { is_full: leader.is_full(LIMITS), ..tick(elapsed_millis) };
                leader.tick(tick, LIMITS);
                other.tick(tick, LIMITS);
                for _ in 0..if leader.is_closed() { 0 } else { in_flight } {
                    let key = added.len().to_string();
                    leader.add(&key, ANY, &"x".repeat(size), LIMITS);
                    other.add(&key, ANY, &"x".repeat(9 * size), LIMITS);
                    added.push((key, now));
                }
                other = restored(&other);
                prop_assert_eq!(leader.is_closed(), other.is_closed());
                prop_assert!(leader.keys().eq(other.keys()));
                let mut latest = added.iter().rev().take(LIMITS.keys);
                prop_assert!(latest.all(|(key, _)| leader.get(key).is_some()));
                let mut young = added.iter().filter(|(_, at)| now - at <= LIMITS.min_millis);
                prop_assert!(young.all(|(key, _)| leader.get(key).unwrap().output().is_ok()));
                let bytes = |it: &Results<String>| {
                    it.rows.iter().flat_map(Row::output).map(|it| it.len()).sum::<usize>()
                };
                prop_assert!(bytes(&leader) <= LIMITS.bytes + 3 * 600);
                prop_assert!(bytes(&other) <= 2 * LIMITS.bytes + 9 * 600);
            }
        }

        /// The follower's program has chosen rejection, but the leader's has not.
        #[test]
        fn without_rejection_all_young_keys_and_the_newest_results_are_kept(
            steps in prop::collection::vec((0..8_u64, 0..600_usize), 0..100),
        ) {
            let mut leader = Results::new();
            let mut follower = Results::new();
            let mut now = 0;
            let mut added = Vec::new();

            for (elapsed_millis, size) in steps {
                now += elapsed_millis;
                let key = added.len().to_string();
                let result = "x".repeat(size);
                for (table, limits) in [(&mut leader, DROPPING), (&mut follower, LIMITS)] {
                    table.tick(tick(elapsed_millis), limits);
                    table.add(&key, ANY, &result, limits);
                }
                let row_bytes = ROW_BYTES + key.len() + rmp_serde::to_vec(&result).unwrap().len();
                added.push((key, now, row_bytes));

                prop_assert!(!leader.is_full(DROPPING));
                prop_assert!(leader.keys().eq(follower.keys()));

                let mut total_bytes = 0;
                for (rank, (key, at, row_bytes)) in added.iter().rev().enumerate() {
                    total_bytes += row_bytes;
                    if rank < LIMITS.keys || now - at <= LIMITS.min_millis {
                        let has_result = leader.get(key).map(|row| row.output().is_ok());
                        prop_assert_eq!(has_result, Some(total_bytes <= LIMITS.bytes));
                    }
                }
            }
        }
    }

    #[test]
    fn a_result_that_exceeds_the_whole_space_displaces_no_other() {
        let mut results = Results::new();
        results.tick(tick(0), DROPPING);
        results.add("small", ANY, &String::new(), DROPPING);
        results.add("huge", ANY, &"x".repeat(DROPPING.bytes), DROPPING);

        let has_result = |key| results.get(key).unwrap().output().is_ok();
        assert_eq!(["small", "huge"].map(has_result), [true, false]);
    }

    #[test]
    fn a_fingerprint_survives_a_new_field_while_that_is_blank() {
        #[derive(Serialize)]
        struct Old {
            amount: u32,
        }
        #[derive(Serialize)]
        struct New {
            amount: u64,
            fee: u64,
        }

        let old = Identity::new(b"old", fingerprint_of(&Old { amount: 5 }));
        assert!(old.matches(Identity::new(b"new", fingerprint_of(&New { amount: 5, fee: 0 }))));
        assert!(!old.matches(Identity::new(b"new", fingerprint_of(&New { amount: 5, fee: 1 }))));
    }

    #[test]
    fn old_keys_are_kept_up_to_their_number() {
        let mut results = Results::new();
        results.tick(tick(0), LIMITS);
        (0..25).for_each(|key| results.add(&key.to_string(), ANY, &(), LIMITS));
        results.tick(tick(100), LIMITS);
        assert_eq!(results.keys().count(), 25);
        results.tick(tick(1_000_000), LIMITS);
        assert_eq!(results.keys().next(), Some("5"));
    }

    #[test]
    fn a_large_table_of_an_earlier_release_keeps_its_keys_and_takes_new_ones() {
        let mut results = Results::new();
        (0..10).for_each(|key| results.add(&key.to_string(), ANY, &"x".repeat(1000), LIMITS));
        for elapsed_millis in [0, 1_000_000] {
            results.tick(tick(elapsed_millis), LIMITS);
            assert!(!results.is_full(LIMITS));
            let has_result = |key| results.get(key).unwrap().output().is_ok();
            assert_eq!(["0", "9"].map(has_result), [false, true]);
        }
    }

    #[test]
    fn a_result_that_a_snapshot_would_change_is_exact_or_lost() {
        let mut results = Results::new();
        results.tick(tick(0), LIMITS);
        results.add("some", ANY, &Some(()), LIMITS);
        results.add("none", ANY, &None, LIMITS);
        let outputs = |it: &Results<_>| ["some", "none"].map(|key| it.get(key)?.output().ok());
        assert_eq!(outputs(&results), [Some(Some(())), Some(None)]);
        assert_eq!(outputs(&restored(&results)), [None, Some(None)]);
    }
}

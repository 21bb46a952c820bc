//! [`ActivityReport`]: what one node knows of the recent activity.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use kv_proto::{Range, Span, prefix_end};
use serde::{Deserialize, Serialize};

/// A longer key counts as a prefix of this length.
const MAX_KEY_BYTES: usize = 256;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ActivityReport {
    /// The time that the report covers.
    pub millis: u64,
    /// Whether some counts are extrapolated from a sample.
    pub is_estimate: bool,
    pub rows: Vec<Row>,
}

/// What one client did with some keys.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Row {
    /// `None` for changes: every node applies them, and only one knows their client.
    pub client: Option<Client>,
    /// `None` for a request without keys, such as the grant of a lease.
    pub keys: Option<Keys>,
    pub counts: Counts,
}

/// The sender of requests. The default value stands for the clients that a user may not see.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Client {
    pub user: Option<String>,
    pub address: Option<SocketAddr>,
}

/// One key, or some keys with a prefix.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Keys {
    #[serde(with = "as_base64")]
    pub start: Vec<u8>,
    pub is_prefix: bool,
}

/// Amounts of activity. They are fractional because they may be extrapolated from a sample.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counts {
    #[serde(skip_serializing_if = "is_default")]
    pub reads: f64,
    #[serde(skip_serializing_if = "is_default")]
    pub writes: f64,
    /// The size of writes, responses and watch events.
    #[serde(skip_serializing_if = "is_default")]
    pub bytes: f64,
    /// The watches that are open now.
    #[serde(skip_serializing_if = "is_default")]
    pub watches: f64,
    /// The keys that were put or deleted.
    #[serde(skip_serializing_if = "is_default")]
    pub changes: f64,
    #[serde(skip_serializing_if = "is_default")]
    pub grown_keys: Growth,
    #[serde(skip_serializing_if = "is_default")]
    pub grown_bytes: Growth,
    #[serde(skip_serializing_if = "is_default")]
    pub variances: Variances,
}

/// The sampling errors of the counts by which rows are ranked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Variances {
    pub(crate) requests: f64,
    pub(crate) bytes: f64,
    pub(crate) changes: f64,
}

/// A sum of positive and negative parts, with its variance: the parts may cancel each other, but
/// their sampling errors do not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Growth {
    sum: f64,
    variance: f64,
}

impl ActivityReport {
    /// Adds up the rows of the same client and keys.
    pub fn merge_rows(&mut self) {
        let mut merged = BTreeMap::<_, Counts>::new();
        for Row { client, keys, counts } in self.rows.drain(..) {
            merged.entry((client, keys)).or_default().add(&counts);
        }

        let rows = merged.into_iter().map(|((client, keys), counts)| Row { client, keys, counts });
        self.rows.extend(rows);
    }

    /// Keeps what a user without the role `root` may see: their own traffic, and the anonymised
    /// traffic of others on keys that they may read. `may_read` takes a key and a range end.
    pub fn restrict(&mut self, user: Option<&str>, may_read: impl Fn(&[u8], &[u8]) -> bool) {
        let is_readable = |keys: &Keys| {
            let range =
                if keys.is_prefix { Range::prefix(&keys.start) } else { Range::key(&*keys.start) };
            may_read(&range.key, &range.range_end)
        };

        self.rows.retain_mut(|row| {
            let is_own =
                user.is_some() && row.client.as_ref().and_then(|it| it.user.as_deref()) == user;

            row.keys.take_if(|keys| !is_readable(keys));
            if !is_own && let Some(client) = &mut row.client {
                *client = Client::default();
            }
            is_own || row.keys.is_some()
        });

        // Separate rows would still distinguish the anonymised clients.
        self.merge_rows();
    }
}

impl Keys {
    pub fn key(key: &[u8]) -> Self {
        let kept = key.get(..MAX_KEY_BYTES).unwrap_or(key);
        Self { start: kept.to_vec(), is_prefix: kept.len() < key.len() }
    }

    fn prefix(prefix: &[u8]) -> Self {
        Self { is_prefix: true, ..Self::key(prefix) }
    }

    /// Returns the key, or the longest prefix of all keys, that a key and a range end select.
    pub fn range(key: &[u8], range_end: &[u8]) -> Self {
        let end = match Span::parse(key, range_end) {
            Ok(Span::One(key)) => return Self::key(key),
            Ok(Span::Between(_, end)) => end,
            Ok(Span::From(_)) | Err(_) => return Self::prefix(b""),
        };

        let common = common_bytes(key, end);
        // A later page of a list begins within its prefix, and ends where the prefix does.
        let longer = key.get(..=common).filter(|prefix| prefix_end(prefix) == end);
        Self::prefix(longer.unwrap_or(&key[..common]))
    }

    /// Returns the narrowest key or prefix that covers both `self` and `other`.
    #[must_use]
    pub fn and(mut self, other: &Self) -> Self {
        if self != *other {
            self.start.truncate(common_bytes(&self.start, &other.start));
            self.is_prefix = true;
        }
        self
    }
}

fn common_bytes(left: &[u8], right: &[u8]) -> usize {
    left.iter().zip(right).take_while(|(left, right)| left == right).count()
}

impl Counts {
    pub fn requests(&self) -> f64 {
        self.reads + self.writes
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.reads += other.reads;
        self.writes += other.writes;
        self.bytes += other.bytes;
        self.watches += other.watches;
        self.changes += other.changes;
        self.grown_keys.add(other.grown_keys);
        self.grown_bytes.add(other.grown_bytes);
        self.variances.requests += other.variances.requests;
        self.variances.bytes += other.variances.bytes;
        self.variances.changes += other.variances.changes;
    }

    /// Extrapolates from one event that stands for `weight` events.
    pub(crate) fn times(self, weight: f64) -> Self {
        Self {
            reads: self.reads * weight,
            writes: self.writes * weight,
            bytes: self.bytes * weight,
            watches: self.watches * weight,
            changes: self.changes * weight,
            grown_keys: self.grown_keys.times(weight),
            grown_bytes: self.grown_bytes.times(weight),
            variances: Variances {
                requests: variance(self.requests(), weight),
                bytes: variance(self.bytes, weight),
                changes: variance(self.changes, weight),
            },
        }
    }
}

impl Growth {
    pub fn exactly(sum: f64) -> Self {
        Self { sum, variance: 0.0 }
    }

    /// Returns the sum, or zero if the sum is within three standard errors of zero.
    pub fn significant(self) -> f64 {
        significant(self.sum, self.variance)
    }

    fn add(&mut self, other: Self) {
        self.sum += other.sum;
        self.variance += other.variance;
    }

    fn times(self, weight: f64) -> Self {
        Self { sum: self.sum * weight, variance: variance(self.sum, weight) }
    }
}

/// Returns the Horvitz-Thompson estimate of the variance that one sampled event contributes.
fn variance(count: f64, weight: f64) -> f64 {
    weight * (weight - 1.0) * count * count
}

/// Returns `sum`, or zero if `sum` is within three standard errors of zero.
pub(crate) fn significant(sum: f64, variance: f64) -> f64 {
    if sum * sum > 9.0 * variance { sum } else { 0.0 }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

mod as_base64 {
    use base64::Engine;
    use base64::prelude::BASE64_STANDARD;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&BASE64_STANDARD.encode(bytes))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
        BASE64_STANDARD.decode(String::deserialize(from)?).map_err(Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_counts_for_the_longest_prefix_of_its_keys() {
        let prefix = |text: &str| Keys::prefix(text.as_bytes());
        assert_eq!(Keys::range(b"pods/a", b""), Keys::key(b"pods/a"));
        assert_eq!(Keys::range(b"pods/", b"pods0"), prefix("pods/"));
        assert_eq!(Keys::range(b"pods/web-7\0", b"pods0"), prefix("pods/"));
        assert_eq!(Keys::range(b"pods/a", b"pods/c"), prefix("pods/"));
        assert_eq!(Keys::range(b"pods/", b"\0"), prefix(""));
        assert_eq!(Keys::key(b"a/b").and(&Keys::key(b"a/c")), prefix("a/"));
        assert_eq!(Keys::key(&[b'k'; 300]), prefix(&"k".repeat(256)));
    }

    #[test]
    fn a_user_sees_neither_other_clients_nor_keys_that_it_may_not_read() {
        let named =
            |user: &str| Client { user: Some(user.into()), address: "[::1]:1".parse().ok() };
        let row = |client, key: Option<&str>, reads| Row {
            client: Some(client),
            keys: key.map(|key| Keys::key(key.as_bytes())),
            counts: Counts { reads, ..Counts::default() },
        };

        let mut report = ActivityReport::default();
        for user in ["me", "you", "third"] {
            report
                .rows
                .extend([Some("open"), Some("closed"), None].map(|key| row(named(user), key, 1.0)));
        }

        report.restrict(Some("me"), |key, _| key == b"open");

        let others = row(Client::default(), Some("open"), 2.0);
        assert_eq!(
            report.rows,
            [others, row(named("me"), None, 2.0), row(named("me"), Some("open"), 1.0)]
        );
    }
}

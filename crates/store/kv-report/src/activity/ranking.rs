//! [`Ranking`]: the busiest clients, prefixes and keys of a cluster.
//!
//! On a busy node, the figures are estimates. A key or a client is ranked only if its count exceeds
//! three standard errors, which takes about 1 % of the traffic.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::Deserialize;

use super::report::{ActivityReport, Counts, Row, significant};

/// The maximum number of slash-separated levels of a key that are ranked as prefixes.
const MAX_DEPTH: usize = 8;

/// A prefix is omitted if a longer, more informative one has this share of its activity.
const DOMINANT_SHARE: f64 = 0.9;

/// The count by which a ranking is sorted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Order {
    Requests,
    Bytes,
    Watches,
    Changes,
    Growth,
}

#[derive(Debug)]
pub struct Ranking {
    /// The time that the counts cover.
    pub millis: u64,
    pub is_estimate: bool,
    pub total: Counts,
    pub clients: Vec<ClientRank>,
    /// The counts of a prefix include those of the longer prefixes within it.
    pub prefixes: Vec<KeysRank>,
    pub keys: Vec<KeysRank>,
}

/// All connections of one user from one host.
#[derive(Debug)]
pub struct ClientRank {
    pub user: Option<String>,
    /// `None` for the clients that the viewer may not see.
    pub host: Option<IpAddr>,
    /// The source port of the busiest connection, which identifies the process on the host.
    pub port: Option<u16>,
    pub counts: Counts,
}

#[derive(Debug)]
pub struct KeysRank {
    pub key: Vec<u8>,
    pub counts: Counts,
}

impl Order {
    /// Returns the score of a key or prefix, or zero if the count is within its sampling error.
    ///
    /// Of many equally busy keys, a sample hits a few by chance, and inflates their counts. Those
    /// keys must not look like the busiest.
    fn of_keys(self, counts: &Counts) -> f64 {
        match self {
            Self::Requests => significant(counts.requests(), counts.variances.requests),
            Self::Bytes => significant(counts.bytes, counts.variances.bytes),
            Self::Watches => counts.watches,
            Self::Changes => significant(counts.changes, counts.variances.changes),
            Self::Growth => counts.grown_bytes.significant(),
        }
    }

    /// Returns the score of a client. Changes are recorded without a client, so writes stand in.
    fn of_client(self, counts: &Counts) -> f64 {
        if matches!(self, Self::Changes | Self::Growth) {
            counts.writes
        } else {
            self.of_keys(counts)
        }
    }
}

impl Ranking {
    /// Ranks the activity within `prefix`, and keeps `limit` rows of each kind. `reports` has one
    /// for each node, the leader's first.
    pub fn new(reports: &[ActivityReport], prefix: &[u8], order: Order, limit: usize) -> Self {
        let millis = reports.iter().map(|it| it.millis).max().unwrap_or_default();

        // Every node applies every change, so only one report's changes count. The leader is
        // preferred, because a follower may have been catching up on older changes. But the report
        // must cover most of the time, which that of a freshly started leader does not.
        let source_of_changes = reports.iter().position(|it| it.millis >= millis - millis / 5);
        let rows = reports.iter().enumerate().flat_map(|(index, report)| {
            let includes_changes = Some(index) == source_of_changes;
            report.rows.iter().filter(move |row| row.client.is_some() || includes_changes)
        });

        let is_within = |row: &&Row| {
            prefix.is_empty() || row.keys.as_ref().is_some_and(|it| it.start.starts_with(prefix))
        };
        let rows: Vec<_> = rows.filter(is_within).collect();

        let mut total = Counts::default();
        for row in &rows {
            total.add(&row.counts);
        }

        let of_keys = |it: &KeysRank| order.of_keys(&it.counts);
        Self {
            millis,
            is_estimate: reports.iter().any(|it| it.is_estimate),
            total,
            clients: best(clients(&rows, order), |it| order.of_client(&it.counts), limit),
            prefixes: best(prefixes(&rows, prefix, order), of_keys, limit),
            keys: best(keys(&rows), of_keys, limit),
        }
    }

    /// Converts a count to a rate. The first second of a node counts as a whole one.
    pub fn per_second(&self, count: f64) -> f64 {
        count / std::time::Duration::from_millis(self.millis.max(1000)).as_secs_f64()
    }
}

/// Returns up to `limit` items with a positive score, the highest first.
fn best<T>(mut all: Vec<T>, score: impl Fn(&T) -> f64, limit: usize) -> Vec<T> {
    all.retain(|it| score(it) > 0.0);
    all.sort_by(|left, right| score(right).total_cmp(&score(left)));
    all.truncate(limit);
    all
}

fn clients(rows: &[&Row], order: Order) -> Vec<ClientRank> {
    let mut hosts = BTreeMap::<_, BTreeMap<_, Counts>>::new();
    for row in rows {
        let Some(client) = &row.client else { continue };
        let (host, port) = client.address.map(|it| (it.ip(), it.port())).unzip();
        let ports = hosts.entry((&client.user, host)).or_default();
        ports.entry(port).or_default().add(&row.counts);
    }

    let ranks = hosts.into_iter().map(|((user, host), ports)| {
        let mut counts = Counts::default();
        for of_port in ports.values() {
            counts.add(of_port);
        }

        let busiest =
            best(ports.into_iter().collect(), |(_, counts)| order.of_client(counts), 1).pop();
        let port = busiest.and_then(|(port, _)| port);
        ClientRank { user: user.clone(), host, port, counts }
    });
    ranks.collect()
}

fn keys(rows: &[&Row]) -> Vec<KeysRank> {
    let mut all = BTreeMap::<_, Counts>::new();
    for row in rows {
        if let Some(keys) = row.keys.as_ref().filter(|it| !it.is_prefix) {
            all.entry(&keys.start).or_default().add(&row.counts);
        }
    }

    all.into_iter().map(|(key, counts)| KeysRank { key: key.clone(), counts }).collect()
}

fn prefixes(rows: &[&Row], within: &[u8], order: Order) -> Vec<KeysRank> {
    let mut all = BTreeMap::<_, Counts>::new();
    for row in rows {
        let Some(keys) = &row.keys else { continue };

        // The empty prefix is a row only for what concerns every key, such as a watch of them all.
        let everything = keys.start.is_empty().then_some(&[][..]);
        for prefix in levels(&keys.start, within).chain(everything) {
            all.entry(prefix).or_default().add(&row.counts);
        }
    }

    // Omit each parent whose activity is nearly all in one child.
    let mut ranks = all.clone();
    for (prefix, counts) in &all {
        let parent = levels(prefix, within).filter(|it| it.len() < prefix.len()).last();
        if let Some(parent) = parent
            && order.of_keys(counts) >= DOMINANT_SHARE * order.of_keys(&all[parent])
        {
            ranks.remove(parent);
        }
    }

    ranks.into_iter().map(|(key, counts)| KeysRank { key: key.to_vec(), counts }).collect()
}

/// Returns the prefixes of `key` that end in a slash and are not shorter than `within`. A slash at
/// the beginning, as in `/registry/`, makes no level of its own.
fn levels<'a>(key: &'a [u8], within: &[u8]) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let ends = (within.len().max(2)..=key.len()).filter(|end| key[end - 1] == b'/');
    ends.take(MAX_DEPTH).map(|end| &key[..end])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::activity::{Client, Keys};

    fn reads(address: &str, key: &str, reads: f64) -> Row {
        let client = Some(Client { user: None, address: address.parse().ok() });
        Row {
            client,
            keys: Some(Keys::key(key.as_bytes())),
            counts: Counts { reads, ..Counts::default() },
        }
    }

    fn report(millis: u64, rows: &[Row]) -> ActivityReport {
        ActivityReport { millis, is_estimate: false, rows: rows.to_vec() }
    }

    fn names(ranks: &[KeysRank]) -> Vec<&str> {
        ranks.iter().map(|it| str::from_utf8(&it.key).unwrap()).collect()
    }

    #[test]
    fn the_most_specific_prefixes_are_ranked_over_all_nodes() {
        let first =
            [reads("10.0.0.1:1", "/r/maps/ns/hot", 30.0), reads("10.0.0.2:1", "/r/pods/a/p", 20.0)];
        let second =
            [reads("10.0.0.1:2", "/r/maps/ns/hot", 40.0), reads("10.0.0.2:1", "/r/pods/b/p", 10.0)];
        let reports = [report(10_000, &first), report(10_000, &second)];

        let ranking = Ranking::new(&reports, b"", Order::Requests, 4);
        assert_eq!(names(&ranking.prefixes), ["/r/", "/r/maps/ns/", "/r/pods/", "/r/pods/a/"]);
        assert_eq!(names(&ranking.keys)[0], "/r/maps/ns/hot");

        let busiest = &ranking.clients[0];
        assert_eq!((busiest.host, busiest.port), ("10.0.0.1".parse().ok(), Some(2)));
        assert!((ranking.per_second(busiest.counts.reads) - 7.0).abs() < 1e-9);

        let pods = Ranking::new(&reports, b"/r/pods/", Order::Requests, 4);
        assert_eq!(pods.clients.len(), 1);
        assert_eq!(names(&pods.keys), ["/r/pods/a/p", "/r/pods/b/p"]);
    }

    #[test]
    fn keys_that_a_sample_has_hit_by_chance_are_not_ranked() {
        let sampler = crate::activity::Sampler::new(std::time::Duration::ZERO);
        for at in 0..100_000 {
            let key = if at % 10 == 0 { "a/hot".into() } else { format!("b/{at}") };
            sampler.offer(at, 0, || Some(reads("10.0.0.1:1", &key, 1.0)));
        }

        let second = std::time::Duration::from_secs(1);
        let ranking = Ranking::new(&[sampler.report(second, second)], b"", Order::Requests, 4);

        assert_eq!(names(&ranking.keys), ["a/hot"]);
        assert_eq!(names(&ranking.prefixes), ["b/", "a/"]);
    }

    #[test]
    fn changes_count_once_also_if_the_leader_has_just_started() {
        let changes = |changes| Row {
            keys: Some(Keys::key(b"k")),
            counts: Counts { changes, ..Counts::default() },
            ..Row::default()
        };
        let reports = [(5000, 5.0), (60_000, 60.0), (58_000, 58.0)];
        let reports = reports.map(|(millis, count)| report(millis, &[changes(count)]));

        assert!((Ranking::new(&reports, b"", Order::Changes, 1).total.changes - 60.0).abs() < 1e-9);
    }
}

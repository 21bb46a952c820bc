//! Flags that several commands share. They have the same meaning in each.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use clap::{Args, ValueEnum};
use kv_client::kv_proto::{Consistency, Direction, LeaseId, Range, Revision, SortBy};
use units::whole;

use crate::failure::Failure;

/// Flags that select more than one key.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct Selection {
    /// Treat the argument as a key prefix
    #[arg(long, conflicts_with = "to")]
    pub(crate) prefix: bool,
    /// Select the keys from the argument (inclusive) to END (exclusive)
    #[arg(long, value_name = "END")]
    pub(crate) to: Option<OsString>,
    /// Select the keys from the argument to the last key
    #[arg(long, conflicts_with_all = ["prefix", "to"])]
    from_key: bool,
}

/// Flags that select what is read and printed.
#[derive(Clone, Copy, Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command line")]
pub(crate) struct View {
    /// Read the keys as of revision N
    #[arg(long, alias = "rev", value_name = "N", value_parser = whole(1..=u64::MAX))]
    revision: Option<u64>,
    /// Print at most N keys
    #[arg(long, value_name = "N", value_parser = whole(1..=u64::MAX))]
    pub(crate) limit: Option<u64>,
    /// Print keys without values
    #[arg(long, conflicts_with = "values")]
    pub(crate) keys_only: bool,
    /// Print each key with its value, separated by a tab
    #[arg(long)]
    pub(crate) values: bool,
    /// Print values without keys
    #[arg(long, conflicts_with_all = ["keys_only", "values", "count_only"])]
    pub(crate) print_value_only: bool,
    /// Print only the number of keys
    #[arg(long, conflicts_with_all = ["keys_only", "values", "limit"])]
    pub(crate) count_only: bool,
    /// Sort by this field: 'version' is the number of writes, 'created' the revision of the first
    /// one, and 'revision' that of the last [default: key]
    #[arg(long, value_enum, value_name = "FIELD")]
    sort: Option<SortField>,
    /// Sort in descending order
    #[arg(long)]
    descending: bool,
    /// Read consistency: 'stale' may return outdated data from any node, and 'lease' is the same as
    /// 'linearizable' [default: linearizable]
    #[arg(long, value_enum, value_name = "LEVEL")]
    consistency: Option<Freshness>,
}

/// A field to sort by.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum SortField {
    Key,
    Value,
    Version,
    Created,
    Revision,
}

/// A required freshness.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Freshness {
    #[value(alias = "l")]
    Linearizable,
    Lease,
    #[value(aliases = ["s", "serializable"])]
    Stale,
}

impl Selection {
    /// Returns whether the flags can select more than one key.
    pub(crate) fn is_range(&self) -> bool {
        self.prefix || self.to.is_some() || self.from_key
    }

    /// Returns the range that `key` and the flags select.
    pub(crate) fn range(&self, key: &[u8]) -> Result<Range, Failure> {
        // `\0` is the smallest key. An empty key is an error.
        let start = if key.is_empty() { b"\0" } else { key };

        match &self.to {
            _ if self.prefix => Ok(Range::prefix(key)),
            None if self.from_key => Ok(Range::new(start.to_vec(), b"\0".to_vec())),
            None => Ok(Range::key(key)),
            // Sent as it is, an empty end would select a single key, and a zero byte everything to
            // the end of the key space.
            Some(end) if end.as_bytes() <= key => {
                let key = String::from_utf8_lossy(key);
                let end = String::from_utf8_lossy(end.as_bytes());
                Err(Failure::Usage(format!(
                    "the range from {key:?} to {end:?} is empty: END must sort after KEY"
                )))
            }
            Some(end) => Ok(Range::new(start.to_vec(), end.as_bytes().to_vec())),
        }
    }
}

impl View {
    /// Adds the flags to the options of `range`.
    pub(crate) fn apply(&self, range: &mut Range) {
        range.options.revision = self.revision.map(Revision::new);
        range.options.limit = self.limit.map(|limit| u32::try_from(limit).unwrap_or(u32::MAX));
        range.options.count_only = self.count_only;

        range.options.sort_by = match self.sort {
            None | Some(SortField::Key) => SortBy::Key,
            Some(SortField::Value) => SortBy::Value,
            Some(SortField::Version) => SortBy::Version,
            Some(SortField::Created) => SortBy::CreateRevision,
            Some(SortField::Revision) => SortBy::ModRevision,
        };
        if self.descending {
            range.options.direction = Direction::Descending;
        }

        range.options.consistency = match self.consistency {
            None | Some(Freshness::Linearizable) => Consistency::Linearizable,
            Some(Freshness::Lease) => Consistency::Lease,
            Some(Freshness::Stale) => Consistency::Stale,
        };
    }
}

/// Parses the id of a lease: a hexadecimal number, as all commands print it.
pub(crate) fn lease_id(text: &str) -> Result<LeaseId, String> {
    let digits = text.trim_start_matches("0x");
    match u64::from_str_radix(digits, 16) {
        Ok(id @ 1..) if !digits.starts_with('+') => Ok(LeaseId::new(id)),
        _ => {
            Err("expected a hexadecimal lease ID as printed by 'lease grant', such as 7c3f".into())
        }
    }
}

/// Parses a node ID. An ID that comes from etcd may be hexadecimal, as etcdctl prints it. A
/// hexadecimal number of up to 32 bits is rejected, because it is more likely a typo.
pub(crate) fn node_id(text: &str) -> Result<u64, String> {
    whole(1..=u64::MAX)(text).or_else(|why| match u64::from_str_radix(text, 16) {
        Ok(id) if id > u64::from(u32::MAX) => Ok(id),
        _ => Err(why),
    })
}

/// Parses a lease TTL. A bare number means seconds, as in etcdctl.
pub(crate) fn time_to_live(text: &str) -> Result<Duration, String> {
    let seconds = text.parse().map(Duration::from_secs);
    match seconds.or_else(|_| units::duration(text))? {
        Duration::ZERO => Err("must be at least 1s".into()),
        duration => Ok(duration),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_ends_behind_its_beginning_whatever_an_end_means_to_the_protocol() {
        let to = |end: &str| Selection { to: Some(end.into()), ..Selection::default() };
        assert_eq!(to("c").range(b"a").ok(), Some(Range::new(b"a".to_vec(), b"c".to_vec())));
        for end in ["", "\0", "a", "b"] {
            let error = to(end).range(b"b").expect_err("it ends before").to_string();
            assert!(error.contains("from \"b\" to \""), "{error}");
        }
        assert_eq!(to("c").range(b"").ok(), Some(Range::new(b"\0".to_vec(), b"c".to_vec())));
    }

    #[test]
    fn only_a_long_node_id_may_be_hexadecimal() {
        assert_eq!(node_id("10"), Ok(10));
        assert_eq!(node_id("441b723db3e53414"), Ok(0x441b_723d_b3e5_3414));
        assert!(node_id("b").is_err() && node_id("0").is_err());
    }
}

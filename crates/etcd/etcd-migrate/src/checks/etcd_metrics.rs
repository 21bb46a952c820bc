//! [`EtcdMetrics`]: the numbers that a migration needs from the `/metrics` of an etcd member.

use prometheus_parse::{Scrape, Value};

/// A number is `None` if the member does not report it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct EtcdMetrics {
    /// Before the first compaction, it is 1 or less.
    pub(super) oldest_revision: Option<u64>,
    /// etcd does not count its connections, but has only a few dozen other descriptors.
    pub(super) open_files: Option<u64>,
    pub(super) watches: Option<u64>,
    /// 0 if the member has no quota.
    pub(super) quota_bytes: Option<u64>,
}

impl EtcdMetrics {
    /// Parses Prometheus's text format, and ignores any other line.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it saturates")]
    pub(super) fn parse(text: &str) -> Self {
        let lines = text.lines().map(|line| Ok(line.to_owned()));
        let samples = Scrape::parse(lines).map_or_default(|scrape| scrape.samples);
        let number = |name| match samples.iter().find(|it| it.metric == name)?.value {
            Value::Gauge(value) | Value::Counter(value) | Value::Untyped(value) => {
                Some(value as u64)
            }
            _ => None,
        };

        Self {
            oldest_revision: number("etcd_debugging_mvcc_compact_revision"),
            open_files: number("process_open_fds"),
            watches: number("etcd_debugging_mvcc_watcher_total"),
            quota_bytes: number("etcd_server_quota_backend_bytes"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_read_as_go_prints_them() {
        let page = "# TYPE etcd_server_quota_backend_bytes gauge\n\
                    etcd_server_quota_backend_bytes 2.147483648e+09\n\
                    etcd_debugging_mvcc_compact_revision -1\n\
                    process_open_fds 31\n";

        let expected = EtcdMetrics {
            oldest_revision: Some(0),
            open_files: Some(31),
            watches: None,
            quota_bytes: Some(2 << 30),
        };
        assert_eq!(EtcdMetrics::parse(page), expected);
        assert_eq!(EtcdMetrics::parse("404 page not found"), EtcdMetrics::default());
    }
}

//! [`LimitRow`]: the limits of all nodes, merged and put into words.

use std::cmp::Reverse;
use std::time::Duration;

use kv_report::{Limit, Measure, Report, Resource};
use units::size_text;

use crate::details::reports;
use crate::finding::Finding;
use crate::observation::Observation;

#[derive(Debug)]
pub struct LimitRow {
    pub resource: Resource,
    /// `None` for a limit of the whole cluster.
    pub node: Option<u64>,
    /// One sentence with the use and the limit, or the remaining time.
    pub text: String,
    /// `None` for an expiry.
    pub used_percent: Option<u64>,
    pub is_near: bool,
    pub(crate) remedy: &'static str,
    /// The node whose report this is.
    reporter: u64,
}

/// Returns the limits of the cluster, and then those of each node.
pub fn limit_rows(seen: &Observation) -> Vec<LimitRow> {
    let mut rows = Vec::new();
    for (id, report) in reports(&seen.details) {
        rows.extend(report.limits().iter().map(|limit| LimitRow::new(limit, id, report, seen)));
    }

    // Every node reports the cluster's limits. The worst report counts.
    rows.sort_by_key(|it| (it.node, it.resource, Reverse((it.is_near, it.used_percent))));
    rows.dedup_by(|next, first| next.node.is_none() && next.resource == first.resource);
    rows
}

impl LimitRow {
    pub(crate) fn new(limit: &Limit, id: u64, report: &Report, seen: &Observation) -> Self {
        let now = report.unix_seconds();
        let text = match limit.measure {
            Measure::Usage { used, max } => {
                usage_text(limit.resource, used, max, smallest_voter(report, seen))
            }
            Measure::Expiry { unix_seconds } => expiry_text(limit, unix_seconds.checked_sub(now)),
        };
        let percent = |(used, max): (u64, u64)| used.saturating_mul(100) / max.max(1);

        Self {
            resource: limit.resource,
            node: (!limit.resource.is_cluster_wide()).then_some(id),
            text,
            used_percent: limit.used_and_max().map(percent),
            is_near: limit.is_near(now),
            remedy: remedy(limit, report),
            reporter: id,
        }
    }

    /// Returns the problem to report, if the limit is near.
    pub fn finding(&self) -> Option<Finding> {
        let problem = match self.used_percent {
            Some(percent) => format!("at {percent}% of a limit: {}", self.text),
            None => self.text.clone(),
        };

        // Scripts rely on the field `node` in the finding for leases.
        let node = if self.resource == Resource::Leases { Some(self.reporter) } else { self.node };
        self.is_near.then(|| Finding::new(node, problem, self.remedy))
    }
}

fn remedy(limit: &Limit, report: &Report) -> &'static str {
    /// The memory that the store counts for a lease.
    const LEASE_BYTES: u64 = 80;

    let leases = report.leases.live;
    let is_mostly_leases = |(used, _)| leases.saturating_mul(LEASE_BYTES) > used / 2;

    if limit.resource == Resource::Memory && limit.used_and_max().is_some_and(is_mostly_leases) {
        "leases take most of that memory: revoke those that are not needed, and bound them with \
         'kv-cli config set max-leases N'"
    } else {
        limit.resource.remedy()
    }
}

/// Returns the voter whose memory limit applies.
fn smallest_voter(report: &Report, seen: &Observation) -> Option<u64> {
    seen.voters().map(|node| node.member.id).find(|id| *id == report.store.memory_limit_node)
}

fn usage_text(resource: Resource, used: u64, max: u64, smallest_voter: Option<u64>) -> String {
    let used_size = size_text(used);
    let max_size = size_text(max);

    match resource {
        Resource::Memory => {
            let voter = smallest_voter
                .map_or_else(|| "the smallest voter".into(), |id| format!("node {id}"));
            format!("the keys take {used_size} of memory, and {voter} allows {max_size}")
        }
        Resource::Quota => format!("the store takes {used_size}, and its quota is {max_size}"),
        Resource::PrefixSize => format!("a prefix takes {used_size}, and its quota is {max_size}"),
        Resource::PrefixKeys => format!("a prefix has {used} keys, and its quota is {max}"),
        Resource::PrefixChildren => format!("a quota applies to {used} of at most {max} children"),
        Resource::Disk => format!(
            "{} of disk space is free for growth and for a second copy of the store",
            size_text(max.saturating_sub(used))
        ),
        Resource::Descriptors => format!("{used} of at most {max} file descriptors are in use"),
        _ => format!("{used} of at most {max} {} are in use", resource.name()),
    }
}

fn expiry_text(limit: &Limit, remaining_seconds: Option<u64>) -> String {
    let what = match limit.resource {
        Resource::Ca => "the CA",
        Resource::RevocationList => "the revocation list",
        Resource::ClusterCa => "the cluster's certificate authority",
        Resource::UserCertificate => "the certificate of a user",
        _ => "the certificate",
    };
    let subject = limit.subject.as_ref().map_or_default(|it| format!(" \"{it}\""));
    let port = limit.port.as_ref().map_or_default(|it| format!(" of the {it} port"));

    let Some(seconds) = remaining_seconds else {
        return format!("{what}{subject}{port} has expired");
    };
    let days = Duration::from_secs(seconds).as_secs_f64() / 86_400.0;
    format!("{what}{subject}{port} expires in {days:.1} days")
}

#[cfg(test)]
mod tests {
    use kv_client::ClusterStatus;

    use super::*;
    use crate::details::Details;
    use crate::survey::Survey;

    #[test]
    fn each_node_is_judged_and_the_cluster_only_once() {
        let node = |id, used_bytes, expiry: Limit| {
            Details::with(id, |it| {
                it.store.memory_bytes = used_bytes;
                it.store.memory_limit_bytes = 100;
                it.port_expiries = vec![expiry];
            })
        };
        let nodes = [
            node(1, 91, Limit::expiry(Resource::Ca, 86_400).named("a, b")),
            node(2, 95, Limit::expiry(Resource::Certificate, 172_800).of_port("client")),
        ];
        let cluster = ClusterStatus { cluster_id: 1, nodes: Vec::new() };

        let rows = limit_rows(&Observation::new(cluster, Survey::default(), nodes.into()));

        let found: Vec<_> = rows.iter().map(|it| (it.node, it.text.as_str())).collect();
        let expected = [
            (None, "the keys take 95 bytes of memory, and the smallest voter allows 100 bytes"),
            (Some(1), "the CA \"a, b\" expires in 1.0 days"),
            (Some(2), "the certificate of the client port expires in 2.0 days"),
        ];
        assert_eq!(found, expected);
        assert!(rows.iter().all(|it| it.is_near));
    }

    #[test]
    fn the_lease_limit_is_one_finding_that_names_the_worst_report() {
        let nodes = [(1, 95), (2, 96), (3, 95)].map(|(id, used)| {
            Details::with(id, |it| {
                it.leases.live = used;
                it.leases.max = 100;
            })
        });
        let cluster = ClusterStatus { cluster_id: 1, nodes: Vec::new() };

        let rows = limit_rows(&Observation::new(cluster, Survey::default(), nodes.into()));

        let places: Vec<_> = rows.iter().filter_map(LimitRow::finding).map(|it| it.node).collect();
        assert_eq!(places, [Some(2)]);
    }
}

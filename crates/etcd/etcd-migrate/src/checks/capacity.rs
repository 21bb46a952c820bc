//! Whether the standby has room for the source's clients and its growth.

use kv_client::kv_proto::Setting;
use units::size_text;

use super::{Check, Concern, SourceView, StandbyView};

pub(super) fn connections(source: &SourceView, standby: &StandbyView) -> Vec<Concern> {
    let mut concerns = Vec::new();
    for (what, counts, limit, remedy) in [
        (
            "connections",
            source.metrics().filter_map(|it| it.open_files).collect::<Vec<_>>(),
            standby.node_reports().map(|it| it.clients.max_connections).min(),
            "raise the nodes' open file limit, or --max-connections",
        ),
        (
            "watches",
            source.metrics().filter_map(|it| it.watches).collect(),
            Some(standby.limit(Setting::MaxWatches)),
            "raise the limit with 'kv-cli config set max-watches'",
        ),
    ] {
        let needed = share_of_a_node(&counts, standby.addresses().count());

        // The same margin as that of the table of limits.
        if let Some(limit) = limit.filter(|limit| needed > limit - limit / 10) {
            concerns.push(Check::Connections.warning(format!(
                "etcd's clients will open about {needed} {what} on a node of the standby, which \
                 allows {limit}: {remedy}"
            )));
        }
    }
    concerns
}

/// A client may prefer one member, and a standby may have fewer nodes than its source.
fn share_of_a_node(counts: &[u64], nodes: usize) -> u64 {
    let busiest = counts.iter().copied().max().unwrap_or_default();
    busiest.max(counts.iter().sum::<u64>() / nodes.max(1) as u64)
}

pub(super) fn quota(source: &SourceView, standby: &StandbyView) -> Option<Concern> {
    let of_source = source.quota_bytes()?;
    let limit = standby.limit(Setting::Quota);

    (limit < of_source).then(|| {
        Check::Limits.warning(format!(
            "etcd has a quota of {}, and the standby one of {}: raise it with 'kv-cli config set \
             quota'",
            size_text(of_source),
            size_text(limit)
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_gets_the_clients_of_the_busiest_member_or_its_share_of_all() {
        assert_eq!(share_of_a_node(&[900, 10, 10], 3), 900);
        assert_eq!(share_of_a_node(&[300, 300, 300], 1), 900);
    }
}

//! Builds the node's table of everything that can run out or expire.
//!
//! It is built only for the metrics, because counting the descriptors is too slow for each probe.

use kv_proto::quota::MAX_CHILDREN;
use kv_report::{Limit, Resource};

use crate::process::Process;
use crate::report::Report;

/// Omits what is unlimited, and what the system does not report.
pub(crate) fn table(report: &Report, process: &Process) -> Vec<Limit> {
    let Report { store, clients, leases, quotas, .. } = report;

    // The open file limit may have been lowered since the node divided it.
    let max_descriptors = clients.max_descriptors.min(process.max_open_files.unwrap_or(u64::MAX));

    let rows = [
        Limit::usage(Resource::Memory, store.memory_bytes, store.memory_limit_bytes),
        store.quota_bytes.and_then(|max| Limit::usage(Resource::Quota, store.in_use_bytes, max)),
        quotas.fullest_bytes.and_then(|(used, max)| Limit::usage(Resource::PrefixSize, used, max)),
        quotas.fullest_keys.and_then(|(used, max)| Limit::usage(Resource::PrefixKeys, used, max)),
        quotas
            .most_children
            .and_then(|it| Limit::usage(Resource::PrefixChildren, it, MAX_CHILDREN)),
        store.free_bytes.and_then(|it| Limit::disk(store.disk_used_bytes, it, store.size_bytes)),
        process.open_files.and_then(|it| Limit::usage(Resource::Descriptors, it, max_descriptors)),
        Limit::usage(Resource::Connections, clients.accepted_connections, clients.max_connections),
        Limit::usage(Resource::Watches, report.watches.watches, clients.max_watches),
        Limit::usage(Resource::Leases, leases.live, leases.max),
        report.authority_expires_at.map(|at| Limit::expiry(Resource::ClusterCa, at)),
        report.user_certificate_expires_at.map(|at| Limit::expiry(Resource::UserCertificate, at)),
    ];
    report.port_expiries.iter().cloned().chain(rows.into_iter().flatten()).collect()
}

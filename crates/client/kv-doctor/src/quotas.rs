//! Quotas by prefix that together allow more than the cluster can hold.

use kv_report::{Report, Resource};
use units::size_text;

use crate::details::reports;
use crate::finding::Finding;
use crate::observation::Observation;

/// The memory of a key, approximately.
const KEY_MEMORY_BYTES: u64 = 100;

/// Warns if the limited prefixes could raise the `NOSPACE` alarm. That is no failure, because most
/// prefixes stay far below their limits.
pub fn overcommitted_quotas(seen: &Observation) -> Vec<Finding> {
    // A follower may lack the latest rule.
    let all = reports(&seen.details).map(|(_, report)| report);
    let bytes = all.clone().map(|it| it.quotas.allotted_bytes).max().unwrap_or(0);
    let keys = all.clone().map(|it| it.quotas.allotted_keys).max().unwrap_or(0);
    let limit = |resource| {
        let rows = all.clone().flat_map(Report::limits).filter(|row| row.resource == resource);
        rows.filter_map(|row| row.used_and_max()).map(|(_, max)| max).min()
    };

    let size = limit(Resource::Quota).filter(|max| bytes > *max).map(|max| {
        format!("{}, and the quota of the store is {}", size_text(bytes), size_text(max))
    });

    let max_keys = limit(Resource::Memory).map(|bytes| bytes / KEY_MEMORY_BYTES);
    let memory = max_keys.filter(|max| keys > *max);
    let memory = memory.map(|max| format!("{keys} keys, and the memory holds about {max}"));

    let warn = |sum| {
        Finding::new(
            None,
            format!("warning: the quotas of the prefixes add up to {sum}"),
            "lower them or enlarge the cluster, unless the prefixes will not all fill up",
        )
    };
    size.into_iter().chain(memory).map(warn).collect()
}

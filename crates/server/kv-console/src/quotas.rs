//! The quotas by prefix, with their usage.

use kv_proto::quota::{Fullness, PrefixUsage};
use kv_proto::{AdminCall, AdminReply};
use kv_report::prefix_state;
use serde_json::{Value, json};

use crate::failure::{Failure, Result};
use crate::json::base64;
use crate::node::{Node, Requests};

/// Returns the rows of `kv-cli quota list`. The node omits what the caller may not read.
pub(crate) fn list(node: &impl Node) -> Result {
    let AdminReply::Quotas(report) = node.admin(AdminCall::Quotas)? else {
        return Err(Failure::unexpected());
    };

    Ok(json!({
        "quotas": report.prefixes.iter().map(describe).collect::<Value>(),
        "omitted": report.omitted,
        "isCounting": report.is_counting,
    }))
}

pub(crate) fn describe(usage: &PrefixUsage) -> Value {
    json!({
        "prefix": base64(&usage.prefix),
        "limitsChildren": usage.rule.is_per_child && usage.prefix == usage.rule.prefix,
        "bytes": usage.bytes,
        "maxBytes": usage.rule.max_bytes,
        "keys": usage.keys,
        "maxKeys": usage.rule.max_keys,
        "state": prefix_state(usage),
        "isFull": usage.state.fullness > Fullness::Open || usage.state.has_max_keys,
    })
}

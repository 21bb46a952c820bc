//! Writes that enter the log and are rejected when they are applied, sent to every node during an
//! upgrade. Their errors become part of the state, so the digests show whether both versions build
//! the same bytes.

use std::error::Error;
use std::fmt::Debug;

use kv_client::Kv;
use kv_client::kv_proto::{
    Compare, LeaseCommand, LeaseId, LimitKind, Operation, Operator, Put, Range, Revision, RpcError,
    Setting, Target, Transaction,
};
use kv_testkit::{Cluster, http};

type Attempt = Result<(), Box<dyn Error>>;

/// A key whose value exceeds the limits of a transaction if that uses it often enough.
const LARGE: &[u8] = b"large";
const LARGE_BYTES: usize = 600 << 10;

/// Calls of etcd's API, each with a part of its error. No key is "missing" (`bWlzc2luZw==`).
const ETCD_CALLS: [(&str, &str, &str); 4] = [
    ("kv/put", r#"{"key":"bWlzc2luZw==","ignore_value":true}"#, "key not found"),
    ("kv/put", r#"{"key":"bWlzc2luZw==","lease":"424242"}"#, "lease not found"),
    ("lease/revoke", r#"{"ID":"424242"}"#, "lease not found"),
    ("lease/grant", r#"{"TTL":"600"}"#, "the limit of 1"),
];

/// Sends the writes to each node.
///
/// # Errors
///
/// If a write succeeds, or fails for another reason.
pub(super) fn check(cluster: &Cluster) -> Attempt {
    let kv = cluster.kv();
    kv.put(LARGE, vec![b'v'; LARGE_BYTES])?;
    kv.change_leases(&LeaseCommand::Grant { id: None, ttl_millis: 600_000 })?;
    cluster.set(Setting::MaxLeases, 1);

    // The native client sends its writes to the leader, wherever it begins.
    check_native_writes(&kv)?;
    for node in cluster.endpoints() {
        for (call, body, error) in ETCD_CALLS {
            rejected(post(&node, call, body), error)?;
        }
    }

    cluster.client().change_settings([(Setting::MaxLeases, None)].into_iter().collect())?;
    Ok(())
}

fn check_native_writes(kv: &Kv) -> Attempt {
    let writing = |compare: Vec<Compare<'_>>, mut then: Vec<Operation<'_>>| {
        then.push(Put::new(b"missing", b"").into());
        kv.transaction(&Transaction::new(compare, then))
    };

    let loads = Compare::new(LARGE, Operator::Less, Target::Value(b"w"));
    exceeds(writing(vec![loads; 129], vec![]), LimitKind::TxnComparisons)?;
    exceeds(writing(vec![loads; 128], vec![]), LimitKind::TxnLoadedBytes)?;
    exceeds(writing(vec![], vec![Range::key(LARGE).into(); 20]), LimitKind::TxnReplyBytes)?;

    let mut future = Range::key(LARGE);
    future.options.revision = Some(Revision::new(1 << 60));
    rejected(writing(vec![], vec![future.into()]), &(1_u64 << 60).to_string())?;

    let lease = LeaseId::new(424_242);
    let unknown = RpcError::LeaseNotFound { lease };
    rejected(kv.change_leases(&LeaseCommand::Revoke { id: lease }), &unknown.to_string())
}

/// Makes a call of etcd's API, with JSON.
fn post(node: &str, call: &str, body: &str) -> Attempt {
    match http::post_with(node, &format!("/v3/{call}"), "", body) {
        (200, _) => Ok(()),
        (status, body) => Err(format!("{call}: {status} {body}").into()),
    }
}

fn exceeds<T: Debug>(result: Result<T, kv_client::Error>, expected: LimitKind) -> Attempt {
    match result.map_err(|error| error.rpc_error().ok_or(error)) {
        Err(Ok(RpcError::LimitExceeded { limit, .. })) if limit == expected => Ok(()),
        other => Err(format!("expected the limit {expected:?}, found {other:?}").into()),
    }
}

fn rejected<T: Debug>(result: Result<T, impl ToString>, words: &str) -> Attempt {
    match result.map_err(|error| error.to_string()) {
        Err(error) if error.contains(words) => Ok(()),
        other => Err(format!("expected an error with \"{words}\", found {other:?}").into()),
    }
}

//! The paths of the most frequent gRPC methods, and of those that stream.

use kv_http2::StreamKind;

use super::schema::SCHEMA;

pub(crate) const GET: &str = "/etcdserverpb.KV/Range";
pub(crate) const PUT: &str = "/etcdserverpb.KV/Put";
pub(crate) const DELETE: &str = "/etcdserverpb.KV/DeleteRange";
pub(crate) const TXN: &str = "/etcdserverpb.KV/Txn";
pub(crate) const LOGIN: &str = "/etcdserverpb.Auth/Authenticate";
pub(crate) const WATCH: &str = "/etcdserverpb.Watch/Watch";
pub(crate) const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
pub(crate) const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
pub(crate) const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";
pub(crate) const OBSERVE: &str = "/v3electionpb.Election/Observe";
pub(crate) const LOCK: &str = "/v3lockpb.Lock/Lock";
pub(crate) const CAMPAIGN: &str = "/v3electionpb.Election/Campaign";
pub(crate) const HEALTH: &str = "/grpc.health.v1.Health/Watch";
const REFLECTION: &str = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo";
/// Reflection under its older name.
const OLD_REFLECTION: &str = "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo";

pub(crate) fn is_grpc_path(path: &str) -> bool {
    SCHEMA.method(path).is_some()
}

/// Returns whether a method streams its requests or its responses.
pub(crate) fn is_stream(path: &str) -> bool {
    matches!(
        path,
        WATCH
            | KEEP_ALIVE
            | RANGE_STREAM
            | SNAPSHOT
            | OBSERVE
            | HEALTH
            | REFLECTION
            | OLD_REFLECTION
    )
}

/// Returns how HTTP/2 treats a method. Every write that a client cannot repeat is a short call.
pub(crate) fn stream_kind(path: &str) -> StreamKind {
    match path {
        KEEP_ALIVE => StreamKind::Renewals,
        LOCK | CAMPAIGN => StreamKind::Wait,
        _ if is_endless(path) => StreamKind::Wait,
        _ if is_stream(path) => StreamKind::Other,
        _ => StreamKind::Call,
    }
}

/// Returns whether a stream runs until its client leaves, and can be resumed at any point.
pub(crate) fn is_endless(path: &str) -> bool {
    matches!(path, WATCH | OBSERVE | HEALTH)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_waits_for_a_lock_are_methods() {
        assert!([LOCK, CAMPAIGN].into_iter().all(is_grpc_path));
    }

    #[test]
    fn methods_with_many_messages_are_streams() {
        for method in &SCHEMA.methods {
            let has_many = method.request.is_stream || method.response.is_stream;
            assert_eq!(is_stream(&method.path), has_many, "{}", method.path);
        }
    }
}

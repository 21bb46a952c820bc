//! [`MessageLimit`]: how much of a request the gateway reads before the node sees the request.

use kv_proto::Setting;
use kv_proto::limits::{DEFAULT_REQUEST_BYTES, HIGHEST_REQUEST_BYTES};

use crate::node::Node;

/// etcd lets a gRPC message exceed `--max-request-bytes` by this much.
const OVERHEAD_BYTES: usize = 512 << 10;

/// The limit that follows from a value of `max-request-bytes`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MessageLimit(u32);

impl MessageLimit {
    #[cfg(test)]
    pub(crate) const DEFAULT: Self = Self(DEFAULT_REQUEST_BYTES);
    pub(crate) const HIGHEST: Self = Self(HIGHEST_REQUEST_BYTES);

    pub(crate) fn of(node: &impl Node) -> Self {
        let bytes = u32::try_from(node.limit(Setting::MaxRequestBytes)).unwrap_or(u32::MAX);
        Self(bytes.clamp(DEFAULT_REQUEST_BYTES, HIGHEST_REQUEST_BYTES))
    }

    pub(crate) const fn protobuf_bytes(self) -> usize {
        self.0 as usize + OVERHEAD_BYTES
    }

    /// Base64 adds a third, and the rest is for the names of fields.
    pub(crate) const fn json_bytes(self) -> usize {
        self.protobuf_bytes() / 2 * 3
    }
}

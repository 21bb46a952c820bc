//! [`Assembly`]: stops a response that is built as a whole before it outgrows the node.
//!
//! etcd does not limit such a response, so the only limit is the memory that the node has free.

use kv_proto::{KeyValue, RpcError};

use crate::calls::Calls;
use crate::node::Node;

/// The size of a response so far.
#[derive(Clone, Copy, Debug)]
pub(super) struct Assembly {
    bytes: u64,
    max_bytes: u64,
}

impl Assembly {
    pub(super) fn new<N: Node>(calls: &Calls<N>) -> Self {
        // The response has two forms: the pairs and their protobuf. With the pages in transit, the
        // peak is about 2.5 times the size. A third form would not fit even after the pairs are
        // freed, because the allocator may keep their memory for seconds.
        let max_bytes = calls.request_memory().free_bytes() / 8 * 3;
        Self { bytes: 0, max_bytes }
    }

    pub(super) fn add_pairs(&mut self, pairs: &[KeyValue]) -> Result<(), RpcError> {
        let content_bytes: usize = pairs.iter().map(|it| it.key.len() + it.value.len()).sum();
        self.add(size_of_val(pairs) + content_bytes)
    }

    /// Fails with [`RpcError::InvalidArgument`] beyond the limit.
    pub(super) fn add(&mut self, bytes: usize) -> Result<(), RpcError> {
        self.bytes += bytes as u64;
        if self.bytes <= self.max_bytes {
            return Ok(());
        }

        Err(RpcError::invalid(format!(
            "the response exceeds the limit of {} bytes, which follows from the node's --memory: \
             ask for fewer values",
            self.max_bytes
        )))
    }
}

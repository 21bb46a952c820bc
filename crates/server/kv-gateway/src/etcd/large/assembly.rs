//! [`Assembly`]: stops a response that is built as a whole before it outgrows the node.
//!
//! etcd does not limit such a response, so the only limit is the memory that the node has free. It
//! is the one thing that may take the unused parts of the other budgets, and therefore yields when
//! other clients use them.

use kv_node::heap_limit::HeapLimit;
use kv_proto::{KeyValue, RpcError};

use crate::calls::Calls;
use crate::node::Node;

/// A response of up to this size is always built. It exceeds the largest value.
const MODEST_BYTES: u64 = 18 << 20;

/// The memory for the responses of other clients, and for what the allocator keeps of them.
const MARGIN_BYTES: u64 = 64 << 20;

/// The size of a response so far.
#[derive(Debug)]
pub(crate) struct Assembly {
    bytes: u64,
    max_bytes: u64,
    heap: HeapLimit,
}

impl Assembly {
    pub(crate) fn new<N: Node>(calls: &Calls<N>) -> Self {
        // The response has two forms: the pairs and their protobuf. With the pages in transit, the
        // peak is about 2.5 times the size. A third form would not fit even after the pairs are
        // freed, because the allocator may keep their memory for seconds.
        let free_bytes = calls.request_memory().free_bytes().saturating_sub(MARGIN_BYTES);
        let max_bytes = MODEST_BYTES.max(free_bytes / 8 * 3);
        Self { bytes: 0, max_bytes, heap: calls.request_memory().heap().clone() }
    }

    pub(crate) fn add_pairs(&mut self, pairs: &[KeyValue]) -> Result<(), RpcError> {
        let content_bytes: usize = pairs.iter().map(|it| it.key.len() + it.value.len()).sum();
        self.add(size_of_val(pairs) + content_bytes)
    }

    /// Fails with [`RpcError::InvalidArgument`] beyond the limit, and with [`RpcError::Busy`] if
    /// other clients hold the memory for now.
    pub(crate) fn add(&mut self, bytes: usize) -> Result<(), RpcError> {
        self.bytes += bytes as u64;
        if self.bytes <= self.max_bytes {
            // The heap has the first form already.
            let fits = self.bytes <= MODEST_BYTES || self.heap.can_hold(self.bytes);
            return if fits { Ok(()) } else { Err(RpcError::Busy) };
        }

        Err(RpcError::invalid(format!(
            "the response exceeds the limit of {} bytes, which follows from the node's --memory: \
             ask for fewer values",
            self.max_bytes
        )))
    }
}

//! What a client gets instead of a response that exceeds its frame limit.
//!
//! Up to protocol version 7, the handshake fixes that limit. A client would take a larger frame for
//! a broken connection, and retry until its timeout.

use std::collections::BTreeSet;

use kv_proto::{
    OperationReply, RpcError, RpcReply, RpcResponse, TransactionReply, WatchEnd, WatchReply,
};

/// Replaces the oversized responses of one connection.
#[derive(Debug, Default)]
pub(crate) struct Oversized {
    /// The watches that have lost an event. Any later event would hide that gap.
    ended_watches: BTreeSet<u64>,
    /// Those of them that the watch hub still serves.
    uncancelled: Vec<u64>,
}

impl Oversized {
    /// Returns the error that stands for a response of `size_bytes`.
    #[cold]
    pub(crate) fn replace(
        &mut self,
        response: RpcResponse,
        size_bytes: usize,
        limit_bytes: usize,
    ) -> RpcResponse {
        let RpcResponse::Done { id, header, reply } = response else { return response };
        let reason = format!(
            "the response has {size_bytes} bytes, but this client can receive only {limit_bytes}: \
             upgrade the client"
        );

        if let RpcReply::Watch(_) = reply {
            self.ended_watches.insert(id);
            self.uncancelled.push(id);
            let end = WatchEnd::Failed(RpcError::invalid(reason).into());
            return RpcResponse::Done {
                id,
                header,
                reply: RpcReply::Watch(WatchReply::Ended(end)),
            };
        }

        // Any other error would tell the client that its write was not applied.
        let error = if is_of_write(&reply) {
            RpcError::Internal { reason }
        } else {
            RpcError::invalid(reason)
        };
        RpcResponse::Failed { id, error }
    }

    pub(crate) fn has_ended(&self, watch: u64) -> bool {
        self.ended_watches.contains(&watch)
    }

    /// Notes that the watch hub has sent its last response for a watch.
    pub(crate) fn forget(&mut self, watch: u64) {
        self.ended_watches.remove(&watch);
    }

    /// Returns a watch that must be cancelled at the watch hub.
    pub(crate) fn next_to_cancel(&mut self) -> Option<u64> {
        self.uncancelled.pop()
    }
}

fn is_of_write(reply: &RpcReply) -> bool {
    match reply {
        RpcReply::Put(_) | RpcReply::Delete(_) => true,
        RpcReply::Transaction(transaction) => has_write(transaction),
        _ => false,
    }
}

fn has_write(transaction: &TransactionReply) -> bool {
    transaction.replies.iter().any(|reply| match reply {
        OperationReply::Range(_) => false,
        OperationReply::Transaction(nested) => has_write(nested),
        _ => true,
    })
}

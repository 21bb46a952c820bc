//! [`Reply`]: the response to a request, and the way to its client.

pub(crate) mod size;

use std::fmt::Debug;
use std::sync::Arc;

use kv_proto::{AdminReply, Header, RpcError, RpcReply, RpcResponse, RpcResult};

pub use self::size::reply_bytes;
use crate::replica::RequestId;

#[derive(Clone, Debug)]
pub struct Reply {
    pub request_id: RequestId,
    pub result: RpcResult,
}

impl Reply {
    pub fn failed(request_id: RequestId, error: RpcError) -> Self {
        Self { request_id, result: Err(error) }
    }

    pub fn admin(
        request_id: RequestId,
        header: Header,
        result: Result<AdminReply, RpcError>,
    ) -> Self {
        Self { request_id, result: result.map(|it| (header, RpcReply::Admin(Box::new(it)))) }
    }

    pub fn into_response(self) -> RpcResponse {
        RpcResponse::new(self.request_id.request, self.result)
    }
}

/// Takes responses from any thread, and never blocks. It must [count them as in
/// transit](crate::memory::ResponseMemory::reserve) until their protocol has them: that is what
/// bounds its queues.
pub trait ReplySink: Debug + Send + Sync {
    fn send(&self, replies: Vec<Reply>);
}

pub type Replies = Arc<dyn ReplySink>;

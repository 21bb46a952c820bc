//! [`JoinCheck`]: lets the server decide which other servers may join the cluster.

use std::fmt::Debug;

use kv_proto::{Caller, Rpc, RpcError};
use wire::transport::Transport;

/// Sees every call before admission, which does not know the connection.
pub trait JoinCheck: Debug + Send + Sync {
    /// Checks a call if it is one with which a server adds itself, on either port.
    fn check_call(
        &self,
        call: &Rpc<'_>,
        caller: Caller,
        stream: &dyn Transport,
    ) -> Result<(), RpcError>;
}

//! Keeps long computations off the threads that serve connections.

use kv_proto::RpcError;

/// Does work that grows with a whole response on another thread. This one serves other clients.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, RpcError> {
    tokio::task::spawn_blocking(work).await.map_err(|_| RpcError::ShuttingDown)
}

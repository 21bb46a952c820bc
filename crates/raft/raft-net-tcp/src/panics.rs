//! [`ThreadPanic`]: tells the program that one of the network's threads has panicked.

use std::thread;

use crate::network_state::NetworkState;

/// A panic on one of the network's threads: see [`Network::on_panic`](crate::Network::on_panic).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ThreadPanic {
    /// The name of the thread.
    pub thread: String,
    /// Whether the network stays impaired, because nothing replaces this thread. Otherwise, only
    /// one inbound connection or one snapshot transfer has failed.
    pub is_fatal: bool,
}

/// Reports the panic that drops it. Each thread creates one before its work.
pub(crate) struct PanicGuard<'a> {
    pub(crate) shared: &'a NetworkState,
    pub(crate) is_fatal: bool,
}

impl Drop for PanicGuard<'_> {
    fn drop(&mut self) {
        if thread::panicking()
            && let Some(callback) = self.shared.on_panic.get()
        {
            let thread = thread::current().name().unwrap_or_default().to_owned();
            callback(ThreadPanic { thread, is_fatal: self.is_fatal });
        }
    }
}

//! [`Halt`]: what happens when a node must not continue.

use std::fmt::Display;

use crossbeam_channel::Sender;

use crate::output::stdio;

/// By default, it ends the process. A node inside another program tells its host instead, which
/// stops only that node.
#[derive(Clone, Debug, Default)]
pub struct Halt {
    host: Option<Sender<Option<String>>>,
}

impl Halt {
    /// Creates a handle that sends the reason to `host`.
    pub(crate) fn in_host(host: Sender<Option<String>>) -> Self {
        Self { host: Some(host) }
    }

    /// Returns whether the process belongs to another program.
    pub(crate) fn has_host(&self) -> bool {
        self.host.is_some()
    }

    /// Ends the node. If this returns, the caller must not use what has failed.
    pub(crate) fn because(&self, why: &dyn Display) {
        match &self.host {
            None => stdio::exit(1, why),
            // Only the first reason is read.
            Some(host) => _ = host.try_send(Some(why.to_string())),
        }
    }

    /// Ends the node because its store has failed: no node may respond from such a store.
    pub(crate) fn store_failed(&self, error: &dyn Display) {
        let effect = if self.has_host() { "the store has failed" } else { "exiting immediately" };
        self.because(&format_args!("{effect}: {error}"));
    }
}

//! [`Halt`]: what happens when a node must not continue.

use std::fmt::Display;
use std::io;
use std::os::unix::process::CommandExt;

use crossbeam_channel::Sender;
use kv_store::StoreError;
use log::error;

use crate::output::stdio;

/// Stops a node after a fatal problem. By default, the process exits. A node inside another program
/// tells that program, its *host*, which stops only the node.
#[derive(Clone, Debug, Default)]
pub struct Halt {
    host: Option<Sender<Option<String>>>,
    may_restart: bool,
}

impl Halt {
    /// Creates a handle that sends the reason to `host`.
    pub(crate) fn in_host(host: Sender<Option<String>>) -> Self {
        Self { host: Some(host), may_restart: false }
    }

    /// Creates a handle for a process that is this node alone, and so can start itself again.
    pub(crate) fn restarting() -> Self {
        Self { host: None, may_restart: true }
    }

    pub(crate) fn may_restart(&self) -> bool {
        self.may_restart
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
    pub(crate) fn store_failed(&self, error: &StoreError) {
        self.restart_if_damaged(error);
        let effect = if self.has_host() { "the store has failed" } else { "exiting immediately" };
        self.because(&format_args!("{effect}: {error}"));
    }

    /// Restarts the process if the state is damaged, because a start repairs it. Otherwise returns.
    pub(crate) fn restart_if_damaged(&self, error: &StoreError) {
        if self.may_restart && error.is_damage() {
            error!("{error}: restarting to verify and repair the state");
            let error = restart();
            error!("cannot restart: {error}");
        }
    }
}

/// Replaces the process with a new run of itself. Like a crash, this leaves no thread that could
/// still respond to a client or a peer.
pub(crate) fn restart() -> io::Error {
    stdio::finish();

    let mut arguments = std::env::args_os();
    // The name is kept, because a binary that is called `etcd` takes etcd's flags.
    let name = arguments.next().unwrap_or_default();
    std::process::Command::new(platform::own_program()).arg0(name).args(arguments).exec()
}

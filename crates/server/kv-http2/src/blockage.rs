//! [`Blockage`]: finds out that the waiting uploads of a connection block its other streams.
//!
//! Backpressure assumes that streams are independent. Behind a proxy, they are not: the content of
//! the waiting uploads fills the proxy's buffer, and its client can then send nothing at all.
//! Neither the uploads that have memory arrive, nor lease renewals, so waiting frees nothing.
//!
//! No header reveals such a proxy, but its behaviour does. It acknowledges a ping, and yet sends
//! nothing for the uploads that have memory. A client that is frozen or cut off acknowledges
//! nothing, and a slow link delivers its content before the acknowledgement.
//!
//! The node can end the blockage only by taking the content of the waiting uploads:
//!
//! 1. It receives them into the node's [`Overflow`](kv_node::request_memory::Overflow). They keep
//!    their place in the queue, and are executed when they have their reservation.
//! 2. If the blockage lasts, it rejects those that did not fit. That happens before the uploads
//!    that have memory would count as stalled.
//!
//! Not here: a connection on which all uploads wait shows nothing. Its proxy stays blocked until
//! the first of them gets memory, unless an earlier blockage has opened the overflow to it.

use std::time::Duration;

/// How often a connection is checked while an upload waits beside other streams.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// After this many checks without content, waiting uploads are rejected. The pause must be shorter
/// than the time that the shortest lease has left at its renewal, which is 1.3 seconds.
const MAX_SILENT_CHECKS: u32 = 7;

#[derive(Debug, Default)]
pub(crate) struct Blockage {
    /// The checks in a row without content, apart from those during a ping.
    silent_checks: u32,
    is_pinging: bool,
    received_bytes: u64,
}

/// What a connection must do after a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Remedy {
    Ping,
    Overflow,
    Reject,
}

impl Blockage {
    /// `received_bytes` is a total. `is_owed` means that the client could send on some uploads,
    /// while others wait for a window.
    pub(crate) fn check(&mut self, received_bytes: u64, is_owed: bool) -> Option<Remedy> {
        let is_silent =
            std::mem::replace(&mut self.received_bytes, received_bytes) == received_bytes;
        if !is_silent || !is_owed {
            self.silent_checks = 0;
            return None;
        }
        if self.is_pinging {
            return None;
        }

        self.silent_checks += 1;
        match self.silent_checks {
            1 => {
                self.is_pinging = true;
                Some(Remedy::Ping)
            }
            ..MAX_SILENT_CHECKS => Some(Remedy::Overflow),
            _ => {
                self.silent_checks = 0;
                Some(Remedy::Reject)
            }
        }
    }

    pub(crate) fn on_ping_acknowledged(&mut self) {
        self.is_pinging = false;
    }
}

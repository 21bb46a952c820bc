//! [`Uploads`]: one native connection's part of the [`RequestMemory`].

use kv_node::request_memory::{Exhausted, Login, RequestMemory, Reservation};
use wire::frame::FrameReader;

use crate::bounds::FREE_HELD_BYTES;

/// A [`FrameReader`] keeps a buffer of up to this size between requests.
const KEPT_BUFFER_BYTES: usize = 128 << 10;

#[derive(Debug)]
pub(crate) struct Uploads {
    memory: RequestMemory,
    /// Covers the read buffer, which has at most twice the bytes that have arrived.
    buffer: Reservation,
    /// The large requests that have no response yet, with their IDs.
    in_flight: Vec<(u64, Reservation)>,
    pub(crate) received_bytes: u64,
}

impl Uploads {
    pub(crate) fn new(memory: RequestMemory) -> Self {
        let buffer = memory.reserve(Login::Missing);
        Self { memory, buffer, in_flight: Vec::new(), received_bytes: 0 }
    }

    /// Charges the read buffer. `login` is called only if that buffer is large.
    pub(crate) fn charge_buffer(
        &mut self,
        reader: &FrameReader,
        login: impl FnOnce() -> Login,
    ) -> Result<(), Exhausted> {
        let free_bytes = if reader.has_partial() { FREE_HELD_BYTES } else { KEPT_BUFFER_BYTES };
        if reader.held_bytes() <= free_bytes {
            return self.buffer.resize(0);
        }

        let login = login();
        if login != self.buffer.login() {
            self.buffer = self.memory.reserve(login);
        }
        self.buffer.resize(reader.held_bytes())
    }

    /// Charges an admitted request until its [response](Self::release).
    pub(crate) fn charge_request(&mut self, id: u64, size_bytes: usize, login: Login) {
        self.in_flight.push((id, self.memory.charge(login, size_bytes)));
    }

    pub(crate) fn release(&mut self, id: u64) {
        if let Some(position) = self.in_flight.iter().position(|(other, _)| *other == id) {
            drop(self.in_flight.swap_remove(position));
        }
    }

    /// Returns whether the connection must wait for a response before it is read again.
    pub(crate) fn must_pause(&self) -> bool {
        !self.in_flight.is_empty() && self.memory.is_scarce()
    }

    pub(crate) fn has_large_buffer(&self) -> bool {
        !self.buffer.is_empty()
    }

    pub(crate) fn is_stalled(&mut self) -> bool {
        self.buffer.is_stalled(self.received_bytes)
    }
}

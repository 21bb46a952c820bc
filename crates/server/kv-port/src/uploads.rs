//! [`Uploads`]: one native connection's part of the [`RequestMemory`].
//!
//! The first [`FREE_HELD_BYTES`] of a frame are free, or fewer with narrow [`Buffers`]. The
//! connection is read further only as far as the frame has memory, so TCP holds the client back
//! while a request waits.

use std::io::{self, Read};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use kv_node::buffers::Buffers;
use kv_node::request_memory::{Exhausted, Login, RequestMemory, Reservation, max_wait};
use kv_proto::{HEADER_BYTES, RpcError};
use wire::codec;
use wire::frame::FrameReader;

use crate::bounds::FREE_HELD_BYTES;

#[derive(Debug)]
pub(crate) struct Uploads {
    memory: RequestMemory,
    buffers: Buffers,
    /// Makes the thread read this connection again.
    waker: Waker,
    /// The large request that is arriving.
    arriving: Option<Upload>,
    /// The large requests that have no response yet, with their IDs.
    in_flight: Vec<(u64, Reservation)>,
    /// The rest of a rejected request, which is read and dropped.
    skipped_bytes: usize,
    received_bytes: u64,
}

#[derive(Debug)]
pub(crate) struct Upload {
    id: u64,
    reservation: Reservation,
    began: Instant,
    timeout: Duration,
    /// How much of the timeout had passed when the last wait for memory ended.
    waited: Duration,
}

/// Whether a connection may be read.
#[derive(Debug)]
pub(crate) enum Permission {
    Granted,
    Pending,
    /// The request with this ID got no memory. The connection continues with the next one.
    Rejected(u64),
}

impl Uploads {
    pub(crate) fn new(memory: RequestMemory, buffers: Buffers, waker: Waker) -> Self {
        Self {
            memory,
            buffers,
            waker,
            arriving: None,
            in_flight: Vec::new(),
            skipped_bytes: 0,
            received_bytes: 0,
        }
    }

    /// Gets the memory for the next read, after `reader` has returned all complete frames. `login`
    /// is called only for a large request.
    pub(crate) fn prepare(
        &mut self,
        reader: &mut FrameReader,
        login: impl FnOnce() -> Login,
    ) -> Result<Permission, RpcError> {
        let reserved_bytes = self.arriving.as_ref().map_or(0, |it| it.reservation.bytes());
        let is_full = reader.unread().len() >= self.free_bytes().max(HEADER_BYTES + reserved_bytes);
        let Some((body_bytes, arrived)) = reader.partial_body().filter(|_| is_full) else {
            return Ok(Permission::Granted);
        };

        let upload = match &mut self.arriving {
            Some(upload) => upload,
            none => none.insert(Upload::begin(arrived, self.memory.reserve(login()))?),
        };
        if upload.reservation.is_waiting() {
            upload.waited = upload.began.elapsed();
        }

        let in_flight_bytes: usize = self.in_flight.iter().map(|(_, it)| it.bytes()).sum();
        let connection_bytes = in_flight_bytes + body_bytes;
        match upload.reservation.poll_upload(
            arrived.len(),
            body_bytes,
            connection_bytes,
            &self.waker,
        ) {
            Poll::Ready(Ok(())) => {
                reader.resize_buffer(HEADER_BYTES + upload.reservation.bytes());
                Ok(Permission::Granted)
            }
            Poll::Pending if Instant::now() < upload.waits_until() => Ok(Permission::Pending),
            Poll::Pending | Poll::Ready(Err(Exhausted)) => {
                let id = upload.id;
                self.arriving = None;
                self.skipped_bytes = body_bytes - arrived.len();
                reader.clear();
                Ok(Permission::Rejected(id))
            }
        }
    }

    /// Reads once. Returns the number of bytes; 0 at the end of the stream.
    pub(crate) fn read(
        &mut self,
        reader: &mut FrameReader,
        stream: &mut impl Read,
    ) -> io::Result<usize> {
        if self.skipped_bytes > 0 {
            return self.skip(stream);
        }

        // The reader enlarges a buffer that a read has filled.
        let count = if self.buffers == Buffers::Narrow && self.arriving.is_none() {
            let space = self.free_bytes().saturating_sub(reader.unread().len()).max(1);
            reader.fill(&mut stream.take(space as u64))?
        } else {
            reader.fill(stream)?
        };
        self.received_bytes += count as u64;
        Ok(count)
    }

    fn free_bytes(&self) -> usize {
        self.buffers.limit(FREE_HELD_BYTES)
    }

    #[cold]
    fn skip(&mut self, stream: &mut impl Read) -> io::Result<usize> {
        let mut dropped = [0; 16 << 10];
        let space = self.skipped_bytes.min(dropped.len());

        let count = stream.read(&mut dropped[..space])?;
        self.skipped_bytes -= count;
        Ok(count)
    }

    /// Returns the upload of the frame that has just been completed, if that is a large one.
    pub(crate) fn finish(&mut self) -> Option<Upload> {
        self.arriving.take()
    }

    /// Frees the buffer of a large frame that `reader` has returned.
    pub(crate) fn trim(&self, reader: &mut FrameReader) {
        let is_idle = self.arriving.is_none() && !reader.has_partial();
        if is_idle && reader.held_bytes() > self.free_bytes() {
            reader.resize_buffer(self.free_bytes());
        }
    }

    /// Keeps the memory of an admitted request until its [response](Self::release).
    pub(crate) fn keep(&mut self, upload: Upload) {
        self.in_flight.push((upload.id, upload.reservation));
    }

    pub(crate) fn release(&mut self, id: u64) {
        if let Some(position) = self.in_flight.iter().position(|(other, _)| *other == id) {
            drop(self.in_flight.swap_remove(position));
        }
    }

    /// Returns whether a large request is incomplete.
    pub(crate) fn is_in_progress(&self) -> bool {
        self.arriving.is_some()
    }

    /// Returns when the request that waits for memory must be rejected.
    pub(crate) fn waits_until(&self) -> Option<Instant> {
        self.arriving.as_ref().filter(|it| it.reservation.is_waiting()).map(Upload::waits_until)
    }

    pub(crate) fn is_stalled(&mut self) -> bool {
        self.arriving.as_mut().is_some_and(|it| it.reservation.is_stalled(self.received_bytes))
    }
}

impl Upload {
    /// `arrived` is the beginning of the request's body.
    fn begin(arrived: &[u8], reservation: Reservation) -> Result<Self, RpcError> {
        // Every request begins with these two fields.
        let ((id, timeout_millis), _): ((u64, u32), _) = codec::decode(arrived)?;

        let timeout = Duration::from_millis(timeout_millis.into());
        Ok(Self { id, reservation, began: Instant::now(), timeout, waited: Duration::ZERO })
    }

    /// Returns what the wait for memory has left of the request's timeout.
    pub(crate) fn remaining_millis(&self) -> u32 {
        let remaining = self.timeout.saturating_sub(self.waited);
        u32::try_from(remaining.as_micros().div_ceil(1000)).unwrap_or(u32::MAX)
    }

    fn waits_until(&self) -> Instant {
        self.began + max_wait(self.timeout)
    }
}

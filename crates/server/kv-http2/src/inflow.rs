//! [`Inflow`]: flow control for the content of requests, which keeps it within the node's budget.
//!
//! A client may send whatever its windows allow (RFC 9113, section 6.9), so each window is a
//! promise of memory.
//!
//! * A stream begins with the *initial* window, and gets more only when it has a reservation. So an
//!   upload that waits for memory stops by itself, and the connection is still read.
//! * The connection's window is renewed whatever its streams do, so that no stream holds up another
//!   one. Its first 64 KiB are free, and the budget covers the rest.
//! * Content without a reservation is *uncovered*. Many streams could pile it up through their
//!   initial windows. So if there is too much, the initial window becomes *narrow*: it then admits
//!   only small requests, which need no reservation. The client learns that before the connection's
//!   window is renewed again.
//! * A window cannot be taken back, but a large one is harmless while the initial window is narrow.
//!   So a connection that *rests* becomes narrow too, and returns its part of the budget.
//! * Once its waiting uploads have [blocked](crate::blockage) a connection, they also get a window
//!   for what fits into the node's overflow.
//!
//! Outside the budget, a connection therefore holds at most [`MAX_UNCOVERED_BYTES`], one free
//! window, and a small request for each stream.
//!
//! A narrow initial window makes every larger request take another round trip. So it is permanent
//! only on a connection with narrow [`Buffers`], of which a node has too many for that allowance.

use std::task::{Poll, Waker};

use kv_node::buffers::{Buffers, NARROW_BUFFER_BYTES};
use kv_node::request_memory::{
    Exhausted, Login, Overflow, RequestMemory, Reservation, SMALL_REQUEST_BYTES,
    UNRESERVED_UPLOAD_BYTES, Window,
};

use crate::blockage::{Blockage, Remedy};
use crate::frame::MAX_PAYLOAD_BYTES;

/// Every window has this size until its receiver says otherwise.
pub(crate) const DEFAULT_WINDOW_BYTES: usize = 65_535;

const MAX_CONNECTION_WINDOW_BYTES: usize = 16 << 20;

/// A client that its window holds back gets this many times as much in the next round trip.
const WINDOW_GROWTH: usize = 4;

/// Beyond this much uncovered content, the initial window is narrow.
const MAX_UNCOVERED_BYTES: usize = 64 << 10;

/// Requests of up to this size are ranked apart from larger ones, so that they do not queue behind
/// the uploads of their own connection.
const MODEST_REQUEST_BYTES: usize = 64 << 10;

/// The requests of one connection.
#[derive(Debug)]
pub(crate) struct Inflow {
    budget: RequestMemory,
    buffers: Buffers,
    /// The bytes that the client may still send on all streams together.
    window_bytes: usize,
    /// Covers what that window has beyond the default.
    extra_window: Window,
    is_narrow: bool,
    /// What the client sends in one round trip.
    bytes_per_round: usize,
    /// The client has sent less than a default window between two checks, and since.
    is_resting: bool,
    bytes_since_check: usize,
    /// What the client may have sent before it learned of the narrow window (section 6.9.3).
    tolerated_bytes: usize,
    /// The sum over all streams.
    usage: Usage,
    /// The bytes that have arrived of large requests. Streams take turns, so only their sum shows
    /// whether the client has stalled.
    uploaded_bytes: u64,
    /// The part of those that belongs to requests beyond the modest size.
    uploaded_large_bytes: u64,
    blockage: Blockage,
    /// The connection was blocked once. A proxy stays one, so its later bursts need not pause.
    may_overflow: bool,
}

/// The request of one stream.
#[derive(Debug, Default)]
pub(crate) struct Upload {
    pub(crate) login: Login,
    /// The unread content, and what the stream's task holds.
    content_bytes: usize,
    /// The size that the task expects its current message to have.
    wanted_bytes: usize,
    /// The same, but 0 between two messages.
    arriving_bytes: usize,
    /// Created on demand: most requests are small.
    reservation: Option<Reservation>,
    /// Covers what the reservation lacks while it waits.
    overflow: Option<Overflow>,
    /// The stream's window minus the initial one.
    window_offset: isize,
}

#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    uncovered_bytes: usize,
    /// Reserved bytes that have not arrived.
    expected_bytes: usize,
    modest_bytes: usize,
    large_bytes: usize,
    waiting_streams: usize,
}

/// The client has sent more than a stream's window allows.
#[derive(Debug)]
pub(crate) struct WindowExceeded;

// The connection as a whole.
impl Inflow {
    pub(crate) fn new(budget: RequestMemory, buffers: Buffers) -> Self {
        Self {
            extra_window: budget.window(),
            budget,
            buffers,
            window_bytes: DEFAULT_WINDOW_BYTES,
            is_narrow: false,
            bytes_per_round: 0,
            is_resting: false,
            bytes_since_check: 0,
            tolerated_bytes: 0,
            usage: Usage::default(),
            uploaded_bytes: 0,
            uploaded_large_bytes: 0,
            blockage: Blockage::default(),
            may_overflow: false,
        }
    }

    /// Returns whether the connection may hold a part of the budget.
    pub(crate) fn may_hold_memory(&self) -> bool {
        let Usage { modest_bytes, large_bytes, .. } = self.usage;
        modest_bytes + large_bytes > SMALL_REQUEST_BYTES || self.extra_window.bytes() > 0
    }

    pub(crate) fn has_waiting_uploads(&self) -> bool {
        self.usage.waiting_streams > 0
    }

    pub(crate) fn may_overflow(&self) -> bool {
        self.may_overflow
    }

    /// Must be called at [intervals](crate::blockage::CHECK_INTERVAL) while uploads wait, with
    /// those whose task waits for content.
    pub(crate) fn check_blockage<'u>(
        &mut self,
        uploads: impl Iterator<Item = &'u Upload>,
    ) -> Option<Remedy> {
        let mut stopped_bytes = 0;
        let mut owed_bytes = 0;
        for upload in uploads {
            let largest_bytes =
                if upload.is_stopped() { &mut stopped_bytes } else { &mut owed_bytes };
            *largest_bytes = upload.arriving_bytes.max(*largest_bytes);
        }

        // A blockage takes an upload that is stopped, and another one that could arrive.
        let smaller_bytes = stopped_bytes.min(owed_bytes);

        // The modest requests of a proxy's other clients overtake large ones, and prove nothing.
        let are_both_large = smaller_bytes > MODEST_REQUEST_BYTES;
        let received_bytes =
            if are_both_large { self.uploaded_large_bytes } else { self.uploaded_bytes };

        let remedy = self.blockage.check(received_bytes, smaller_bytes > SMALL_REQUEST_BYTES);
        self.may_overflow |= remedy == Some(Remedy::Overflow);
        remedy
    }

    pub(crate) fn on_ping_acknowledged(&mut self) {
        self.blockage.on_ping_acknowledged();
    }

    /// Counts a frame against the connection's window.
    pub(crate) fn on_frame(&mut self, payload_bytes: usize) {
        self.window_bytes = self.window_bytes.saturating_sub(payload_bytes);
        self.bytes_since_check = self.bytes_since_check.saturating_add(payload_bytes);
        self.is_resting &= self.bytes_since_check < DEFAULT_WINDOW_BYTES;
    }

    /// Must be called at intervals, while the connection [may hold memory](Self::may_hold_memory).
    pub(crate) fn check_rest(&mut self) {
        self.is_resting = std::mem::take(&mut self.bytes_since_check) < DEFAULT_WINDOW_BYTES;
    }

    /// Returns the new initial window, if it has to change.
    pub(crate) fn adapt_initial_window(&mut self) -> Option<usize> {
        let Usage { uncovered_bytes, waiting_streams, .. } = self.usage;
        let has_backlog = if self.is_narrow {
            waiting_streams > 0 || uncovered_bytes >= UNRESERVED_UPLOAD_BYTES
        } else {
            uncovered_bytes > MAX_UNCOVERED_BYTES
        };

        let extra_bytes = if self.is_resting { 0 } else { self.extra_window.bytes() };
        let is_window_covered = self.window_bytes <= DEFAULT_WINDOW_BYTES + extra_bytes;

        let must_be_narrow = has_backlog || !is_window_covered || self.buffers == Buffers::Narrow;
        if must_be_narrow == self.is_narrow {
            return None;
        }

        self.is_narrow = must_be_narrow;
        self.tolerated_bytes = if self.is_narrow { self.window_bytes } else { 0 };
        Some(self.initial_window_bytes())
    }

    /// Returns the budget of the connection's window, if the client rests. The client must have
    /// acknowledged all settings, so that nothing is in flight under a wider initial window.
    pub(crate) fn release_resting_window(&mut self) {
        if self.is_resting && self.usage.uncovered_bytes <= MAX_UNCOVERED_BYTES {
            self.tolerated_bytes = self.tolerated_bytes.min(DEFAULT_WINDOW_BYTES);
            self.extra_window.resize(0);
        }
    }

    /// Returns by how much to extend the connection's window now. The window follows what the
    /// client sends in a round trip, so that a distant client can fill its link.
    pub(crate) fn extend_connection(
        &mut self,
        login: Login,
        bytes_per_round: usize,
        has_output: bool,
    ) -> Option<usize> {
        self.bytes_per_round = bytes_per_round;

        let may_grow = login == Login::Valid && !self.is_resting;
        let mut wanted_bytes = DEFAULT_WINDOW_BYTES;
        if may_grow {
            let needed_bytes = self.usage.expected_bytes.max(WINDOW_GROWTH * bytes_per_round);
            wanted_bytes = needed_bytes.clamp(DEFAULT_WINDOW_BYTES, MAX_CONNECTION_WINDOW_BYTES);

            // While the initial window is narrow, uncovered content stands in for the used window.
            let is_kept = self.is_narrow && self.buffers == Buffers::Wide;
            let kept_bytes = if is_kept { self.extra_window.bytes() } else { 0 };
            let extra_bytes = wanted_bytes.max(self.window_bytes) - DEFAULT_WINDOW_BYTES;
            self.extra_window.resize(extra_bytes.max(kept_bytes));
        }

        let size_bytes = wanted_bytes.min(DEFAULT_WINDOW_BYTES + self.extra_window.bytes());
        let more_bytes = size_bytes.saturating_sub(self.window_bytes);

        // An update is cheap if it leaves with other output. Alone, it costs both sides a wakeup.
        let min_bytes = if has_output { size_bytes / 4 } else { size_bytes / 2 };
        if more_bytes < min_bytes {
            return None;
        }
        self.window_bytes = size_bytes;
        Some(more_bytes)
    }

    fn initial_window_bytes(&self) -> usize {
        if self.is_narrow { SMALL_REQUEST_BYTES } else { DEFAULT_WINDOW_BYTES }
    }
}

// One stream.
impl Inflow {
    /// Counts a frame against the stream's window.
    pub(crate) fn on_stream_frame(
        &mut self,
        upload: &mut Upload,
        payload_bytes: usize,
    ) -> Result<(), WindowExceeded> {
        let excess_bytes = payload_bytes.saturating_sub(self.window_of(upload));
        self.tolerated_bytes =
            self.tolerated_bytes.checked_sub(excess_bytes).ok_or(WindowExceeded)?;
        upload.window_offset -= payload_bytes.cast_signed();

        // The size of a request is unknown at its first frame, but a large request fills that.
        if upload.wanted_bytes > SMALL_REQUEST_BYTES || payload_bytes == MAX_PAYLOAD_BYTES {
            self.uploaded_bytes += payload_bytes as u64;
        }
        if upload.arriving_bytes > MODEST_REQUEST_BYTES {
            self.uploaded_large_bytes += payload_bytes as u64;
        }
        Ok(())
    }

    /// Returns by how much to extend the window of a stream whose task waits for content.
    pub(crate) fn extend_stream(&mut self, upload: &mut Upload) -> Option<usize> {
        let initial_bytes = self.initial_window_bytes();
        let allowed_bytes = initial_bytes.max(upload.covered_bytes());
        let size_bytes = allowed_bytes.checked_sub(upload.content_bytes).filter(|it| *it > 0)?;

        let offset = size_bytes.cast_signed() - initial_bytes.cast_signed();
        let more_bytes = usize::try_from(offset - upload.window_offset).ok()?;

        // Small updates are left out, unless the client is about to need them.
        let min_bytes = (initial_bytes / 4).min(self.window_of(upload)).max(1);
        if more_bytes < min_bytes {
            return None;
        }
        upload.window_offset = offset;
        Some(more_bytes)
    }

    /// Notes the size of a message that is still arriving, and reserves for it if that is due.
    pub(crate) fn poll_expect(
        &mut self,
        upload: &mut Upload,
        bytes: usize,
        waker: &Waker,
    ) -> Poll<Result<(), Exhausted>> {
        upload.arriving_bytes = bytes;

        // An announced length costs nothing, until the client has sent enough or cannot send more.
        let is_due = self.usage.uncovered_bytes >= UNRESERVED_UPLOAD_BYTES
            || self.is_narrow
            || upload.reserved_bytes() > 0
            || upload.is_waiting();
        if is_due {
            // A client that sends quickly needs fewer steps, each of which takes a round trip.
            let arrived_bytes = upload.content_bytes.max(2 * self.bytes_per_round);
            return self.poll_reserve(upload, arrived_bytes, bytes, waker);
        }

        self.change(upload, |upload| upload.wanted_bytes = bytes);
        Poll::Ready(Ok(()))
    }

    /// Reserves a message of `bytes`, or a part that is in proportion to `arrived_bytes`.
    pub(crate) fn poll_reserve(
        &mut self,
        upload: &mut Upload,
        arrived_bytes: usize,
        bytes: usize,
        waker: &Waker,
    ) -> Poll<Result<(), Exhausted>> {
        if bytes <= upload.reserved_bytes().max(SMALL_REQUEST_BYTES) {
            return Poll::Ready(Ok(()));
        }

        self.usage.subtract(upload.usage());
        let similar_bytes = if bytes <= MODEST_REQUEST_BYTES {
            self.usage.modest_bytes
        } else {
            self.usage.large_bytes
        };

        upload.wanted_bytes = bytes;
        let reservation =
            upload.reservation.get_or_insert_with(|| self.budget.reserve(upload.login));
        let polled = reservation.poll_upload(arrived_bytes, bytes, similar_bytes + bytes, waker);

        let missing_bytes = upload.arriving_bytes.saturating_sub(reservation.bytes());
        if polled.is_pending() && self.may_overflow {
            upload.overflow.get_or_insert_with(|| self.budget.overflow()).try_grow(missing_bytes);
        } else if let Some(overflow) = &mut upload.overflow {
            overflow.shrink(missing_bytes);
        }

        self.usage.add(upload.usage());

        // A new client may send a default window before it has the settings. Thousands of those
        // cannot wait.
        let is_unaffordable =
            self.buffers == Buffers::Narrow && upload.usage().uncovered_bytes > NARROW_BUFFER_BYTES;
        if polled.is_pending() && is_unaffordable {
            self.release(upload, 0, false);
            return Poll::Ready(Err(Exhausted));
        }
        polled
    }

    /// Counts more content.
    pub(crate) fn hold(&mut self, upload: &mut Upload, bytes: usize) {
        self.change(upload, |upload| upload.content_bytes += bytes);
    }

    /// Counts less content, and gives up any wait. The reservation keeps what the client may still
    /// send beyond the initial window, unless no more content is accepted.
    pub(crate) fn release(&mut self, upload: &mut Upload, bytes: usize, expects_more: bool) {
        let granted_bytes = if expects_more { upload.window_offset.max(0) } else { 0 };

        self.change(upload, |upload| {
            upload.content_bytes -= bytes;
            let kept_bytes = upload.content_bytes + granted_bytes.cast_unsigned();
            if let Some(reservation) = &mut upload.reservation {
                reservation.shrink(kept_bytes);
                if let Some(overflow) = &mut upload.overflow {
                    overflow.shrink(kept_bytes.saturating_sub(reservation.bytes()));
                }
            }
            upload.wanted_bytes = upload.reserved_bytes();
        });
    }

    /// Stops counting a stream that has ended.
    pub(crate) fn forget(&mut self, upload: &Upload) {
        self.usage.subtract(upload.usage());
    }

    pub(crate) fn is_stalled(&self, upload: &mut Upload) -> bool {
        upload.reservation.as_mut().is_some_and(|it| it.is_stalled(self.uploaded_bytes))
    }

    fn window_of(&self, upload: &Upload) -> usize {
        self.initial_window_bytes().saturating_add_signed(upload.window_offset)
    }

    fn change(&mut self, upload: &mut Upload, change: impl FnOnce(&mut Upload)) {
        self.usage.subtract(upload.usage());
        change(upload);
        self.usage.add(upload.usage());
    }
}

impl Upload {
    pub(crate) fn content_bytes(&self) -> usize {
        self.content_bytes
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.reservation.as_ref().is_some_and(Reservation::is_waiting)
    }

    /// Returns whether the rest of the message gets no window for lack of memory.
    pub(crate) fn is_stopped(&self) -> bool {
        self.is_waiting() && self.arriving_bytes > self.receivable_bytes()
    }

    fn reserved_bytes(&self) -> usize {
        self.reservation.as_ref().map_or(0, Reservation::bytes)
    }

    fn receivable_bytes(&self) -> usize {
        self.reserved_bytes() + self.overflow.as_ref().map_or(0, Overflow::bytes)
    }

    /// Includes the free allowance, so that a client can always send what follows a message.
    fn covered_bytes(&self) -> usize {
        self.receivable_bytes() + SMALL_REQUEST_BYTES
    }

    fn usage(&self) -> Usage {
        let size_bytes = self.content_bytes.max(self.wanted_bytes);
        let is_modest = size_bytes <= MODEST_REQUEST_BYTES;
        Usage {
            uncovered_bytes: self.content_bytes.saturating_sub(self.covered_bytes()),
            expected_bytes: self.receivable_bytes().saturating_sub(self.content_bytes),
            modest_bytes: if is_modest { size_bytes } else { 0 },
            large_bytes: if is_modest { 0 } else { size_bytes },
            waiting_streams: self.is_waiting().into(),
        }
    }
}

impl Usage {
    fn add(&mut self, other: Self) {
        self.combine(other, |sum, part| sum + part);
    }

    fn subtract(&mut self, other: Self) {
        self.combine(other, |sum, part| sum - part);
    }

    fn combine(&mut self, other: Self, operation: impl Fn(usize, usize) -> usize) {
        *self = Self {
            uncovered_bytes: operation(self.uncovered_bytes, other.uncovered_bytes),
            expected_bytes: operation(self.expected_bytes, other.expected_bytes),
            modest_bytes: operation(self.modest_bytes, other.modest_bytes),
            large_bytes: operation(self.large_bytes, other.large_bytes),
            waiting_streams: operation(self.waiting_streams, other.waiting_streams),
        };
    }
}

//! [`List`]: sends a range of any length with the memory of one page.
//!
//! A *page* is the key-value pairs of one read from the store; [`Pages`] is the cursor that reads
//! them. A page is encoded in *pieces*. [`PacedSender`] passes a long piece to the connection in
//! *slices*, which are small copies.
//!
//! The memory for responses is *plentiful* while more than half of it is free. It is *contended*
//! while it is not plentiful and reads are waiting.
//!
//! The revision is pinned, so a page can be dropped and read again, with the same result. That is
//! used twice:
//!
//! * A message of gRPC begins with its length, so all pages are measured first. They are kept for
//!   sending while memory is plentiful, and read a second time otherwise.
//! * While other reads wait for memory, a list with a slow client gives up its pages. It continues
//!   at the same byte when the client does.
//!
//! A list that waits for a page keeps other pages only while memory is
//! [plentiful](ResponseMemory::is_plentiful), so lists cannot deadlock.

use std::collections::VecDeque;
use std::time::Duration;

use hyper::body::Bytes;
use kv_node::memory::{Charge, ResponseMemory};
use kv_proto::{KeyValue, RangeReply};
use prost::Message;
use tokio::time::Instant;

use super::convert::{key_value, signed};
use super::delivery::PacedSender;
use super::format::Format;
use super::messages::{self, RangeResponse, RangeStreamResponse, ResponseHeader};
use super::ranges::Pages;
use super::status::{RESPONSE_TOO_LONG, Result};
use super::{grpc, to_json};
use crate::calls::Calls;
use crate::node::Node;

/// The size at which a piece ends. With the pair that crosses this limit, a piece usually fits two
/// slices, and is then sent without another copy.
const PIECE_BYTES: usize = 44 << 10;

/// The memory of a pair besides its key and value: an estimate.
const PAIR_BYTES: usize = 256;

/// The number of pairs in the first message of a stream, so that its client can begin immediately.
const FIRST_MESSAGE_PAIRS: usize = 10;

/// How long a client may leave a slice unread before its pages go to waiting reads.
const STALL_TIMEOUT: Duration = Duration::from_millis(250);

/// How long a client that reads, but slowly, may keep a page from waiting reads.
const MAX_HOLD_TIME: Duration = Duration::from_secs(2);

const RANGE_RESPONSE: &str = "etcdserverpb.RangeResponse";

/// A range whose first page was read.
pub(super) struct List {
    header: ResponseHeader,
    count: i64,
    /// Reads the first page that is not sent completely.
    unsent: Pages,
    /// That page and those after it, as far as they are in memory.
    kept: VecDeque<Page>,
}

struct Page {
    pairs: Vec<messages::KeyValue>,
    /// The client's limit, or the end of the page, has left out pairs.
    more: bool,
    /// Reads the pages after this one.
    rest: Pages,
    charge: Charge,
}

/// How a list is encoded.
#[derive(Clone, Copy)]
enum Form {
    /// One message of gRPC, with this length.
    Message(u32),
    /// One JSON object.
    Object,
    /// The messages of `RangeStream`.
    Stream,
}

/// How much of the first unsent page was sent.
#[derive(Clone, Copy, Default)]
struct SendProgress {
    /// Whether there were pages before it.
    is_later_page: bool,
    /// The pairs of complete pieces.
    pairs: usize,
    /// The bytes of the next piece.
    bytes: usize,
}

/// Estimates the memory of these pairs.
pub(super) fn size_bytes(pairs: &[KeyValue]) -> usize {
    pairs.iter().map(|pair| PAIR_BYTES + pair.key.len() + pair.value.len()).sum()
}

impl List {
    /// Begins with the page that `pages` has [read](Pages::read) first.
    pub(super) fn new(
        header: ResponseHeader,
        pages: Pages,
        first: RangeReply,
        memory: &ResponseMemory,
    ) -> Self {
        let count = signed(first.count);
        Self {
            header,
            count,
            kept: [Page::new(pages.clone(), first, memory)].into(),
            unsent: pages,
        }
    }

    /// Sends the list as a single response.
    pub(super) async fn send_whole<N: Node>(
        mut self,
        calls: &Calls<N>,
        sender: PacedSender<'_>,
    ) -> Result<()> {
        let form = match sender.responder.format() {
            Format::Grpc => Form::Message(self.measure(calls, sender.memory).await?),
            Format::Json(_) => Form::Object,
        };
        self.send(form, calls, sender).await
    }

    pub(super) async fn send_stream<N: Node>(
        self,
        calls: &Calls<N>,
        sender: PacedSender<'_>,
    ) -> Result<()> {
        self.send(Form::Stream, calls, sender).await
    }

    /// Returns the length of the response as one message.
    async fn measure<N: Node>(&mut self, calls: &Calls<N>, memory: &ResponseMemory) -> Result<u32> {
        let mut length = 0;
        let mut keeps = true;
        let mut page = self.next_page(calls, memory).await?;

        loop {
            let pairs = RangeResponse { kvs: page.pairs, ..RangeResponse::default() };
            length += pairs.encoded_len();
            page.pairs = pairs.kvs;
            let rest = page.rest.clone();
            let more = page.more;

            // The kept pages must be the first ones, without a gap. The last page is kept even if
            // memory is short, because the list then waits for no further page.
            keeps &= memory.is_plentiful() || !rest.continues;
            if keeps {
                self.kept.push_back(page);
            } else {
                drop(page);
            }

            if !rest.continues {
                length += self.head().encoded_len() + self.tail(more).encoded_len();
                return i32::try_from(length)
                    .map(i32::cast_unsigned)
                    .map_err(|_| RESPONSE_TOO_LONG);
            }

            if memory.is_contended() && !self.kept.is_empty() {
                // Other reads must not wait for the kept pages until the whole list is measured.
                self.kept.clear();
                keeps = false;
            }
            page = Page::read(rest, calls, memory).await?;
        }
    }

    async fn send<N: Node>(
        mut self,
        form: Form,
        calls: &Calls<N>,
        sender: PacedSender<'_>,
    ) -> Result<()> {
        let mut progress = SendProgress::default();
        while self.unsent.continues {
            let mut page = self.next_page(calls, sender.memory).await?;
            if self.send_page(&mut page, form, &mut progress, sender).await? {
                self.unsent = page.rest;
                progress = SendProgress { is_later_page: true, ..SendProgress::default() };
                if sender.memory.is_contended() {
                    self.kept.clear();
                }
            } else {
                // Other reads get the memory. The page is read again once the client has caught up.
                drop(page);
                self.kept.clear();
                sender.drained().await?;
            }
        }
        Ok(())
    }

    async fn next_page<N: Node>(
        &mut self,
        calls: &Calls<N>,
        memory: &ResponseMemory,
    ) -> Result<Page> {
        match self.kept.pop_front() {
            Some(page) => Ok(page),
            None => Page::read(self.unsent.clone(), calls, memory).await,
        }
    }

    /// Sends the rest of a page. Returns false if other reads need its memory first.
    async fn send_page(
        &self,
        page: &mut Page,
        form: Form,
        progress: &mut SendProgress,
        sender: PacedSender<'_>,
    ) -> Result<bool> {
        let turn_ends_at = Instant::now() + MAX_HOLD_TIME;
        let pairs_bytes = page.charge.bytes();
        loop {
            let (piece, end) = self.encode_piece(page, form, *progress);
            page.charge.set(pairs_bytes + piece.len());

            while progress.bytes < piece.len() {
                if !sender.wait_for_client(STALL_TIMEOUT).await? {
                    return Ok(false);
                }
                progress.bytes += sender.send_piece(&piece, progress.bytes).await?;
                let is_done = progress.bytes == piece.len() && end == page.pairs.len();
                if !is_done && sender.memory.is_contended() && Instant::now() >= turn_ends_at {
                    return Ok(false);
                }
            }

            if matches!(form, Form::Stream) {
                sender.responder.count_message();
            }
            progress.pairs = end;
            progress.bytes = 0;
            if end == page.pairs.len() {
                return Ok(true);
            }
        }
    }

    /// Encodes the next piece of a page. Returns it, and the index of the first pair after it.
    fn encode_piece(&self, page: &Page, form: Form, progress: SendProgress) -> (Bytes, usize) {
        let unsent = &page.pairs[progress.pairs..];
        let is_first = !progress.is_later_page && progress.pairs == 0;
        let count = match form {
            Form::Stream if is_first => unsent.len().min(FIRST_MESSAGE_PAIRS),
            Form::Stream => unsent.len(),
            Form::Message(_) | Form::Object => pairs_in_piece(unsent),
        };

        let is_last = !page.rest.continues && count == unsent.len();
        let tail = if is_last { self.tail(page.more) } else { RangeResponse::default() };
        let mut response = RangeResponse { kvs: unsent[..count].to_vec(), ..tail };

        let piece = match form {
            // Concatenated messages are one message with the fields of all.
            Form::Message(length) if is_first => {
                let head = self.head().encode_to_vec();
                [&grpc::prefix(length)[..], &head, &response.encode_to_vec()].concat().into()
            }
            Form::Message(_) => response.encode_to_vec().into(),
            Form::Object => {
                response.header = is_first.then(|| self.header.clone());
                let mut text = to_json::object(RANGE_RESPONSE, &response.encode_to_vec());

                // A piece has at least one pair. The array stays open towards the other pieces.
                if !is_last {
                    text.truncate(text.len() - "]}".len());
                }
                if !is_first {
                    text.replace_range(..r#"{"kvs":["#.len(), ",");
                }
                text.into()
            }
            Form::Stream => {
                // Only the last message has a header.
                response.header = is_last.then(|| self.header.clone());
                grpc::encode(&RangeStreamResponse { range_response: Some(response) })
            }
        };
        (piece, progress.pairs + count)
    }

    /// Returns the fields of the response that precede the pairs.
    fn head(&self) -> RangeResponse {
        RangeResponse { header: Some(self.header.clone()), ..RangeResponse::default() }
    }

    /// Returns the fields of the response that follow the pairs.
    fn tail(&self, more: bool) -> RangeResponse {
        RangeResponse { more, count: self.count, ..RangeResponse::default() }
    }
}

impl Page {
    fn new(mut pages: Pages, reply: RangeReply, memory: &ResponseMemory) -> Self {
        let charge = memory.charge(size_bytes(&reply.kvs));
        pages.advance(&reply);
        let pairs = reply.kvs.into_iter().map(key_value).collect();
        Self { pairs, more: reply.more, rest: pages, charge }
    }

    async fn read<N: Node>(
        mut pages: Pages,
        calls: &Calls<N>,
        memory: &ResponseMemory,
    ) -> Result<Self> {
        let (_, reply) = pages.read(calls).await?;
        Ok(Self::new(pages, reply, memory))
    }
}

/// Returns how many of the first pairs it takes to fill [`PIECE_BYTES`].
fn pairs_in_piece(pairs: &[messages::KeyValue]) -> usize {
    let mut bytes = 0;
    for (index, pair) in pairs.iter().enumerate() {
        bytes += PAIR_BYTES + pair.key.len() + pair.value.len();
        if bytes >= PIECE_BYTES {
            return index + 1;
        }
    }
    pairs.len()
}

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
//! * A message of gRPC begins with its length, so all pages are measured first. The first ones are
//!   kept for sending while memory is plentiful. The others are read a second time.
//! * While other reads wait for memory, a list with a slow client gives up its pages. It continues
//!   at the same byte when the client does.
//!
//! A list that waits for a page keeps other pages only while memory is
//! [plentiful](ResponseMemory::is_plentiful), so lists cannot deadlock.

use std::collections::VecDeque;
use std::ops::Range;
use std::pin::pin;
use std::time::Duration;

use etcd_messages::{RangeResponse, ResponseHeader};
use hyper::body::Bytes;
use kv_node::memory::{Charge, ResponseMemory};
use kv_proto::{KeyValue, RangeReply};
use prost::Message;
use prost::encoding::{self, WireType};
use tokio::time::{Instant, timeout};

use super::delivery::PacedSender;
use super::ranges::Pages;
use crate::calls::Calls;
use crate::etcd::basics::format::Format;
use crate::etcd::basics::status::{RESPONSE_TOO_LONG, Result};
use crate::etcd::encoding::convert::signed;
use crate::etcd::encoding::pair_fields::{self, encoded_bytes};
use crate::etcd::encoding::{grpc, to_json};
use crate::node::Node;

/// The maximum size of a piece of several pairs. It fits two slices, and so is sent without another
/// copy.
const PIECE_BYTES: usize = 63 << 10;

/// No further measured page is kept beyond this size, which covers a usual request for 500 objects.
/// Reading the page cache again costs about as much as the page faults of fresh memory.
const MAX_KEPT_BYTES: usize = 8 << 20;

/// The memory of a pair besides its key and value: an estimate.
const PAIR_BYTES: usize = 256;

/// The number of pairs in the first message of a stream, so that its client can begin immediately.
const FIRST_MESSAGE_PAIRS: usize = 10;

/// How long a client may leave a slice unread before its pages go to waiting reads.
const STALL_TIMEOUT: Duration = Duration::from_millis(250);

/// How long a client that reads, but slowly, may keep a page from waiting reads.
const MAX_HOLD_TIME: Duration = Duration::from_secs(2);

const RANGE_RESPONSE: &str = "etcdserverpb.RangeResponse";

/// The number of the field `RangeStreamResponse.range_response`.
const RESPONSE_FIELD: u32 = 1;

/// A range whose first page was read.
pub(crate) struct List {
    header: ResponseHeader,
    count: i64,
    /// Reads the first page that is not sent completely.
    unsent: Pages,
    /// That page and those after it, as far as they are in memory.
    kept: VecDeque<Page>,
}

struct Page {
    pairs: Vec<KeyValue>,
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
pub(crate) fn size_bytes(pairs: &[KeyValue]) -> usize {
    pairs.iter().map(|pair| PAIR_BYTES + pair.key.len() + pair.value.len()).sum()
}

impl List {
    /// Begins with the page that `pages` has [read](Pages::read) first.
    pub(crate) fn new(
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
    pub(crate) async fn send_whole<N: Node>(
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

    pub(crate) async fn send_stream<N: Node>(
        self,
        calls: &Calls<N>,
        sender: PacedSender<'_>,
    ) -> Result<()> {
        self.send(Form::Stream, calls, sender).await
    }

    /// Returns the length of the response as one message.
    async fn measure<N: Node>(&mut self, calls: &Calls<N>, memory: &ResponseMemory) -> Result<u32> {
        let mut length = self.head().encoded_len();
        let mut keeps = true;
        let mut page = self.next_page(calls, memory).await?;

        loop {
            keeps &= length < MAX_KEPT_BYTES;
            let rest = page.rest.clone();
            length += encoded_bytes(&page.pairs);
            if !rest.continues {
                length += self.tail(page.more).encoded_len();
            }

            // The rest of the range may be many times the limit, so it is not read.
            let checked_length = i32::try_from(length).map_err(|_| RESPONSE_TOO_LONG)?;

            // The kept pages must be the first ones, without a gap. The last page is kept even if
            // memory is short, because the list then waits for no further page.
            keeps &= memory.is_plentiful() || !rest.continues;
            if keeps {
                self.kept.push_back(page);
            } else {
                drop(page);
            }

            if !rest.continues {
                return Ok(checked_length.cast_unsigned());
            }

            // No read must wait for the kept pages. That includes this list's own, because the
            // limit can fall meanwhile.
            let mut next = pin!(Page::read(rest, calls, memory));
            page = loop {
                if memory.is_contended() && !self.kept.is_empty() {
                    self.kept.clear();
                    keeps = false;
                }
                if let Ok(page) = timeout(STALL_TIMEOUT, &mut next).await {
                    break page?;
                }
            };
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
            sender.wait_for_turn(pairs_bytes).await;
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

            if matches!(form, Form::Stream) && end == page.stream_message(*progress).end {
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
        let start = progress.pairs;
        let message = page.stream_message(progress);
        let count = match form {
            Form::Message(_) => pairs_within(&page.pairs[start..], PIECE_BYTES),
            // Base64 makes four bytes of three.
            Form::Object => pairs_within(&page.pairs[start..], PIECE_BYTES / 4 * 3),
            Form::Stream => pairs_within(&page.pairs[start..message.end], PIECE_BYTES),
        };
        let end = start + count;
        let is_first = !progress.is_later_page && start == 0;
        let is_last = page.ends_list_at(end);

        let mut piece = match form {
            Form::Message(length) if is_first => {
                [&grpc::prefix(length)[..], &self.head().encode_to_vec()].concat()
            }
            Form::Object if is_first => self.head().encode_to_vec(),
            Form::Stream if start == message.start => self.begin_stream_message(page, message),
            _ => Vec::new(),
        };

        // Concatenated messages are one message with the fields of all.
        let pairs = &page.pairs[start..end];
        let tail = if is_last { self.tail(page.more).encode_to_vec() } else { Vec::new() };
        piece.reserve_exact(encoded_bytes(pairs) + tail.len());
        pair_fields::encode(pairs, &mut piece);
        piece.extend(tail);

        if !matches!(form, Form::Object) {
            return (piece.into(), end);
        }

        // A piece has at least one pair. The array stays open towards the other pieces.
        let mut text = to_json::object(RANGE_RESPONSE, &piece);
        if !is_last {
            text.truncate(text.len() - "]}".len());
        }
        if !is_first {
            text.replace_range(..r#"{"kvs":["#.len(), ",");
        }
        (text.into(), end)
    }

    /// Returns the bytes that precede these pairs of a page in their message of `RangeStream`.
    fn begin_stream_message(&self, page: &Page, pairs: Range<usize>) -> Vec<u8> {
        // Only the last message has a header and a count.
        let is_last = page.ends_list_at(pairs.end);
        let head = if is_last { self.head().encode_to_vec() } else { Vec::new() };
        let tail_bytes = if is_last { self.tail(page.more).encoded_len() } else { 0 };
        let response_bytes = head.len() + encoded_bytes(&page.pairs[pairs]) + tail_bytes;

        let mut field = Vec::new();
        encoding::encode_key(RESPONSE_FIELD, WireType::LengthDelimited, &mut field);
        encoding::encode_varint(response_bytes as u64, &mut field);

        // A page is limited to much less than 4 GiB.
        let length = u32::try_from(field.len() + response_bytes).unwrap_or(u32::MAX);
        [&grpc::prefix(length)[..], &field, &head].concat()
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
        Self { pairs: reply.kvs, more: reply.more, rest: pages, charge }
    }

    async fn read<N: Node>(
        mut pages: Pages,
        calls: &Calls<N>,
        memory: &ResponseMemory,
    ) -> Result<Self> {
        let (_, reply) = pages.read(calls).await?;
        Ok(Self::new(pages, reply, memory))
    }

    /// Returns the indexes of the pairs in the message of `RangeStream` that is being sent.
    fn stream_message(&self, progress: SendProgress) -> Range<usize> {
        let all = self.pairs.len();
        let early = if progress.is_later_page { 0 } else { all.min(FIRST_MESSAGE_PAIRS) };
        if progress.pairs < early { 0..early } else { early..all }
    }

    /// Returns whether the list has no pair from this index on.
    fn ends_list_at(&self, index: usize) -> bool {
        !self.rest.continues && index == self.pairs.len()
    }
}

/// Returns how many of the first pairs fit into `max_bytes`. The first one always does.
fn pairs_within(pairs: &[KeyValue], max_bytes: usize) -> usize {
    let mut bytes = 0;
    for (index, pair) in pairs.iter().enumerate() {
        bytes += PAIR_BYTES + pair.key.len() + pair.value.len();
        if bytes > max_bytes {
            return index.max(1);
        }
    }
    pairs.len()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kv_node::memory::POLL_INTERVAL;
    use kv_proto::{Range, Revision};
    use tokio::time::sleep;

    use super::*;
    use crate::node::Unresponsive;

    fn first_of_two_pages() -> RangeReply {
        let pair = KeyValue {
            key: b"k1".to_vec().into(),
            value: vec![7; 1000].into(),
            create_revision: Revision::FRESH,
            mod_revision: Revision::FRESH,
            version: 1,
            lease: None,
        };
        RangeReply { kvs: vec![pair], count: 2, more: true, next_key: Some(b"k2".to_vec().into()) }
    }

    #[tokio::test]
    async fn a_list_gives_up_its_pages_if_memory_runs_short_while_it_waits_for_the_next() {
        let node = Arc::new(Unresponsive::default());
        let calls = Calls::new(Arc::clone(&node), Duration::from_hours(1));
        let memory = ResponseMemory::default();
        let pages = Pages::new(Range::prefix(b"k").into());
        let mut list = List::new(ResponseHeader::default(), pages, first_of_two_pages(), &memory);

        let run_short = async {
            node.admitted.notified().await;
            assert!(memory.used_bytes() > 1000, "the first page is kept");

            let others = memory.charge(memory.limit_bytes() / 2);
            let _second_page = memory.wait();
            while memory.used_bytes() > others.bytes() {
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            () = run_short => {}
            _ = list.measure(&calls, &memory) => unreachable!(),
            () = sleep(Duration::from_secs(30)) => panic!("the list waits for its own page"),
        }
    }
}

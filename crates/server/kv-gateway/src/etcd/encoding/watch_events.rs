//! Builds the responses of a watch from events that are encoded once for all watches.
//!
//! The events are the last field of a response, in protocol buffers and in JSON. So a response is
//! its other fields, which differ between watches, followed by shared bytes.

use etcd_messages::{EventType, WatchResponse};
use hyper::body::Bytes;
use kv_node::watches::SharedEvent;
use kv_proto::{Event, EventKind};
use prost::Message;

use super::convert::key_value;
use super::{grpc, to_json};
use crate::etcd::basics::format::Format;
use crate::etcd::basics::schema::Method;

/// From this size on, an event is a part of its own. Copying a smaller one costs less than a frame.
const PART_BYTES: usize = 4 << 10;

/// Encodes consecutive responses, which their connection then takes together.
pub(crate) struct Batch {
    format: Format,
    parts: Vec<Bytes>,
    /// The bytes after `parts`. Small gRPC messages share this buffer, and so an HTTP/2 frame.
    copied: Vec<u8>,
    responses: u64,
}

impl Batch {
    pub(crate) fn new(format: Format) -> Self {
        Self { format, parts: Vec::new(), copied: Vec::new(), responses: 0 }
    }

    /// Appends `response` with these events, of which there is at least one.
    pub(crate) fn push(&mut self, response: &WatchResponse, events: &[SharedEvent]) {
        self.responses += 1;
        match self.format {
            Format::Grpc => self.push_grpc(response, events),
            // One part for each line, because some clients take each HTTP chunk for a line.
            Format::Json(method) => {
                self.parts.push(Pieces::json(method, response).last(events).into());
            }
        }
    }

    fn push_grpc(&mut self, response: &WatchResponse, events: &[SharedEvent]) {
        let fields = || events.iter().map(|event| event.grpc(grpc_field));
        let length = response.encoded_len() + fields().map(Bytes::len).sum::<usize>();
        let shared_bytes: usize = fields().map(Bytes::len).filter(|it| *it >= PART_BYTES).sum();
        self.copied.reserve(grpc::PREFIX_BYTES + length - shared_bytes);

        // Responses are limited to much less than 4 GiB.
        self.copied.extend_from_slice(&grpc::prefix(u32::try_from(length).unwrap_or(u32::MAX)));
        // Encoding into a vector cannot fail.
        let _ = response.encode(&mut self.copied);

        for field in fields() {
            if field.len() < PART_BYTES {
                self.copied.extend_from_slice(field);
            } else {
                self.finish_part();
                self.parts.push(field.clone());
            }
        }
    }

    fn finish_part(&mut self) {
        if !self.copied.is_empty() {
            self.parts.push(std::mem::take(&mut self.copied).into());
        }
    }

    pub(crate) fn responses(&self) -> u64 {
        self.responses
    }

    pub(crate) fn into_parts(mut self) -> Vec<Bytes> {
        self.finish_part();
        self.parts
    }
}

/// Returns the parts of `response` with these events, of which there is at least one.
pub(crate) fn encode(
    format: Format,
    response: &WatchResponse,
    events: &[SharedEvent],
) -> Vec<Bytes> {
    let mut batch = Batch::new(format);
    batch.push(response, events);
    batch.into_parts()
}

/// Returns the memory of events, without their encodings.
pub(crate) fn size_bytes(events: &[SharedEvent]) -> usize {
    events.iter().map(SharedEvent::size_bytes).sum()
}

/// Returns the length of events in a response.
pub(crate) fn encoded_bytes(format: Format, events: &[SharedEvent]) -> usize {
    let length = |event: &SharedEvent| match format {
        Format::Grpc => event.grpc(grpc_field).len(),
        Format::Json(_) => event.json(json_object).len() + ",".len(),
    };
    events.iter().map(length).sum()
}

/// Encodes one response piece by piece.
#[derive(Clone)]
pub(crate) struct Pieces {
    format: Format,
    /// What comes before the next event.
    head: Vec<u8>,
}

impl Pieces {
    const JSON_END: &[u8] = b"}}\n";

    /// Begins `response` with events of this length. Returns `None` if gRPC has no such message.
    pub(crate) fn new(
        format: Format,
        response: &WatchResponse,
        events_bytes: usize,
    ) -> Option<Self> {
        if let Format::Json(method) = format {
            return Some(Self::json(method, response));
        }

        let length = i32::try_from(response.encoded_len() + events_bytes).ok()?.cast_unsigned();
        Some(Self { format, head: [&grpc::prefix(length)[..], &response.encode_to_vec()].concat() })
    }

    fn json(method: &'static Method, response: &WatchResponse) -> Self {
        let others = to_json::line(method, &response.encode_to_vec());
        // A comma is right, because every response has a header.
        let head = [others.strip_suffix(Self::JSON_END).unwrap_or(&others), br#","events":["#];
        Self { format: Format::Json(method), head: head.concat() }
    }

    /// Returns the piece with these events, of which there is at least one.
    pub(crate) fn next(&mut self, events: &[SharedEvent]) -> Vec<u8> {
        let mut piece = std::mem::take(&mut self.head);
        piece.reserve_exact(encoded_bytes(self.format, events) + Self::JSON_END.len());

        for event in events {
            match self.format {
                Format::Grpc => piece.extend_from_slice(event.grpc(grpc_field)),
                Format::Json(_) => {
                    piece.extend_from_slice(event.json(json_object));
                    piece.push(b',');
                }
            }
        }
        piece
    }

    /// As [`next`](Self::next), and ends the response.
    pub(crate) fn last(&mut self, events: &[SharedEvent]) -> Vec<u8> {
        let mut piece = self.next(events);
        if matches!(self.format, Format::Json(_)) {
            // The comma after the last event becomes the end of the array.
            piece.pop();
            piece.push(b']');
            piece.extend_from_slice(Self::JSON_END);
        }
        piece
    }
}

/// Encodes an event as a field of a response.
fn grpc_field(event: &Event) -> Bytes {
    WatchResponse { events: vec![message(event)], ..WatchResponse::default() }
        .encode_to_vec()
        .into()
}

fn json_object(event: &Event) -> Bytes {
    to_json::object("mvccpb.Event", &message(event).encode_to_vec()).into()
}

fn message(event: &Event) -> etcd_messages::Event {
    let kind = match event.kind {
        EventKind::Put => EventType::Put,
        EventKind::Delete => EventType::Delete,
    };
    etcd_messages::Event {
        r#type: kind as i32,
        kv: Some(key_value(event.kv.clone())),
        prev_kv: event.prev.clone().map(key_value),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use etcd_messages::ResponseHeader;
    use kv_proto::{KeyValue, Revision};

    use super::*;
    use crate::etcd::entry::json;

    #[test]
    fn the_parts_are_the_bytes_of_the_whole_response() {
        let pair = |value_bytes| KeyValue {
            key: b"key".as_slice().into(),
            value: vec![7; value_bytes].into(),
            create_revision: Revision::new(2),
            mod_revision: Revision::new(300),
            version: 4,
            lease: None,
        };
        let events = [(0, None), (9_000, Some(3)), (5_000, None), (1, None), (0, Some(9))];
        let events = events.map(|(bytes, previous)| {
            let kind = if bytes == 0 { EventKind::Delete } else { EventKind::Put };
            SharedEvent::new(Event::new(kind, pair(bytes), previous.map(pair)), Arc::default())
        });
        let method = json::method("/v3/watch").expect("it exists");

        for (watch_id, count) in (0..).zip(1..=events.len()) {
            let header = Some(ResponseHeader::default());
            let events = &events[..count];
            let fragment = watch_id % 2 == 1;
            let others = WatchResponse { header, watch_id, fragment, ..WatchResponse::default() };
            let messages = events.iter().map(|event| message(event)).collect();
            let whole = WatchResponse { events: messages, ..others.clone() };

            assert_eq!(encode(Format::Grpc, &others, events).concat(), grpc::encode(&whole));
            let line = to_json::line(method, &whole.encode_to_vec());
            assert_eq!(encode(Format::Json(method), &others, events), std::slice::from_ref(&line));

            for (format, expected) in
                [(Format::Grpc, grpc::encode(&whole)), (Format::Json(method), line)]
            {
                let mut pieces =
                    Pieces::new(format, &others, encoded_bytes(format, events)).unwrap();
                let each = events
                    .chunks(1)
                    .zip(1..)
                    .map(|(it, at)| if at == count { pieces.last(it) } else { pieces.next(it) });
                assert_eq!(each.collect::<Vec<_>>().concat(), expected);
            }
        }
    }
}

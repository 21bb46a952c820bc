//! Seeded property tests of HPACK, and of a session under any frames and any calls of its tasks.

use std::collections::BTreeMap;
use std::task::{Context, Poll, Waker};

use hyper::StatusCode;
use hyper::body::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;

use crate::frame::{
    self, DATA, END_HEADERS, END_STREAM, Frame, HEADERS, RST_STREAM, SETTINGS, StreamId,
    WINDOW_UPDATE,
};
use crate::hpack::{Decoder, Field};
use crate::seeded;
use crate::tests::{LIMITS, POST, frames};
use crate::{EndStream, Limits, Memory, Session};

static CONTENT: [u8; 200_000] = [0; 200_000];

/// What the client or a task does next. A `u32` first names a stream.
#[derive(Clone, Debug)]
enum Step {
    Open { is_last: bool },
    Send(u32, u16, bool),
    Reset(u32),
    Grant(u32, u32),
    GrantConnection(u32),
    SetWindow(u32),
    AnyFrame(u32, u8, u8, Vec<u8>),
    Fetch(usize),
    SocketFull,
    Read(u32),
    Respond(u32, usize),
    Finish(u32, bool),
    Message(u32, usize),
}

fn step() -> impl Strategy<Value = Step> {
    let id = || (0..5_u32).prop_map(|number| 2 * number + 1);
    prop_oneof![
        4 => any::<bool>().prop_map(|is_last| Step::Open { is_last }),
        3 => (id(), 0..=16_384_u16, any::<bool>()).prop_map(|(a, b, c)| Step::Send(a, b, c)),
        1 => id().prop_map(Step::Reset),
        3 => (id(), 1..99_000_u32).prop_map(|(id, bytes)| Step::Grant(id, bytes)),
        3 => (1..300_000_u32).prop_map(Step::GrantConnection),
        2 => (0..99_000_u32).prop_map(Step::SetWindow),
        1 => (0..9_u32, 0..11_u8, any::<u8>(), vec(any::<u8>(), 0..13))
            .prop_map(|(id, kind, flags, payload)| Step::AnyFrame(id, kind, flags, payload)),
        3 => (0..CONTENT.len()).prop_map(Step::Fetch),
        1 => Just(Step::SocketFull),
        2 => id().prop_map(Step::Read),
        6 => (id(), 1..CONTENT.len()).prop_map(|(id, bytes)| Step::Respond(id, bytes)),
        2 => (id(), any::<bool>()).prop_map(|(id, has_trailers)| Step::Finish(id, has_trailers)),
        2 => (id(), 1..20_000_usize).prop_map(|(id, bytes)| Step::Message(id, bytes)),
    ]
}

/// A session, and the windows as its client counts them.
struct Model {
    session: Session,
    last_stream: StreamId,
    window_bytes: i64,
    initial_bytes: i64,
    /// The window of each open stream, and the content that its task has sent but the client lacks.
    streams: BTreeMap<StreamId, (i64, usize)>,
    /// The bytes of the output that were checked.
    checked_bytes: usize,
}

impl Model {
    /// Returns `None` if the session closes the connection.
    fn send(&mut self, kind: u8, flags: u8, id: StreamId, payload: &[u8]) -> Option<()> {
        let mut input = Vec::new();
        let mut requests = Vec::new();
        frame::put(&mut input, kind, flags, id, payload);
        assert_eq!(self.session.receive(&input, &mut requests).ok()?, input.len());

        let number = || Frame::take(&mut input.as_slice()).unwrap().unwrap().number();
        match (kind, self.streams.get_mut(&id)) {
            (HEADERS, _) => self.last_stream = self.last_stream.max(id),
            (RST_STREAM, _) => _ = self.streams.remove(&id),
            (WINDOW_UPDATE, Some((window_bytes, _))) => *window_bytes += i64::from(number()),
            (WINDOW_UPDATE, None) if id == 0 => self.window_bytes += i64::from(number()),
            (SETTINGS, _) => {
                for setting in payload.as_chunks::<6>().0 {
                    let [0, 4, value @ ..] = *setting else { continue };
                    let change = i64::from(u32::from_be_bytes(value)) - self.initial_bytes;
                    self.initial_bytes += change;
                    self.streams.values_mut().for_each(|(window_bytes, _)| *window_bytes += change);
                }
            }
            _ => {}
        }

        self.streams.extend(requests.iter().map(|(id, _)| (*id, (self.initial_bytes, 0))));
        Some(())
    }

    /// Checks that new content fits the windows, and belongs to an open stream.
    fn check_output(&mut self) {
        let mut output = &self.session.output()[self.checked_bytes..];
        while let Some(frame) = Frame::take(&mut output).unwrap() {
            if frame.kind == DATA && !frame.payload.is_empty() {
                let (window_bytes, owed_bytes) = self.streams.get_mut(&frame.stream).unwrap();
                *owed_bytes = owed_bytes.checked_sub(frame.payload.len()).unwrap();
                for window_bytes in [window_bytes, &mut self.window_bytes] {
                    *window_bytes -= i64::try_from(frame.payload.len()).unwrap();
                    assert!(*window_bytes >= 0, "content beyond a window");
                }
            }
            if frame.kind == RST_STREAM || frame.kind <= HEADERS && frame.has(END_STREAM) {
                self.streams.remove(&frame.stream);
            }
        }

        assert_eq!(output, Vec::<u8>::new());
        self.checked_bytes = self.session.output().len();
    }

    fn take(&mut self, step: Step) -> Option<()> {
        let is_sent = |id| self.streams.get(&id).is_some_and(|(_, owed_bytes)| *owed_bytes == 0);
        match step {
            Step::Open { is_last } => {
                let id = (self.last_stream + 1) | 1;
                self.send(HEADERS, END_HEADERS | u8::from(is_last), id, POST)?;
            }
            // These would only close the connection.
            Step::Send(id, ..) | Step::Reset(id) | Step::Grant(id, _) if id > self.last_stream => {}
            Step::Send(id, bytes, is_last) => {
                self.send(DATA, is_last.into(), id, &CONTENT[..bytes.into()])?;
            }
            Step::Reset(id) => self.send(RST_STREAM, 0, id, &[0; 4])?,
            Step::Grant(id, bytes) => self.send(WINDOW_UPDATE, 0, id, &bytes.to_be_bytes())?,
            Step::GrantConnection(bytes) => self.send(WINDOW_UPDATE, 0, 0, &bytes.to_be_bytes())?,
            Step::SetWindow(bytes) => {
                self.send(SETTINGS, 0, 0, &[&[0, 4], bytes.to_be_bytes().as_slice()].concat())?;
            }
            Step::AnyFrame(id, kind, flags, payload) => self.send(kind, flags, id, &payload)?,
            Step::Fetch(bytes) => {
                let bytes = bytes.min(self.checked_bytes);
                self.checked_bytes -= bytes;
                self.session.on_written(bytes);
            }
            Step::SocketFull if self.checked_bytes > 0 => self.session.on_socket_full(),
            Step::Read(id) => {
                let read = self.session.poll_data(id, 0, &Context::from_waker(Waker::noop()));
                if let Poll::Ready(Some(Ok(content))) = read {
                    self.session.release(id, content.len());
                }
            }
            Step::Respond(id, bytes) if is_sent(id) => {
                self.streams.get_mut(&id)?.1 = bytes;
                self.session.send_fields(id, Some(StatusCode::OK), [], EndStream::No);
                self.session.send_data(id, Bytes::from_static(&CONTENT[..bytes]));
            }
            Step::Finish(id, true) if is_sent(id) => {
                self.session.send_fields(id, None, [], EndStream::Yes);
            }
            Step::Finish(id, false) if is_sent(id) => self.session.send_end(id),
            Step::Message(id, bytes) if is_sent(id) => {
                if self.session.send_message(id, &CONTENT[..bytes]) {
                    self.streams.get_mut(&id)?.1 = bytes;
                }
            }
            Step::SocketFull | Step::Respond(..) | Step::Finish(..) | Step::Message(..) => {}
        }

        self.check_output();
        Some(())
    }

    fn run(&mut self, steps: Vec<Step>) -> Option<()> {
        let opening = [Step::SetWindow(1 << 24), Step::GrantConnection(1 << 24)];
        steps.into_iter().chain(opening).try_for_each(|step| self.take(step))?;
        while self.checked_bytes > 0 {
            self.take(Step::Fetch(usize::MAX))?;
        }

        let is_stuck = |(window_bytes, owed_bytes): &(i64, _)| *window_bytes > 0 && *owed_bytes > 0;
        assert!(!self.streams.values().any(is_stuck), "a response is stuck");
        Some(())
    }
}

/// A field as a literal: whether it enters the table, whether it is in Huffman code, and its texts.
type Literal = (bool, bool, Vec<u8>, Vec<u8>);

/// Encodes the fields. One that has entered the table is then repeated by its index.
fn encode(literals: &[Literal]) -> (Vec<u8>, Vec<Field>) {
    let mut block = Vec::new();
    let mut fields = Vec::new();
    for (is_added, is_coded, name, value) in literals {
        block.push(u8::from(*is_added) << 6);
        for plain in [name, value] {
            let mut text = if *is_coded { Vec::new() } else { plain.clone() };
            if *is_coded {
                httlib_huffman::encode(plain, &mut text).unwrap();
            }
            let length = u8::try_from(text.len()).unwrap();
            block.push(u8::from(*is_coded) << 7 | length.min(127));
            block.extend(length.checked_sub(127));
            block.extend(text);
        }

        let field = Field { name: name.clone().into(), value: value.clone().into() };
        fields.extend(vec![field; 1 + usize::from(*is_added)]);
        block.extend(is_added.then_some(0xbe));
    }
    (block, fields)
}

fn decode(decoder: &mut Decoder, block: &[u8], part_bytes: usize) -> Option<Vec<Field>> {
    let mut fields = Vec::new();
    let parts = block.chunks(part_bytes).map(|part| (part, false)).chain([([].as_slice(), true)]);
    for (part, is_last) in parts {
        decoder.decode(part, is_last, |field| fields.push(field)).ok()?;
    }
    Some(fields)
}

proptest! {
    #![proptest_config(seeded())]

    #[test]
    fn a_session_keeps_its_windows_sends_everything_and_frees_its_memory(
        steps in vec(step(), 0..60),
    ) {
        let memory = Memory::default();
        let mut session = Session::new(memory.for_connection(), Limits { streams: 4, ..LIMITS });
        session.receive(&frames([]), &mut Vec::new()).unwrap();
        let mut model = Model {
            session,
            last_stream: 0,
            window_bytes: 65_535,
            initial_bytes: 65_535,
            streams: BTreeMap::new(),
            checked_bytes: 0,
        };

        model.run(steps);
        model.session.close_streams();

        prop_assert_eq!(memory.all_bytes(), 0);
    }

    #[test]
    fn any_field_block_is_decoded_the_same_however_it_is_split(
        literals in vec(
            (any::<bool>(), any::<bool>(), vec(any::<u8>(), 0..9), vec(any::<u8>(), 0..60)),
            1..6,
        ),
        changes in vec(any::<(Index, u8)>(), 1..4),
        part_bytes in 1..30_usize,
    ) {
        let (mut block, fields) = encode(&literals);
        let mut split = Decoder::new();
        let mut whole = Decoder::new();

        // Often enough for the table to evict entries.
        for _ in 0..12 {
            prop_assert_eq!(&decode(&mut split, &block, part_bytes).unwrap(), &fields);
            prop_assert_eq!(&decode(&mut whole, &block, block.len()).unwrap(), &fields);
        }

        for (at, byte) in changes {
            *at.get_mut(&mut block) = byte;
        }
        let expected = decode(&mut whole, &block, block.len());
        prop_assert_eq!(decode(&mut split, &block, part_bytes), expected);
    }
}

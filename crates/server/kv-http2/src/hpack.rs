//! The compression of header fields (RFC 7541).
//!
//! A field is either a literal, or an index into two tables. The static table comes first. The
//! dynamic table has fields that the sender has added, the latest one first.
//!
//! A block is decoded as its frames arrive, and very long strings are skipped. So a block of any
//! size keeps the table in step with the client's, in bounded memory.

use std::collections::VecDeque;
use std::mem::take;

use httlib_huffman::DecoderSpeed;
use httlib_huffman::encoder::table::ENCODE_TABLE;
use hyper::body::Bytes;
use hyper::{HeaderMap, StatusCode};

use crate::frame::{Code, Violation};

/// The size of the dynamic table, unless the receiver asks for less.
const TABLE_BYTES: usize = 4096;

// The first bits of a field say what it is. A number begins in the remaining ones.
const INDEXED: u8 = 0x80;
const LITERAL_TO_INDEX: u8 = 0x40;
const TABLE_SIZE: u8 = 0x20;
const LITERAL: u8 = 0;

/// The first bit of a text.
const HUFFMAN: u8 = 0x80;

/// The longest string that is decoded. A longer one fits into no table, even in Huffman code.
pub(crate) const MAX_STRING_BYTES: usize = 64 << 10;

/// Stands for a string that was skipped, and exceeds the same limits.
static SKIPPED: [u8; MAX_STRING_BYTES] = [0; MAX_STRING_BYTES];

const MALFORMED: Violation = Violation(Code::CompressionError, "header fields cannot be decoded");

/// The length and the bits of the Huffman code of each byte.
static CODES: [(u8, u32); 257] = ENCODE_TABLE;

/// The static table, from index 1 on.
#[rustfmt::skip]
const STATIC_TABLE: [(&str, &str); 61] = [
    (":authority", ""), (":method", "GET"), (":method", "POST"), (":path", "/"),
    (":path", "/index.html"), (":scheme", "http"), (":scheme", "https"), (":status", "200"),
    (":status", "204"), (":status", "206"), (":status", "304"), (":status", "400"),
    (":status", "404"), (":status", "500"), ("accept-charset", ""),
    ("accept-encoding", "gzip, deflate"), ("accept-language", ""), ("accept-ranges", ""),
    ("accept", ""), ("access-control-allow-origin", ""), ("age", ""), ("allow", ""),
    ("authorization", ""), ("cache-control", ""), ("content-disposition", ""),
    ("content-encoding", ""), ("content-language", ""), ("content-length", ""),
    ("content-location", ""), ("content-range", ""), ("content-type", ""), ("cookie", ""),
    ("date", ""), ("etag", ""), ("expect", ""), ("expires", ""), ("from", ""), ("host", ""),
    ("if-match", ""), ("if-modified-since", ""), ("if-none-match", ""), ("if-range", ""),
    ("if-unmodified-since", ""), ("last-modified", ""), ("link", ""), ("location", ""),
    ("max-forwards", ""), ("proxy-authenticate", ""), ("proxy-authorization", ""), ("range", ""),
    ("referer", ""), ("refresh", ""), ("retry-after", ""), ("server", ""), ("set-cookie", ""),
    ("strict-transport-security", ""), ("transfer-encoding", ""), ("user-agent", ""),
    ("vary", ""), ("via", ""), ("www-authenticate", ""),
];

/// The index of `:status: 200`.
const STATUS_OK: u8 = 8;

/// The fields in every gRPC response. The encoder adds only these, so that its table never fills.
const FREQUENT: [Plain<'_>; 2] = [GRPC_TYPE, GRPC_OK];
pub(crate) const GRPC_TYPE: Plain<'_> = ("content-type", b"application/grpc");
pub(crate) const GRPC_OK: Plain<'_> = ("grpc-status", b"0");

/// The name and the value of a field in a response.
pub(crate) type Plain<'a> = (&'a str, &'a [u8]);

/// Returns the fields of a map as the [`Encoder`] takes them.
pub(crate) fn plain(fields: &HeaderMap) -> impl Iterator<Item = Plain<'_>> {
    fields.iter().map(|(name, value)| (name.as_str(), value.as_bytes()))
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Field {
    pub(crate) name: Bytes,
    pub(crate) value: Bytes,
}

impl Field {
    /// Returns the size by which both ends limit tables and heads.
    pub(crate) fn size_bytes(&self) -> usize {
        self.name.len() + self.value.len() + 32
    }
}

/// Reads the fields that one client sends.
#[derive(Debug)]
pub(crate) struct Decoder {
    dynamic: VecDeque<Field>,
    size_bytes: usize,
    max_bytes: usize,
    next: Next,
    /// The beginning of an integer or a string that continues in the next frame.
    partial: Vec<u8>,
    /// The bytes of a very long string that are still to come.
    skip_bytes: usize,
}

/// Whether a literal field enters the dynamic table (section 6.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Indexing {
    Incremental,
    Without,
}

/// What the decoder expects next.
#[derive(Debug)]
enum Next {
    /// The table can change its size only before the first field (section 4.2).
    FirstField,
    Field,
    Name {
        indexing: Indexing,
    },
    Value {
        indexing: Indexing,
        name: Bytes,
    },
}

#[derive(Debug, PartialEq, Eq)]
enum Stop {
    Incomplete,
    Malformed,
}

impl Decoder {
    pub(crate) fn new() -> Self {
        Self {
            dynamic: VecDeque::new(),
            size_bytes: 0,
            max_bytes: TABLE_BYTES,
            next: Next::FirstField,
            partial: Vec::new(),
            skip_bytes: 0,
        }
    }

    /// Passes each field in a part of a block to `each`. Every block must come here, even that of
    /// a rejected request, because it may change the table.
    pub(crate) fn decode(
        &mut self,
        part: &[u8],
        is_last: bool,
        mut each: impl FnMut(Field),
    ) -> Result<(), Violation> {
        let mut joined = take(&mut self.partial);
        let mut rest = if joined.is_empty() {
            part
        } else {
            joined.extend_from_slice(part);
            &joined
        };

        loop {
            let skipped = self.skip_bytes.min(rest.len());
            self.skip_bytes -= skipped;
            rest = &rest[skipped..];

            let mut after = rest;
            match self.step(&mut after) {
                Ok(field) => field.into_iter().for_each(&mut each),
                Err(Stop::Incomplete) => break,
                Err(Stop::Malformed) => return Err(MALFORMED),
            }
            rest = after;
        }

        if !is_last {
            // A string that comes in many small frames must not be copied for each of them.
            self.partial = if rest.len() == joined.len() { joined } else { rest.to_vec() };
            return Ok(());
        }

        let next = std::mem::replace(&mut self.next, Next::FirstField);
        let is_complete = matches!(next, Next::FirstField | Next::Field);
        if is_complete && rest.is_empty() && self.skip_bytes == 0 { Ok(()) } else { Err(MALFORMED) }
    }

    /// Removes an integer or a string, and returns the field that it completes. Changes no state
    /// if it is incomplete.
    fn step(&mut self, block: &mut &[u8]) -> Result<Option<Field>, Stop> {
        let first = *block.first().ok_or(Stop::Incomplete)?;
        match (&mut self.next, first) {
            (&mut Next::Name { indexing }, _) => {
                let name = take_string(block, &mut self.skip_bytes)?;
                self.next = Next::Value { indexing, name };
            }
            (Next::Value { indexing, name }, _) => {
                let value = take_string(block, &mut self.skip_bytes)?;
                let field = Field { name: take(name), value };
                if *indexing == Indexing::Incremental {
                    self.size_bytes += field.size_bytes();
                    self.dynamic.push_front(field.clone());
                    self.evict();
                }
                self.next = Next::Field;
                return Ok(Some(field));
            }
            (_, INDEXED..) => {
                let field = self.entry(take_integer(block, 7)?).ok_or(Stop::Malformed)?;
                self.next = Next::Field;
                return Ok(Some(field));
            }
            (_, LITERAL_TO_INDEX..) => {
                self.begin_literal(take_integer(block, 6)?, Indexing::Incremental)?;
            }
            (Next::FirstField, TABLE_SIZE..) => {
                let size = take_integer(block, 5)?;
                if size > TABLE_BYTES {
                    return Err(Stop::Malformed);
                }
                self.max_bytes = size;
                self.evict();
            }
            (_, TABLE_SIZE..) => return Err(Stop::Malformed),
            (_, LITERAL..) => self.begin_literal(take_integer(block, 4)?, Indexing::Without)?,
        }
        Ok(None)
    }

    fn begin_literal(&mut self, name_index: usize, indexing: Indexing) -> Result<(), Stop> {
        self.next = match name_index {
            0 => Next::Name { indexing },
            index => Next::Value { indexing, name: self.entry(index).ok_or(Stop::Malformed)?.name },
        };
        Ok(())
    }

    fn entry(&self, number: usize) -> Option<Field> {
        let place = number.checked_sub(1)?;
        match STATIC_TABLE.get(place) {
            Some(&(name, value)) => Some(Field { name: name.into(), value: value.into() }),
            None => self.dynamic.get(place - STATIC_TABLE.len()).cloned(),
        }
    }

    fn evict(&mut self) {
        while self.size_bytes > self.max_bytes
            && let Some(oldest) = self.dynamic.pop_back()
        {
            self.size_bytes -= oldest.size_bytes();
        }
    }
}

/// Writes the fields of the responses to one client.
#[derive(Debug, Default)]
pub(crate) struct Encoder {
    /// The dynamic table, as places in [`FREQUENT`].
    dynamic: VecDeque<usize>,
    table: Table,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Table {
    #[default]
    Used,
    /// The next block must say that the table is empty.
    Closing,
    Closed,
}

impl Encoder {
    /// Notes how large a table the client keeps. One that wants less than usual gets none.
    pub(crate) fn limit_table(&mut self, max_bytes: usize) {
        if max_bytes < TABLE_BYTES {
            self.table = Table::Closing;
        }
    }

    /// Appends the head of a response, or its trailers, which have no status.
    pub(crate) fn encode<'a>(
        &mut self,
        status: Option<StatusCode>,
        fields: impl IntoIterator<Item = Plain<'a>>,
        out: &mut Vec<u8>,
    ) {
        if self.table == Table::Closing {
            self.table = Table::Closed;
            out.push(TABLE_SIZE);
        }

        match status {
            Some(StatusCode::OK) => out.push(INDEXED | STATUS_OK),
            Some(status) => self.put_field(":status", status.as_str().as_bytes(), out),
            None => {}
        }
        for (name, value) in fields {
            self.put_field(name, value, out);
        }
    }

    fn put_field(&mut self, name: &str, value: &[u8], out: &mut Vec<u8>) {
        let frequent = FREQUENT.iter().position(|field| *field == (name, value));
        if let Some(frequent) = frequent.filter(|_| self.table == Table::Used) {
            if let Some(place) = self.dynamic.iter().position(|added| *added == frequent) {
                return put_integer(INDEXED, STATIC_TABLE.len() + 1 + place, out);
            }
            self.dynamic.push_front(frequent);
            out.push(LITERAL_TO_INDEX);
        } else {
            out.push(LITERAL);
        }

        for text in [name.as_bytes(), value] {
            put_integer(0, text.len(), out);
            out.extend_from_slice(text);
        }
    }
}

/// Removes a number that begins in the last `bits` of a byte. If these are all set, the rest
/// follows in base 128.
fn take_integer(block: &mut &[u8], bits: u32) -> Result<usize, Stop> {
    let mask = (1 << bits) - 1;
    let mut number = usize::from(*block.split_off_first().ok_or(Stop::Incomplete)?) & mask;
    if number < mask {
        return Ok(number);
    }

    // No length and no index needs more digits.
    for shift in [0, 7, 14, 21] {
        let digit = *block.split_off_first().ok_or(Stop::Incomplete)?;
        number += usize::from(digit & 0x7f) << shift;
        if digit < 0x80 {
            return Ok(number);
        }
    }
    Err(Stop::Malformed)
}

/// Appends a number that begins after the first bit.
#[expect(clippy::cast_possible_truncation, reason = "each byte takes the lowest seven bits")]
fn put_integer(first_bit: u8, number: usize, out: &mut Vec<u8>) {
    out.push(first_bit | number.min(0x7f) as u8);
    let Some(mut rest) = number.checked_sub(0x7f) else { return };
    while rest >= 0x80 {
        out.push(0x80 | rest as u8);
        rest >>= 7;
    }
    out.push(rest as u8);
}

/// Removes a string. Of a very long one it removes only the length, and sets `skip_bytes` to it.
fn take_string(block: &mut &[u8], skip_bytes: &mut usize) -> Result<Bytes, Stop> {
    let is_coded = block.first().is_some_and(|first| first & HUFFMAN != 0);
    let length = take_integer(block, 7)?;
    if length > MAX_STRING_BYTES {
        *skip_bytes = length;
        return Ok(Bytes::from_static(&SKIPPED));
    }

    let text = block.split_off(..length).ok_or(Stop::Incomplete)?;
    if !is_coded {
        return Ok(Bytes::copy_from_slice(text));
    }

    // The shortest code has five bits.
    let mut plain = Vec::with_capacity(length * 8 / 5);
    httlib_huffman::decode(text, &mut plain, DecoderSpeed::FiveBits)
        .map_err(|_| Stop::Malformed)?;

    // The padding must be up to seven ones (section 5.2). The library lets zeros pass.
    let code_bits: usize = plain.iter().map(|byte| usize::from(CODES[usize::from(*byte)].0)).sum();
    let ones = text.last().map_or(0, |last| last.trailing_ones().min(7)) as usize;
    if code_bits + ones < 8 * length { Err(Stop::Malformed) } else { Ok(plain.into()) }
}

#[cfg(test)]
mod tests {
    use hyper::header::HeaderValue;

    use super::*;

    fn decode(decoder: &mut Decoder, block: &[u8]) -> Option<Vec<String>> {
        let mut fields = Vec::new();
        let result = decoder.decode(block, true, |Field { name, value }| {
            fields.push(format!("{}={}", name.escape_ascii(), value.escape_ascii()));
        });
        result.ok().map(|()| fields)
    }

    #[test]
    fn frequent_fields_take_one_byte_while_the_client_keeps_a_table() {
        let mut encoder = Encoder::default();
        let mut decoder = Decoder::new();
        let mut fields = HeaderMap::new();
        fields.insert("content-type", HeaderValue::from_static("application/grpc"));
        fields.insert("grpc-status", HeaderValue::from_static("0"));

        for (table_bytes, length) in [(4096, 47), (8192, 3), (100, 48), (4096, 47)] {
            encoder.limit_table(table_bytes);
            let mut block = Vec::new();
            encoder.encode(Some(StatusCode::OK), plain(&fields), &mut block);

            assert_eq!(block.len(), length);
            let right = [":status=200", "content-type=application/grpc", "grpc-status=0"];
            assert_eq!(decode(&mut decoder, &block).unwrap(), right);
        }
    }

    #[test]
    fn numbers_of_every_length_come_back() {
        for number in (0..400).chain([16_510, 16_511, 1 << 24]) {
            let mut bytes = Vec::new();
            put_integer(INDEXED, number, &mut bytes);
            let mut rest = bytes.as_slice();
            assert_eq!((take_integer(&mut rest, 7), rest.len()), (Ok(number), 0));
        }
    }

    #[test]
    fn every_ending_of_a_coded_text_is_read() {
        for [one, two] in (0..=u16::MAX).step_by(3).map(u16::to_be_bytes) {
            let text = [b'a', one, two];
            let mut coded = Vec::new();
            let mut bytes = Vec::new();
            httlib_huffman::encode(&text, &mut coded).unwrap();
            put_integer(HUFFMAN, coded.len(), &mut bytes);
            bytes.extend(coded);
            assert_eq!(take_string(&mut bytes.as_slice(), &mut 0).unwrap(), text.as_slice());

            // Whatever these bits mean, they must not make the library panic.
            let _ = take_string(&mut [HUFFMAN | 3, 0xff, one, two].as_slice(), &mut 0);
            let _ = take_string(&mut [HUFFMAN | 2, one, two].as_slice(), &mut 0);
        }
    }

    #[test]
    fn wrong_blocks_are_refused() {
        let blocks: [&[u8]; 7] = [
            &[LITERAL | 1, HUFFMAN | 1, 0b0001_1000],
            &[INDEXED],
            &[INDEXED | 0x3e],
            &[0xff; 12],
            &[LITERAL_TO_INDEX, 5, b'a'],
            &[INDEXED | 2, TABLE_SIZE],
            &[TABLE_SIZE | 0x1f, 0xff, 0x7f],
        ];
        for block in blocks {
            assert_eq!(decode(&mut Decoder::new(), block), None, "{block:?}");
        }
    }
}

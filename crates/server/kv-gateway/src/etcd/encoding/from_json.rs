//! Converts the JSON of a request into protobuf, with the help of the
//! [schema](crate::etcd::basics::schema).
//!
//! It follows protobuf's JSON mapping, and writes each field as it is parsed. A tree of JSON values
//! would lose duplicate fields, and the digits of numbers above 2^53.

use std::borrow::Cow;
use std::fmt;

use base64::Engine;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use hyper::body::Bytes;
use prost::encoding::{WireType, encode_key, encode_varint};
use serde::de::{
    self, Deserialize, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor,
};
use serde_json::value::RawValue;

use super::elements::{MAX_NESTING, max_elements, too_deep};
use super::grpc::too_large;
use crate::etcd::basics::schema::{Field, Kind, Method, SCHEMA};
use crate::etcd::basics::status::{Code, Result, Status, TOO_MANY_OPERATIONS};
use crate::message_limit::MessageLimit;

/// How many characters of an invalid value an error shows.
const SHOWN_CHARS: usize = 80;

/// The messages of a request, in one buffer: a body can have millions of empty ones.
#[derive(Debug, Default)]
pub(crate) struct Converted {
    /// The remaining messages, or `None` after the last one.
    rest: Option<Bytes>,
    /// The lengths of all but the last of them.
    lengths: std::vec::IntoIter<u32>,
}

impl Iterator for Converted {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        match self.lengths.next() {
            Some(length) => self.rest.as_mut().map(|rest| rest.split_to(length as usize)),
            // This also frees the lengths: a watch outlives its requests.
            None => std::mem::take(self).rest,
        }
    }
}

/// Converts the body of a request into messages: one, unless the method takes many.
pub(crate) fn parse(method: &Method, body: &[u8], limit: MessageLimit) -> Result<Converted> {
    // An empty body is a request with all fields at their defaults.
    let body = if body.trim_ascii().is_empty() { b"{}" } else { body };
    let name = &method.request.name;
    if !method.request.is_stream {
        let only = first_message(name, body, limit)?;
        return Ok(Converted { rest: Some(only.into()), ..Converted::default() });
    }

    let mut messages = Vec::new();
    let mut lengths = Vec::new();
    for json in serde_json::Deserializer::from_slice(body).into_iter::<&RawValue>() {
        let message = first_message(name, json.map_err(invalid)?.get().as_bytes(), limit)?;
        lengths.push(u32::try_from(message.len()).map_err(invalid)?);
        messages.extend_from_slice(&message);
    }

    lengths.pop();
    Ok(Converted { rest: Some(messages.into()), lengths: lengths.into_iter() })
}

fn first_message(name: &str, json: &[u8], limit: MessageLimit) -> Result<Vec<u8>> {
    let mut parser = serde_json::Deserializer::from_slice(json);
    // The parser's limit allows only 42 nested transactions. `Object` has its own limit, and
    // unknown fields are skipped without recursion.
    parser.disable_recursion_limit();

    let message = parser.deserialize_map(Object { name, nesting: 1 }).map_err(invalid)?;
    if message.len() > limit.protobuf_bytes() {
        return Err(too_large(message.len(), limit.protobuf_bytes()));
    }
    Ok(message)
}

fn invalid(why: impl fmt::Display) -> Status {
    match why.to_string() {
        // Clients compare this text, so it must come without a position.
        why if why.starts_with(&*TOO_MANY_OPERATIONS.message) => too_deep(),
        why => Status::with_text(Code::InvalidArgument, why),
    }
}

/// Parses an object, and returns the encoded message of this name.
struct Object<'a> {
    name: &'a str,
    nesting: usize,
}

impl<'de> Visitor<'de> for Object<'_> {
    type Value = Vec<u8>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a JSON object for {}", self.name)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> std::result::Result<Vec<u8>, A::Error> {
        if self.nesting > MAX_NESTING {
            // Only transactions nest this deep.
            return Err(de::Error::custom(TOO_MANY_OPERATIONS.message));
        }

        let fields = SCHEMA.fields(self.name);
        // The fields so far, each with its oneof unless it was null.
        let mut seen: Vec<(&str, Option<&str>)> = Vec::new();
        let mut out = Vec::new();
        while let Some(key) = map.next_key::<&RawValue>()? {
            let key = string(key.get()).ok_or_else(|| de::Error::custom("invalid field name"))?;
            let Some(field) = fields.iter().find(|field| is_called(field, &key)) else {
                // Unknown fields may come from a later version.
                map.next_value::<IgnoredAny>()?;
                continue;
            };
            if seen.iter().any(|(name, _)| *name == field.name) {
                return Err(de::Error::custom(format_args!("duplicate field {key}")));
            }

            let before = out.len();
            let nesting = self.nesting;
            map.next_value_seed(Value { field, nesting, is_element: false, out: &mut out })?;

            // A null writes nothing, and so does not occupy its oneof.
            let union = field.union.filter(|_| out.len() > before);
            if union.is_some()
                && let Some((other, _)) = seen.iter().find(|(_, taken)| *taken == union)
            {
                let why = format_args!("only one of the fields {other} and {key} may be set");
                return Err(de::Error::custom(why));
            }
            seen.push((field.name, union));
        }
        Ok(out)
    }
}

/// Parses the value of a field, and appends it to `out`.
struct Value<'a> {
    field: &'a Field,
    /// The depth of the message that has this field.
    nesting: usize,
    /// The value is an element of an array, and so can be neither null nor an array.
    is_element: bool,
    out: &'a mut Vec<u8>,
}

impl<'de> DeserializeSeed<'de> for Value<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> std::result::Result<(), D::Error> {
        if matches!(self.field.kind, Kind::Message(_)) {
            return parser.deserialize_any(self);
        }

        let text = <&RawValue>::deserialize(parser)?.get();
        let written = if text == "null" {
            Some(())
        } else if self.field.is_repeated && text.starts_with('[') {
            let elements = elements_of(text).map_err(de::Error::custom)?;
            elements
                .iter()
                .try_for_each(|element| write_scalar(self.field, element.get(), self.out))
        } else {
            write_scalar(self.field, text, self.out)
        };

        written.ok_or_else(|| {
            let name = self.field.name;
            de::Error::custom(format_args!("invalid value {text:.SHOWN_CHARS$} for field {name}"))
        })
    }
}

/// The forms of a field that holds messages. A repeated field may also be given a single one.
impl<'de> Visitor<'de> for Value<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a JSON object for field {}", self.field.name)
    }

    fn visit_unit<E: de::Error>(self) -> std::result::Result<(), E> {
        if self.is_element { Err(E::invalid_type(de::Unexpected::Unit, &self)) } else { Ok(()) }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> std::result::Result<(), A::Error> {
        if self.is_element || !self.field.is_repeated {
            return Err(de::Error::invalid_type(de::Unexpected::Seq, &self));
        }

        let Self { field, nesting, out, .. } = self;
        while list.next_element_seed(Value { field, nesting, is_element: true, out })?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> std::result::Result<(), A::Error> {
        let Kind::Message(name) = &self.field.kind else {
            return Err(de::Error::invalid_type(de::Unexpected::Map, &self));
        };
        let message = Object { name, nesting: self.nesting + 1 }.visit_map(map)?;
        write_bytes(self.field.number, &message, self.out);
        Ok(())
    }
}

/// Splits an array, unless it is too long.
fn elements_of(array: &str) -> serde_json::Result<Vec<&RawValue>> {
    // These elements have no size, so counting them takes no memory.
    let count = serde_json::from_str::<Vec<IgnoredAny>>(array)?.len();
    let max = max_elements();
    if count > max {
        let why = format_args!("the request exceeds the limit of {max} elements");
        return Err(de::Error::custom(why));
    }
    serde_json::from_str(array)
}

/// Returns whether `name` is the name of a field. `range_end` may also be called `rangeEnd`.
fn is_called(field: &Field, name: &str) -> bool {
    let mut follows_underscore = false;
    let camel = field.name.bytes().filter_map(|letter| {
        let begins_word = follows_underscore;
        follows_underscore = letter == b'_';
        match letter {
            b'_' => None,
            _ if begins_word => Some(letter.to_ascii_uppercase()),
            _ => Some(letter),
        }
    });
    field.name == name || camel.eq(name.bytes())
}

/// Returns the content of valid JSON, if that is a string. It is copied only if it has escapes.
fn string(json: &str) -> Option<Cow<'_, str>> {
    match json.strip_prefix('"')?.strip_suffix('"')? {
        text if text.contains('\\') => serde_json::from_str(json).ok().map(Cow::Owned),
        text => Some(text.into()),
    }
}

/// Appends a value that is not a message, or returns `None` if this JSON is invalid for its field.
fn write_scalar(field: &Field, json: &str, out: &mut Vec<u8>) -> Option<()> {
    let string = || string(json);
    let number = || if json.starts_with('"') { integer(&string()?) } else { integer(json) };
    let signed = |number: i32| i64::from(number).cast_unsigned();

    let varint = match &field.kind {
        Kind::Bool => json.parse::<bool>().ok()?.into(),
        Kind::Int32 => signed(number()?.try_into().ok()?),
        Kind::Int64 => i64::try_from(number()?).ok()?.cast_unsigned(),
        Kind::Uint32 => u32::try_from(number()?).ok()?.into(),
        Kind::Uint64 => number()?.try_into().ok()?,
        Kind::Enum(name) => signed(match string() {
            Some(text) => {
                match SCHEMA.enums.get(name)?.iter().find(|(known, _)| *known == &*text) {
                    Some((_, number)) => *number,
                    // etcd skips an unknown name like an unknown field.
                    None => return Some(()),
                }
            }
            None => number()?.try_into().ok()?,
        }),
        Kind::String => return string().map(|it| write_bytes(field.number, it.as_bytes(), out)),
        Kind::Bytes => {
            return from_base64(&string()?).map(|it| write_bytes(field.number, &it, out));
        }
        Kind::Message(_) => return None,
    };

    encode_key(field.number, WireType::Varint, out);
    encode_varint(varint, out);
    Some(())
}

/// Parses an integer exactly. Languages with one type of numbers may write 30 as `30.0` or `3e1`.
fn integer(text: &str) -> Option<i128> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    if !whole.ends_with(|last: char| last.is_ascii_digit()) {
        return None;
    }

    // The number is `digits * 10^shift`.
    let fraction = fraction.trim_end_matches('0');
    let digits: i128 = [whole, fraction].concat().parse().ok()?;
    let shift = exponent.parse::<i32>().ok()?.checked_sub(fraction.len().try_into().ok()?)?;
    let factor = 10_i128.checked_pow(shift.unsigned_abs())?;
    if shift >= 0 {
        digits.checked_mul(factor)
    } else {
        (digits % factor == 0).then(|| digits / factor)
    }
}

/// Some clients leave out the padding, use the alphabet for URLs, or break long lines.
fn from_base64(text: &str) -> Option<Vec<u8>> {
    const LENIENT: GeneralPurpose = GeneralPurpose::new(
        &base64::alphabet::STANDARD,
        GeneralPurposeConfig::new()
            .with_decode_padding_mode(DecodePaddingMode::Indifferent)
            .with_decode_allow_trailing_bits(true),
    );
    let standard = || text.replace('-', "+").replace('_', "/").replace(['\r', '\n'], "");
    LENIENT.decode(text).or_else(|_| LENIENT.decode(standard())).ok()
}

fn write_bytes(number: u32, bytes: &[u8], out: &mut Vec<u8>) {
    // Reserves space for the key and the length too, and for a short field after this one.
    out.reserve(bytes.len() + 32);
    encode_key(number, WireType::LengthDelimited, out);
    encode_varint(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

#[cfg(test)]
mod tests {
    use etcd_messages::{PutRequest, RangeRequest, SortOrder, TxnRequest, WatchRequest};
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::{Index, select};
    use prost::Message;

    use super::*;
    use crate::etcd::encoding::to_json::object;
    use crate::etcd::entry::json::method;
    use crate::seeded;

    fn parse(method: &Method, body: &[u8]) -> Result<Vec<Bytes>> {
        super::parse(method, body, MessageLimit::DEFAULT).map(Iterator::collect)
    }

    fn parsed<M: Message + Default>(path: &str, body: &str) -> Result<M> {
        let message = parse(method(path).expect("a path"), body.as_bytes())?;
        Ok(M::decode(&*message[0]).expect("a message"))
    }

    #[test]
    fn requests_are_read_in_every_form_that_clients_use() {
        let range = RangeRequest {
            key: "foo".into(),
            range_end: "fop".into(),
            limit: 5,
            revision: 7,
            sort_order: SortOrder::Descend as i32,
            keys_only: true,
            ..RangeRequest::default()
        };
        for body in [
            r#"{"key":"Zm9v","range_end":"Zm9w","limit":5,"revision":"7","sort_order":"DESCEND",
                "keys_only":true}"#,
            r#"{"key":"Zm9v","rangeEnd":"Zm9w","limit":"5","revision":7,"sortOrder":2,
                "keysOnly":true,"serializable":null,"unknown":[1]} trailing"#,
            r#"{"k\u0065y":"Zm\u0039v","rangeEnd":"Zm9w","limit":5,"revision":7,"sortOrder":2,
                "keysOnly":true,"rangeend":"","range":""}"#,
        ] {
            assert_eq!(parsed("/v3/kv/range", body), Ok(range.clone()));
        }
        assert_eq!(parsed("/v3/kv/range", ""), Ok(RangeRequest::default()));

        let put: PutRequest = parsed("/v3/kv/put", r#"{"key":"-_8=\n","lease":30.0}"#).unwrap();
        assert_eq!((&*put.key, put.lease), (&[0xfb, 0xff][..], 30));

        let txn: TxnRequest = parsed(
            "/v3/kv/txn",
            r#"{"compare":[{"key":"Zm9v","target":"CREATE","createRevision":"0"}],
                "success":[{"requestPut":{"key":"Zm9v","value":"YmE"}}]}"#,
        )
        .unwrap();
        assert_eq!((txn.compare.len(), txn.success.len()), (1, 1));

        let watch: WatchRequest =
            parsed("/v3/watch", r#"{"create_request":{"filters":["NOPUT",1]}}"#).unwrap();
        assert_eq!(watch.encoded_len(), 6);

        for wrong in ["[]", "{", r#"{"key":5}"#, r#"{"key":"?"}"#, r#"{"lease":"x"}"#] {
            assert_eq!(
                parsed::<PutRequest>("/v3/kv/put", wrong).map_err(|status| status.code),
                Err(Code::InvalidArgument),
                "{wrong}"
            );
        }
    }

    #[test]
    fn a_field_or_a_oneof_may_be_set_only_once() {
        let error = |body| parsed::<TxnRequest>("/v3/kv/txn", body).err().map(|it| it.message);
        for (body, why) in [
            (r#"{"success":[{"request_put":{},"requestRange":{}}]}"#, "only one of the fields"),
            (r#"{"compare":[{"version":0,"value":""}]}"#, "only one of the fields"),
            (r#"{"compare":[{"range_end":"","rangeEnd":""}]}"#, "duplicate field rangeEnd"),
            (r#"{"success":[],"success":[]}"#, "duplicate field success"),
        ] {
            assert!(error(body).is_some_and(|error| error.starts_with(why)), "{body}");
        }
        // Generated clients write every field that is not set as null.
        assert_eq!(error(r#"{"success":[{"request_put":null,"request_range":{}}]}"#), None);
    }

    #[test]
    fn numbers_are_exact_and_within_their_type() {
        let limit = |number: &str| {
            let range = parsed::<RangeRequest>("/v3/kv/range", &format!(r#"{{"limit":{number}}}"#));
            range.ok().map(|range| range.limit)
        };

        assert_eq!(limit("7587869866290987779.0"), Some(7_587_869_866_290_987_779));
        for ten in [r#""1e1""#, "1.0E+1", "100e-1", "0.010e3"] {
            assert_eq!(limit(ten), Some(10), "{ten}");
        }
        for wrong in ["1.5", "1e-1", "1e99", "9223372036854775808", r#"".-5e2""#, r#""""#, "[1]"] {
            assert_eq!(limit(wrong), None, "{wrong}");
        }
        assert!(parsed::<RangeRequest>("/v3/kv/range", r#"{"sort_order":4294967298}"#).is_err());
    }

    #[test]
    fn endless_nesting_does_not_exhaust_the_stack() {
        let txn = method("/v3/kv/txn").unwrap();
        let nested = r#"{"success":[{"request_txn":"#.repeat(50_000);
        assert_eq!(parse(txn, nested.as_bytes()), Err(too_deep()));
        for start in ["", r#"{"unknown":"#, r#"{"success":"#, r#"{"compare":[{"key":"#] {
            assert!(parse(txn, [start, &"[".repeat(100_000)].concat().as_bytes()).is_err());
        }
    }

    /// Writes a valid object for a message in etcd's own form, as `choices` direct.
    fn write_example(message: &str, choices: &mut impl Iterator<Item = u64>) -> String {
        let mut members = Vec::new();
        let mut unions = Vec::new();
        for field in SCHEMA.fields(message) {
            let Some(choice) = choices.next().filter(|choice| choice % 3 != 0) else { continue };
            if field.union.is_some() && unions.contains(&field.union) {
                continue;
            }
            unions.push(field.union);
            let value = match &field.kind {
                Kind::Bool => "true".to_owned(),
                Kind::Int32 | Kind::Uint32 => (choice >> 33).to_string(),
                Kind::Int64 => format!("\"{}\"", choice.cast_signed()),
                Kind::Uint64 | Kind::String => format!("\"{choice}\""),
                Kind::Bytes => format!("\"{choice:016x}\""),
                Kind::Enum(name) => format!("\"{}\"", SCHEMA.enums[name].last().unwrap().0),
                Kind::Message(name) => write_example(name, choices),
            };
            let value = if field.is_repeated { format!("[{value}]") } else { value };
            members.push(format!("\"{}\":{value}", field.name));
        }
        format!("{{{}}}", members.join(","))
    }

    const TOKENS: &[&str] =
        &["", "{", "}", "[", "]", ",", ":", "\"", "\\", "null", "-", ".", "e", "9", "é", "{}"];

    proptest! {
        #![proptest_config(seeded())]

        #[test]
        fn any_request_comes_back_and_damaged_json_causes_no_panic(
            any_method in any::<Option<Index>>(),
            choices in vec(any::<u64>(), 0..60),
            changes in vec((any::<Index>(), 0..3_usize, select(TOKENS)), 1..4),
        ) {
            let txn = method("/v3/kv/txn").unwrap();
            let method = any_method.map_or(txn, |index| index.get(&SCHEMA.methods));
            let name = &method.request.name;
            let json = write_example(name, &mut choices.into_iter());
            let messages = parse(method, json.as_bytes()).unwrap();
            prop_assert_eq!(&object(name, &messages[0]), &json);

            let mut json = json.into_bytes();
            for (at, removed, token) in changes {
                let at = at.index(json.len() + 1);
                json.splice(at..json.len().min(at + removed), token.bytes());
            }
            // Whatever is accepted is a message that keeps its meaning in etcd's own form.
            for message in parse(method, &json).unwrap_or_default() {
                let again = parse(method, object(name, &message).as_bytes()).unwrap();
                prop_assert_eq!(object(name, &again[0]), object(name, &message));
            }
        }
    }
}

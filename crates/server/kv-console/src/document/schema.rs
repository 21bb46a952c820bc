//! The names and types of the fields in Kubernetes' protobuf messages, from `schema.txt`.
//!
//! An entry of that file is the name of a message and its fields, and continues on indented lines.
//! A stored kind has its API version in its name. A field is written `NUMBER=NAME[MARK][:TYPE]`:
//!
//! * Without a name, the fields of the message belong to its parent.
//! * `[]` marks a list, and `{}` a map. `!` marks a field that is set even if it is zero or empty.
//! * The type is a message or a [`Type`] in lower case. Strings, bytes and integers need none.

use std::collections::HashMap;
use std::sync::LazyLock;

pub(super) type Message = HashMap<u64, Member>;

#[derive(Clone, Copy)]
pub(super) struct Member {
    pub(super) name: &'static str,
    pub(super) shape: Shape,
    pub(super) kind: Type,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Shape {
    /// Kubernetes writes such a field even if it is not set, as a zero.
    UnlessZero,
    One,
    List,
    Map,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Type {
    Scalar,
    Bool,
    Time,
    Quantity,
    /// An integer or a string.
    Either,
    Json,
    Message(&'static str),
    Unknown,
}

static MESSAGES: LazyLock<HashMap<&str, Message>> = LazyLock::new(|| {
    let lines = include_str!("schema.txt").lines().filter(|line| !line.starts_with('#'));

    let mut messages = HashMap::<_, Message>::new();
    let mut name = "";
    for word in lines.flat_map(str::split_whitespace) {
        if let Some((number, field)) = word.split_once('=')
            && let Ok(number) = number.parse()
        {
            messages.entry(name).or_default().insert(number, member(field));
        } else {
            name = word;
        }
    }
    messages
});

pub(super) fn message(name: &str) -> Option<&'static Message> {
    MESSAGES.get(name)
}

fn member(text: &'static str) -> Member {
    let (marked, kind) = text.split_once(':').unwrap_or((text, ""));
    let name = marked.trim_end_matches(|it: char| it.is_ascii_punctuation());

    let shape = match &marked[name.len()..] {
        "!" => Shape::One,
        "[]" => Shape::List,
        "{}" => Shape::Map,
        _ => Shape::UnlessZero,
    };

    let kind = match kind {
        "" => Type::Scalar,
        "bool" => Type::Bool,
        "time" => Type::Time,
        "quantity" => Type::Quantity,
        "either" => Type::Either,
        "json" => Type::Json,
        message => Type::Message(message),
    };

    Member { name, shape, kind }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_message_that_a_field_names_is_in_the_table() {
        for member in MESSAGES.values().flat_map(HashMap::values) {
            if let Type::Message(name) = member.kind {
                assert!(message(name).is_some(), "{name}");
            }
        }
    }
}

//! [`Schema`]: every method, message and field of the API, as `api.tsv` lists them.
//!
//! The JSON interface and reflection work with this table. `etcd-messages` is generated from it.

use std::collections::BTreeMap;
use std::sync::LazyLock;

/// The API, as tab-separated rows after a header line.
const TABLE: &str = include_str!("../api.tsv");

pub(crate) static SCHEMA: LazyLock<Schema> = LazyLock::new(|| Schema::parse(TABLE));

/// The methods, messages and enumerations, by their full names.
#[derive(Debug, Default)]
pub(crate) struct Schema {
    pub(crate) methods: Vec<Method>,
    pub(crate) messages: BTreeMap<String, Vec<Field>>,
    /// The names and numbers of the values.
    pub(crate) enums: BTreeMap<String, Vec<(&'static str, i32)>>,
}

#[derive(Debug)]
pub(crate) struct Method {
    pub(crate) package: &'static str,
    pub(crate) service: &'static str,
    pub(crate) name: &'static str,
    pub(crate) path: String,
    pub(crate) request: MessageType,
    pub(crate) response: MessageType,
}

/// What a method takes or returns.
#[derive(Debug)]
pub(crate) struct MessageType {
    /// The full name of the message.
    pub(crate) name: String,
    /// Whether a call has any number of these messages, instead of one.
    pub(crate) is_stream: bool,
}

impl MessageType {
    /// Parses `Name` or `stream Name`.
    fn parse(package: &str, text: &str) -> Self {
        let streamed = text.strip_prefix("stream ");
        let name = streamed.unwrap_or(text);
        Self { name: format!("{package}.{name}"), is_stream: streamed.is_some() }
    }
}

#[derive(Debug)]
pub(crate) struct Field {
    pub(crate) name: &'static str,
    pub(crate) number: u32,
    pub(crate) kind: Kind,
    pub(crate) is_repeated: bool,
    /// The name of the field's `oneof`, if it is in one.
    pub(crate) union: Option<&'static str>,
}

/// The type of a field. Messages and enumerations have full names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Bool,
    Int32,
    Int64,
    Uint32,
    Uint64,
    String,
    Bytes,
    Enum(String),
    Message(String),
}

impl Schema {
    /// Reads the table, which is a part of the program: a mistake in it shows in every test.
    fn parse(table: &'static str) -> Self {
        let rows = || table.lines().skip(1).filter_map(columns);
        let mut schema = Self::default();

        // Enumerations come first: a field's type is a message unless it is a known enumeration.
        for [kind, package, owner, name, number, _] in rows() {
            if kind == "value" {
                let values = schema.enums.entry(format!("{package}.{owner}")).or_default();
                values.push((name, number.parse().unwrap_or_default()));
            }
        }

        for [kind, package, owner, name, first, second] in rows() {
            match kind {
                "rpc" => {
                    let request = MessageType::parse(package, first);
                    let response = MessageType::parse(package, second);
                    // A message without fields has no rows of its own.
                    for message in [&request, &response] {
                        schema.messages.entry(message.name.clone()).or_default();
                    }
                    schema.methods.push(Method {
                        package,
                        service: owner,
                        name,
                        path: format!("/{package}.{owner}/{name}"),
                        request,
                        response,
                    });
                }
                "field" => {
                    let field = schema.field(package, owner, [name, first, second]);
                    if let Kind::Message(message) = &field.kind {
                        schema.messages.entry(message.clone()).or_default();
                    }
                    schema.messages.entry(format!("{package}.{owner}")).or_default().push(field);
                }
                _ => {}
            }
        }
        schema
    }

    fn field(&self, package: &str, owner: &str, columns: [&'static str; 3]) -> Field {
        let [name, number, kind] = columns;
        let (kind, union) = match kind.split_once(" (oneof ") {
            Some((kind, union)) => (kind, Some(union.trim_end_matches(')'))),
            None => (kind, None),
        };

        let repeated = kind.strip_prefix("repeated ");
        let kind = match repeated.unwrap_or(kind) {
            "bool" => Kind::Bool,
            "int32" => Kind::Int32,
            "int64" => Kind::Int64,
            "uint32" => Kind::Uint32,
            "uint64" => Kind::Uint64,
            "string" => Kind::String,
            "bytes" => Kind::Bytes,
            other => {
                let full = |scope: &str| format!("{scope}.{other}");
                // An enumeration may be defined inside the message.
                let names = [full(&format!("{package}.{owner}")), full(package)];
                match names.iter().find(|name| self.enums.contains_key(*name)) {
                    Some(name) => Kind::Enum(name.clone()),
                    None if other.contains('.') => Kind::Message(other.to_owned()),
                    None => Kind::Message(full(package)),
                }
            }
        };

        let number = number.parse().unwrap_or_default();
        Field { name, number, kind, is_repeated: repeated.is_some(), union }
    }

    pub(crate) fn method(&self, path: &str) -> Option<&Method> {
        self.methods.iter().find(|method| method.path == path)
    }

    /// Returns the fields of a message in the order of their numbers.
    pub(crate) fn fields(&self, message: &str) -> &[Field] {
        self.messages.get(message).map_or(&[], Vec::as_slice)
    }
}

impl Method {
    /// Returns the name of its service with the package.
    pub(crate) fn full_service(&self) -> String {
        format!("{}.{}", self.package, self.service)
    }
}

fn columns(line: &'static str) -> Option<[&'static str; 6]> {
    let mut columns = line.split('\t');
    let columns = [(); 6].map(|()| columns.next().unwrap_or(""));
    (!columns[0].is_empty()).then_some(columns)
}

#[cfg(test)]
mod tests {
    use std::fmt::Write;
    use std::path::Path;
    use std::{env, fs};

    use super::*;

    #[test]
    fn the_table_has_the_whole_api() {
        let methods = |package| SCHEMA.methods.iter().filter(|it| it.package == package).count();
        assert_eq!(methods("etcdserverpb"), 42);
        assert_eq!(methods("v3lockpb") + methods("v3electionpb"), 7);

        let put = SCHEMA.method("/etcdserverpb.KV/Put").expect("a put");
        assert_eq!(put.request.name, "etcdserverpb.PutRequest");
        assert!(!put.request.is_stream);

        for fields in SCHEMA.messages.values().flatten() {
            if let Kind::Message(name) = &fields.kind {
                assert!(SCHEMA.messages.contains_key(name), "{name}");
            }
        }
    }

    /// Set `UPDATE_MESSAGES` to write the file.
    #[test]
    fn the_messages_are_those_of_the_table() {
        let path =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../../etcd/etcd-messages/src/lib.rs");
        let expected = messages();
        if env::var_os("UPDATE_MESSAGES").is_some() {
            fs::write(&path, &expected).expect("the file is written");
        }
        let found = fs::read_to_string(&path).expect("the file");
        assert_eq!(found, expected, "UPDATE_MESSAGES=1 writes it anew");
    }

    fn messages() -> String {
        let mut out = String::from(
            "//! The protobuf messages of etcd's API. An internal crate.\n\
             //!\n\
             //! Generated from `api.tsv` by the tests of `schema` in `kv-gateway`.\n\n\
             #![allow(clippy::all, clippy::pedantic)]\n\n\
             use prost::bytes::Bytes;\n",
        );

        for (name, values) in &SCHEMA.enums {
            let name = type_name(name);
            let derives = "Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration";
            write!(out, "\n#[derive({derives})]\npub enum {name} {{\n").unwrap();
            for (value, number) in values {
                writeln!(out, "    {} = {number},", camel(value)).unwrap();
            }
            out.push_str("}\n");
        }

        for (message, fields) in &SCHEMA.messages {
            let name = type_name(message);
            write!(out, "\n#[derive(Clone, PartialEq, prost::Message)]\npub struct {name}")
                .unwrap();
            out.push_str(if fields.is_empty() { " {}\n" } else { " {\n" });

            let mut unions: Vec<(&str, Vec<&Field>)> = Vec::new();
            for field in fields {
                let Some(union) = field.union else {
                    field_of_struct(&mut out, field);
                    continue;
                };
                match unions.iter_mut().find(|(name, _)| *name == union) {
                    Some((_, fields)) => fields.push(field),
                    None => unions.push((union, vec![field])),
                }
            }

            for (union, fields) in &unions {
                let tags: Vec<_> = fields.iter().map(|field| field.number.to_string()).collect();
                let kind = format!("{name}{}", camel(union));
                let tags = tags.join(", ");
                writeln!(out, "    #[prost(oneof = \"{kind}\", tags = \"{tags}\")]").unwrap();
                writeln!(out, "    pub {union}: Option<{kind}>,").unwrap();
            }
            if !fields.is_empty() {
                out.push_str("}\n");
            }

            for (union, fields) in unions {
                let kind = format!("{name}{}", camel(union));
                write!(out, "\n#[derive(Clone, PartialEq, prost::Oneof)]\npub enum {kind} {{\n")
                    .unwrap();
                for field in fields {
                    let (attribute, kind) = rust_type(&field.kind);
                    writeln!(out, "    #[prost({attribute}, tag = \"{}\")]", field.number).unwrap();
                    writeln!(out, "    {}({kind}),", camel(field.name)).unwrap();
                }
                out.push_str("}\n");
            }
        }
        out
    }

    fn field_of_struct(out: &mut String, field: &Field) {
        let (mut attribute, mut kind) = rust_type(&field.kind);
        if field.is_repeated {
            attribute += ", repeated";
            kind = format!("Vec<{kind}>");
        } else if matches!(field.kind, Kind::Message(_)) {
            attribute += ", optional";
            kind = format!("Option<{kind}>");
        }
        writeln!(out, "    #[prost({attribute}, tag = \"{}\")]", field.number).unwrap();
        let name = snake(field.name);
        let name = if name == "type" { "r#type".to_owned() } else { name };
        writeln!(out, "    pub {name}: {kind},").unwrap();
    }

    fn rust_type(kind: &Kind) -> (String, String) {
        let (attribute, kind) = match kind {
            Kind::Bool => ("bool", "bool"),
            Kind::Int32 => ("int32", "i32"),
            Kind::Int64 => ("int64", "i64"),
            Kind::Uint32 => ("uint32", "u32"),
            Kind::Uint64 => ("uint64", "u64"),
            Kind::String => ("string", "String"),
            Kind::Bytes => ("bytes = \"bytes\"", "Bytes"),
            Kind::Enum(name) => {
                return (format!("enumeration = \"{}\"", type_name(name)), "i32".to_owned());
            }
            Kind::Message(name) => return ("message".to_owned(), type_name(name)),
        };
        (attribute.to_owned(), kind.to_owned())
    }

    /// `Permission.Type` is the only name that needs that of its message.
    fn type_name(full: &str) -> String {
        let name = full.rsplit('.').next().unwrap_or(full);
        if name == "Type" { "PermissionType".to_owned() } else { name.to_owned() }
    }

    /// `request_range` and `NOT_EQUAL` become `RequestRange` and `NotEqual`.
    fn camel(name: &str) -> String {
        let word = |word: &str| word[..1].to_uppercase() + &word[1..].to_lowercase();
        name.split('_').map(word).collect()
    }

    /// `grantedTTL` and `peerURLs` become `granted_ttl` and `peer_urls`.
    fn snake(name: &str) -> String {
        let mut out = String::new();
        let mut was_lower = false;
        for letter in name.replace("URLs", "Urls").chars() {
            if letter.is_ascii_uppercase() && was_lower {
                out.push('_');
            }
            was_lower = letter.is_ascii_lowercase();
            out.push(letter.to_ascii_lowercase());
        }
        out
    }
}

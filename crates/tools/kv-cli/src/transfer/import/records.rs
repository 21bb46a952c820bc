//! Reads records: JSON objects with a `key` and a `value`.
//!
//! Quorate writes them as text. Consul writes the value in base64, and etcdctl the key as well. A
//! record does not say which it is: once `jq` has taken it out of its listing, etcdctl's has the
//! same fields as ours, and Consul's may have been decoded on the way. Such records are held back
//! until one of their kind is not valid base64, which shows that they are text. If none does, the
//! user has to name their origin.
//!
//! Records with only `key` and `value` are text. They cause a warning if all values look like
//! base64, and so do unknown fields.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kv_client::kv_proto::LeaseId;
use serde::Deserialize;
use serde_json::Value;

use super::entry::Entry;
use super::json;
use crate::args::import::{FileFormat, ImportArgs};
use crate::args::selection::lease_id;
use crate::escape;

/// The maximum number of records that are held back.
const MAX_HELD: usize = 1000;

/// The maximum number of ignored fields that a warning names.
const MAX_IGNORED: usize = 10;

/// The program that wrote a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Origin {
    Quorate,
    Consul,
    Etcd,
}

impl Origin {
    pub(super) fn named(format: FileFormat) -> Option<Self> {
        match format {
            FileFormat::Quorate => Some(Self::Quorate),
            FileFormat::Consul => Some(Self::Consul),
            FileFormat::Etcd => Some(Self::Etcd),
            FileFormat::Env
            | FileFormat::Json
            | FileFormat::Yaml
            | FileFormat::Toml
            | FileFormat::Properties => None,
        }
    }

    /// Returns the error for a record that may or may not come from this program.
    fn ambiguous(self, line: u64) -> String {
        let (program, parts, format) = match self {
            Self::Consul => ("consul kv export", "values", "consul"),
            Self::Etcd | Self::Quorate => ("etcdctl get -w json", "keys and values", "etcd"),
        };
        format!(
            "line {line} has the fields of '{program}', whose {parts} are base64: add --format \
             {format} to decode them, or --format quorate to store them as they are written"
        )
    }
}

/// The fields of a record, before any decoding.
#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct Record {
    key: String,
    value: Option<Value>,
    encoding: Option<String>,
    key_encoding: Option<String>,
    /// Hexadecimal text from Quorate, and a decimal number from etcd.
    lease: Option<Value>,
    lease_ttl_ms: Option<u64>,
    #[serde(flatten)]
    others: BTreeMap<String, Value>,
}

impl Record {
    fn parse(text: &str) -> Result<Self, String> {
        const EXPECTED: &str = r#"expected one object per line, like {"key":"a","value":"1"}"#;

        let record: Self = serde_json::from_str(text)
            .or_else(|error| Self::of_consul_api(text).ok_or(error))
            .map_err(|error| format!("{}; {EXPECTED}", json::reason(&error)))?;
        if record.value.as_ref().is_some_and(|value| !value.is_string()) {
            return Err(format!("its value is not a string, so put it in quotes; {EXPECTED}"));
        }

        // If a misspelt encoding were ignored like other fields, base64 would be stored as text.
        let is_misspelt = |name: &&String| {
            matches!(&*name.to_lowercase().replace(['_', '-'], ""), "encoding" | "keyencoding")
        };
        if let Some(name) = record.others.keys().find(is_misspelt) {
            let name = escape::abridged(name.as_bytes());
            return Err(format!("write the field {name} as \"encoding\" or \"key_encoding\""));
        }
        Ok(record)
    }

    /// Reads a record of Consul's HTTP API, whose fields differ from those of its export.
    fn of_consul_api(text: &str) -> Option<Self> {
        let fields: BTreeMap<String, Value> = serde_json::from_str(text).ok()?;
        // Without Consul's own fields, `Key` and `Value` are more likely misspelt.
        if !fields.contains_key("Flags") || !fields.contains_key("ModifyIndex") {
            return None;
        }

        let mut exported = serde_json::Map::new();
        for (name, value) in fields.into_iter().filter(|(name, _)| !name.ends_with("Index")) {
            // Consul writes an empty value as null.
            let value = if value.is_null() { "".into() } else { value };
            exported.insert(name.to_lowercase(), value);
        }
        serde_json::from_value(Value::Object(exported)).ok()
    }

    fn value(&self) -> Option<&str> {
        self.value.as_ref()?.as_str()
    }

    /// Returns the other program whose fields this record has.
    fn resembles(&self) -> Option<Origin> {
        let has = |name| self.others.contains_key(name);
        if has("create_revision") || has("mod_revision") {
            Some(Origin::Etcd)
        } else {
            has("flags").then_some(Origin::Consul)
        }
    }

    /// Returns the key and the value.
    fn decode(&self, origin: Origin) -> Result<[Vec<u8>; 2], String> {
        let value = match self.value() {
            Some(value) => value,
            // etcdctl leaves out an empty value.
            None if origin == Origin::Etcd => "",
            None => return Err("it has no \"value\", as in the output of --keys-only".into()),
        };

        let key = match self.key_encoding.as_deref() {
            None if origin == Origin::Etcd => decode_implied("key", &self.key)?,
            encoding => decode_labelled("key", &self.key, encoding)?,
        };
        let value = match self.encoding.as_deref() {
            None if origin != Origin::Quorate => decode_implied("value", value)?,
            encoding => decode_labelled("value", value, encoding)?,
        };
        Ok([key, value])
    }

    fn lease(&self, origin: Origin) -> Option<LeaseId> {
        match (origin, self.lease.as_ref()?) {
            (Origin::Etcd, lease) => {
                let id = lease.as_i64().or_else(|| lease.as_str()?.parse().ok())?;
                (id != 0).then(|| LeaseId::new(id.cast_unsigned()))
            }
            (_, lease) => lease_id(lease.as_str()?).ok(),
        }
    }
}

/// Decodes a `part` of a record that its origin always writes in base64.
fn decode_implied(part: &str, text: &str) -> Result<Vec<u8>, String> {
    STANDARD.decode(text).map_err(|_| {
        format!("its {part} is not base64; if it is decoded already, use --format quorate")
    })
}

/// Decodes a `part` of a record, which is text unless the record names an encoding.
fn decode_labelled(part: &str, text: &str, encoding: Option<&str>) -> Result<Vec<u8>, String> {
    match encoding {
        None => Ok(text.as_bytes().to_vec()),
        Some("base64") => {
            STANDARD.decode(text).map_err(|error| format!("its {part} is not base64: {error}"))
        }
        Some(other) => Err(format!(
            "unknown encoding {}: only base64 is supported",
            escape::abridged(other.as_bytes())
        )),
    }
}

/// Turns the records of a file into entries.
pub(super) struct Records<'a> {
    args: &'a ImportArgs,
    /// The number of records so far.
    count: u64,
    /// The kinds of records that have turned out to be text.
    plain: BTreeSet<Origin>,
    /// The kinds of records that may be base64, with their first lines.
    doubts: BTreeMap<Origin, u64>,
    /// The entries since the first doubt.
    held: Vec<Entry>,
    /// The names of fields that are not imported, for a warning.
    ignored: BTreeSet<String>,
    /// Whether any record has a `value` field.
    has_values: bool,
    /// Whether a record of unknown origin has a value that is not base64.
    has_plain_value: bool,
    /// Whether such a record has a value that is base64 for readable text.
    has_encoded_text: bool,
}

impl<'a> Records<'a> {
    pub(super) fn new(args: &'a ImportArgs) -> Self {
        Self {
            args,
            count: 0,
            plain: BTreeSet::new(),
            doubts: BTreeMap::new(),
            held: Vec::new(),
            ignored: BTreeSet::new(),
            has_values: false,
            has_plain_value: false,
            has_encoded_text: false,
        }
    }

    /// Reads a record, whose listing may have told its origin. Returns the entries that are certain
    /// now, in their order.
    pub(super) fn add(
        &mut self,
        line: u64,
        text: &str,
        listed: Option<Origin>,
    ) -> Result<Vec<Entry>, String> {
        let args = self.args;
        let known = args.format.and_then(Origin::named).or(listed);
        let hint = match self.count {
            0 if args.skip > 0 => "; --skip is only for files with one record per line",
            0 if known.is_none() => "; to import each field as a key, add --format json",
            _ => "",
        };
        let invalid = |why| format!("line {line} is not a valid record: {why}{hint}");
        let record = Record::parse(text).map_err(invalid)?;

        if known.is_none() {
            self.infer_encoding(line, &record)?;
        }

        let origin = known.unwrap_or(Origin::Quorate);
        let [key, value] = record.decode(origin).map_err(invalid)?;
        let mut entry = Entry::new(line, &key, value, args)?;
        match record.lease(origin) {
            _ if args.ignore_leases => {}
            Some(id) => entry = entry.with_lease(id, record.lease_ttl_ms)?,
            // Without its lease, a copied lock would be held for ever.
            None if record.lease.as_ref().is_some_and(|lease| *lease != 0 && *lease != "0") => {
                return Err(format!(
                    "line {line} has a lease that is not a hexadecimal string: add --format etcd \
                     if it comes from etcdctl, or --ignore-leases to make its key permanent"
                ));
            }
            None => {}
        }

        for (name, value) in &record.others {
            // These fields need no warning: a key gets new revisions, and 0 means no flags.
            let is_expected = matches!(&**name, "create_revision" | "mod_revision" | "version")
                || name == "flags" && *value == 0;
            if known.is_none() || !is_expected {
                self.ignore(name);
            }
        }

        self.count += 1;
        self.has_values |= record.value.is_some();

        // While any encoding is in doubt, all entries wait, so that they keep their order.
        self.held.push(entry);
        if self.held.len() > MAX_HELD {
            self.expect_no_doubt()?;
        }
        Ok(if self.doubts.is_empty() { mem::take(&mut self.held) } else { Vec::new() })
    }

    /// Notes what a record of unknown origin shows about the encoding of the file.
    fn infer_encoding(&mut self, line: u64, record: &Record) -> Result<(), String> {
        let is_labelled = record.encoding.is_some() || record.key_encoding.is_some();
        if !self.has_plain_value {
            match STANDARD.decode(record.value().unwrap_or_default()) {
                Ok(bytes) if !is_labelled => self.has_encoded_text |= is_readable(&bytes),
                _ => self.has_plain_value = true,
            }
        }

        // One record that cannot be from the program it resembles settles the doubt for its kind.
        let Some(origin) = record.resembles().filter(|origin| !self.plain.contains(origin)) else {
            return Ok(());
        };
        if is_labelled || record.decode(origin).is_err() {
            self.plain.insert(origin);
            self.doubts.remove(&origin);
        } else if record.value.is_none() {
            // A record without a value is invalid as text, so it cannot be held back.
            return Err(origin.ambiguous(line));
        } else if origin == Origin::Etcd || record.value() != Some("") {
            self.doubts.entry(origin).or_insert(line);
        }
        Ok(())
    }

    fn ignore(&mut self, name: &str) {
        if self.ignored.len() < MAX_IGNORED {
            self.ignored.insert(escape::abridged(name.as_bytes()));
        }
    }

    fn expect_no_doubt(&self) -> Result<(), String> {
        match self.doubts.first_key_value() {
            Some((origin, line)) => Err(origin.ambiguous(*line)),
            None => Ok(()),
        }
    }

    /// Fails if the file is still ambiguous at its end.
    pub(super) fn finish(self, warnings: &mut Vec<String>) -> Result<(), String> {
        self.expect_no_doubt()?;

        if self.count > 0 && !self.has_values {
            let what = "no key has a value, as in the output of 'etcdctl get --keys-only'";
            if self.args.format.is_none() {
                return Err(format!("{what}: if the values are really empty, add --format etcd"));
            }
            warnings.push(what.into());
        }

        // This is also what an export of such values looks like, so it must not be an error.
        if self.has_encoded_text && !self.has_plain_value {
            warnings.push(
                "all values look like base64, and are not decoded: to decode them, use --format \
                 consul, or --format etcd for the keys as well; --format quorate confirms that \
                 they are text"
                    .into(),
            );
        }

        if !self.ignored.is_empty() {
            let names = Vec::from_iter(self.ignored).join(", ");
            warnings.push(format!("some fields are ignored ({names})"));
        }
        Ok(())
    }
}

/// Returns whether decoded bytes are readable text. A word that is valid base64 only by chance
/// almost never decodes to that.
fn is_readable(bytes: &[u8]) -> bool {
    let is_text =
        |text: &str| text.chars().all(|char| !char.is_control() || char.is_ascii_whitespace());
    !bytes.is_empty() && str::from_utf8(bytes).is_ok_and(is_text)
}

//! `export --format`: writes a prefix as a configuration file, with names relative to the prefix.
//!
//! `apply` turns the file into exactly the same keys and values. If a format cannot express a key,
//! the export fails before it prints anything.

use std::io::Write;
use std::os::unix::ffi::OsStrExt;

use kv_client::kv_proto::KeyValue;

use super::{env, json, yaml};
use crate::args::export::{ExportArgs, ExportFormat};
use crate::failure::Failure;
use crate::output::{self, Format, written};
use crate::transfer::import::MAX_DOCUMENT_BYTES;
use crate::transfer::prefix;
use crate::{escape, interrupt};

/// A key without the prefix, and its value.
#[derive(Clone, Copy)]
pub(super) struct Setting<'a> {
    pub(super) name: &'a str,
    pub(super) value: &'a [u8],
}

/// A key that a format cannot express.
pub(super) struct Rejection {
    /// The key without the prefix.
    name: Vec<u8>,
    why: String,
}

impl Rejection {
    pub(super) fn new(name: impl AsRef<[u8]>, why: impl Into<String>) -> Self {
        Self { name: name.as_ref().to_vec(), why: why.into() }
    }
}

/// These are only warnings, because the file is right, and `--output` may come from a variable.
pub(super) fn warn_of_unused_flags(format: ExportFormat, output_format: Format, args: &ExportArgs) {
    let ignores_separator = prefix::ignores_separator(args.prefix.as_bytes(), &args.separator);
    if format == ExportFormat::Env && ignores_separator {
        output::warn("--separator has no effect here: it is only for JSON and YAML documents");
    }
    if output_format == Format::Json && format != ExportFormat::Json {
        output::warn(
            "--output json has no effect here: --format decides what an export looks like",
        );
    }
}

pub(super) fn write(
    pairs: impl Iterator<Item = Result<KeyValue, kv_client::Error>>,
    format: ExportFormat,
    args: &ExportArgs,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let prefix = args.prefix.as_bytes();

    // After a mistyped prefix or a deletion, an empty file would replace a service's configuration.
    let pairs = collect(pairs)?;
    if pairs.is_empty() {
        let why = format!("no key has the prefix {}", escape::abridged(prefix));
        return Err(Failure::NotFound.with_advice(why));
    }

    let text = render(&pairs, format, args).map_err(|Rejection { name, why }| {
        let key = escape::abridged(&[prefix, &name].concat());
        Failure::Usage(format!("nothing was exported: {key} {why}"))
    })?;
    expect_readable_size(text.len())?;
    written(out.write_all(text.as_bytes()))
}

fn collect(
    pairs: impl Iterator<Item = Result<KeyValue, kv_client::Error>>,
) -> Result<Vec<KeyValue>, Failure> {
    let mut collected = Vec::new();
    let mut bytes = 0;
    for pair in pairs {
        interrupt::check()?;
        let pair = pair?;

        bytes += pair.key.len() + pair.value.len();
        expect_readable_size(bytes)?;
        collected.push(pair);
    }
    Ok(collected)
}

fn expect_readable_size(bytes: usize) -> Result<(), Failure> {
    if bytes <= MAX_DOCUMENT_BYTES {
        return Ok(());
    }
    Err(Failure::Usage(format!(
        "nothing was exported: the file would be larger than the {} MiB that 'apply' reads; choose \
         a longer prefix, or export without --format",
        MAX_DOCUMENT_BYTES >> 20
    )))
}

fn render(
    pairs: &[KeyValue],
    format: ExportFormat,
    args: &ExportArgs,
) -> Result<String, Rejection> {
    let prefix = args.prefix.as_bytes();
    let separator = &args.separator;
    let is_folder = prefix.is_empty() || prefix::is_folder(prefix, separator);

    let mut settings = Vec::new();
    for pair in pairs {
        let name = &pair.key[prefix.len()..];

        // Below `app`, the key `app/host` would be named `/host`, and `apple` would be `le`.
        let has_separator = !is_folder && name.starts_with(separator.as_bytes());
        if has_separator || prefix::splits_word(prefix, name, separator) {
            let why = format!(
                "would get the name {}, because the prefix lacks a final separator: {}",
                escape::abridged(name),
                prefix::suggest_folder(prefix, separator)
            );
            return Err(Rejection::new(name, why));
        }

        // Without its lease, a copied lock would be held for ever.
        if pair.lease.is_some() && !args.ignore_leases {
            let why = "has a lease, which the file cannot express: to export only its value, add \
                       --ignore-leases";
            return Err(Rejection::new(name, why));
        }

        let name = str::from_utf8(name)
            .map_err(|_| Rejection::new(name, "is not UTF-8: export without --format"))?;
        settings.push(Setting { name, value: &pair.value });
    }

    match format {
        ExportFormat::Yaml => yaml::render(&settings, separator),
        ExportFormat::Json => json::render(&settings, separator),
        ExportFormat::Env => env::render(&settings),
    }
}

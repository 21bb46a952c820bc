//! Opens the file of an import, and reads its entries.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Seek};
use std::iter;
use std::path::Path;

use kv_client::Client;

use super::entry::{Entry, SizeCheck};
use super::records::{Origin, Records};
use super::tree::{Shape, name_keys};
use super::{detect, env, json, properties, text, toml, tree, unused, yaml};
use crate::args::import::{FileFormat, ImportArgs};
use crate::failure::Failure;
use crate::input::Input;
use crate::input::lines::read_lines;
use crate::transfer::file_kind::FileKind;
use crate::{escape, interrupt, output};

type AnyLines = Box<dyn Iterator<Item = Result<Vec<u8>, Failure>>>;

/// The opened input of an import.
pub(super) enum Source {
    /// One record per line. These files can be of any size, so they are streamed.
    Lines { lines: AnyLines, size_bytes: u64 },
    /// Any other file, which has been read and checked.
    Document { entries: Vec<Entry>, summary: Summary },
}

/// What is known after the last entry.
#[derive(Default)]
pub(super) struct Summary {
    /// The number of lines, if the file has one record per line.
    pub(super) lines: u64,
    /// The format of a document, or `None` if the file consists of records.
    pub(super) format: Option<FileFormat>,
    pub(super) shape: Shape,
    notes: Vec<String>,
    warnings: Vec<String>,
}

impl Summary {
    pub(super) fn warn(&self) {
        for note in &self.notes {
            output::note(note);
        }
        for warning in &self.warnings {
            output::warn(warning);
        }
    }
}

impl Source {
    /// Opens the input, and checks as much of it as is possible before the first write.
    pub(super) fn open(
        path: &Path,
        args: &ImportArgs,
        input: Input,
        client: &mut Client,
    ) -> Result<Self, Failure> {
        let unchanged = |failure: Failure| failure.with_advice("nothing was imported");
        let mut sizes = SizeCheck::new(client);

        if path.as_os_str() == "-" {
            input.expect_free("the file", "kv-cli import - < FILE")?;
            let mut reader = BufReader::new(io::stdin());
            FileKind::Export.expect(path, reader.fill_buf().map_err(Failure::Input)?)?;
            return Self::read(reader, path, args, &mut sizes).map_err(unchanged);
        }

        let failed = |error| Failure::Usage(format!("cannot read {}: {error}", path.display()));
        let mut file = File::open(path).map_err(failed)?;
        let metadata = file.metadata().map_err(failed)?;
        let mut reader = BufReader::new(file.try_clone().map_err(failed)?);
        FileKind::Export.expect(path, reader.fill_buf().map_err(failed)?)?;

        let source = Self::read(reader, path, args, &mut sizes).map_err(unchanged)?;
        if source.is_document() || !metadata.is_file() {
            return Ok(source);
        }

        // A regular file can be read twice, so a first pass checks every record before any write.
        source.for_each(args, |entry, _| sizes.check(&entry)).map_err(unchanged)?;
        file.rewind().map_err(failed)?;
        let lines = Box::new(read_lines(BufReader::new(file)));
        Ok(Self::Lines { lines, size_bytes: metadata.len() })
    }

    /// Detects the kind of input. A document is read completely, and records are left to stream.
    fn read(
        reader: impl BufRead + 'static,
        path: &Path,
        args: &ImportArgs,
        sizes: &mut SizeCheck<'_>,
    ) -> Result<Self, Failure> {
        let mut lines = read_lines(reader);
        let may_be_records = args.format.is_none_or(|format| Origin::named(format).is_some());
        if args.skip > 0 {
            if !may_be_records {
                let why = "--skip is only for files with one record per line";
                return Err(Failure::Usage(why.into()));
            }
            return Ok(Self::Lines { lines: Box::new(lines), size_bytes: 0 });
        }

        // The first line with content decides, whatever the name of the file.
        let mut blanks = 0;
        let mut first = lines.next().transpose()?;
        while first.as_ref().is_some_and(|line| text::without_bom(line).trim_ascii().is_empty()) {
            blanks += 1;
            first = lines.next().transpose()?;
        }
        let is_records = first.as_ref().is_none_or(|line| json::is_record(text::without_bom(line)));

        // Puts the consumed lines back. Input that has ended is not read again, because a terminal
        // would wait for more.
        let rest = first.is_some().then_some(lines).into_iter().flatten();
        let lines = iter::repeat_n(Vec::new(), blanks).chain(first).map(Ok).chain(rest);
        if may_be_records && is_records {
            return Ok(Self::Lines { lines: Box::new(lines), size_bytes: 0 });
        }

        let mut summary = Summary::default();
        let format = args.format.or_else(|| detect::by_extension(path));
        let text = decode_document(lines, format, &mut summary.warnings)?;
        let entries = parse_document(&text, path, args, &mut summary).map_err(Failure::Usage)?;
        entries.iter().try_for_each(|entry| sizes.check(entry))?;
        Ok(Self::Document { entries, summary })
    }

    pub(super) fn is_document(&self) -> bool {
        matches!(self, Self::Document { .. })
    }

    /// Returns the number of bytes that [`for_each`](Self::for_each) reports in the end, or 0.
    pub(super) fn size_bytes(&self) -> u64 {
        match self {
            Self::Lines { size_bytes, .. } => *size_bytes,
            Self::Document { entries, .. } => entries.iter().map(size_bytes).sum(),
        }
    }

    /// Calls `take` with each entry and the bytes read so far.
    pub(super) fn for_each(
        self,
        args: &ImportArgs,
        mut take: impl FnMut(Entry, u64) -> Result<(), Failure>,
    ) -> Result<Summary, Failure> {
        let mut summary = Summary::default();
        let mut read_bytes = 0;
        let mut is_empty = true;

        match self {
            Self::Document { entries, summary: parsed } => {
                summary = parsed;
                is_empty = entries.is_empty();
                for entry in entries {
                    interrupt::check()?;
                    read_bytes += size_bytes(&entry);
                    take(entry, read_bytes)?;
                }
            }
            Self::Lines { lines, .. } => {
                let mut records = Records::new(args);
                for line in lines {
                    interrupt::check()?;
                    let line = line?;
                    summary.lines += 1;
                    read_bytes += line.len() as u64;

                    let number = summary.lines;
                    let line = text::without_bom(&line).trim_ascii();
                    if number <= args.skip || line.is_empty() {
                        continue;
                    }

                    is_empty = false;
                    let line = str::from_utf8(line).map_err(|_| text::not_utf8(number));
                    let entries = line.and_then(|line| records.add(number, line, None));
                    for entry in entries.map_err(Failure::Usage)? {
                        take(entry, read_bytes)?;
                    }
                }
                records.finish(&mut summary.warnings).map_err(Failure::Usage)?;
            }
        }

        summary.warnings.extend(unused::flags(args, summary.format));
        if is_empty {
            let after = if args.skip > 0 { " after the skipped lines" } else { "" };
            summary.warnings.push(format!("the file has no keys{after}"));
        }
        Ok(summary)
    }
}

fn size_bytes(entry: &Entry) -> u64 {
    (entry.key.len() + entry.value.len()) as u64
}

/// Returns the text of a document. Only properties have a legacy encoding that is known.
fn decode_document(
    lines: impl Iterator<Item = Result<Vec<u8>, Failure>>,
    format: Option<FileFormat>,
    warnings: &mut Vec<String>,
) -> Result<String, Failure> {
    if format != Some(FileFormat::Properties) {
        return text::document(lines);
    }

    let mut has_latin_1 = false;
    let text = text::document(lines.map(|line| -> Result<Vec<u8>, Failure> {
        let line = line?;
        let decoded = properties::decode_latin_1(&line);
        has_latin_1 |= decoded.is_some();
        Ok(decoded.map_or(line, String::into_bytes))
    }))?;

    if has_latin_1 {
        warnings.push("lines that are not UTF-8 were read as ISO-8859-1".into());
    }
    Ok(text)
}

/// Returns the entries of a document, in the format that `--format` names or that is detected.
fn parse_document(
    text: &str,
    path: &Path,
    args: &ImportArgs,
    summary: &mut Summary,
) -> Result<Vec<Entry>, String> {
    let (format, guess) = match args.format {
        Some(format) => (format, None),
        None => detect::format(text, path)?,
    };

    // A wrong guess may be the cause of an error.
    let entries = parse_as(format, text, args, summary).map_err(|why| match &guess {
        Some(guess) => format!("{why} ({guess})"),
        None => why,
    })?;

    if guess.is_some() && format == FileFormat::Env && resembles_properties(text, &entries, args) {
        return Err("the names have dots, and the values would differ in a properties file: add \
                    --format env, properties or toml"
            .into());
    }

    summary.notes.extend(guess);
    let is_flat = matches!(format, FileFormat::Env | FileFormat::Properties);
    summary.format = (is_flat || summary.shape.is_tree).then_some(format);

    let Shape { skipped, empty_lists, .. } = &summary.shape;
    if args.null.is_none() && !skipped.is_empty() {
        summary.notes.push(format!(
            "skipped keys without a value: {}; to store them, add --null empty",
            name_keys(skipped)
        ));
    }
    if !empty_lists.is_empty() {
        summary.notes.push(format!("empty lists become the text []: {}", name_keys(empty_lists)));
    }
    Ok(entries)
}

/// Returns whether a text that was read as `.env` is likely Java's properties, with other values.
fn resembles_properties(text: &str, entries: &[Entry], args: &ImportArgs) -> bool {
    let mut names = text.lines().filter_map(env::assignment);
    if !names.any(|(name, _)| name.contains('.')) {
        return false;
    }

    let read = properties::read(text, args, &mut Vec::new(), &mut Shape::default());
    let values = entries.iter().map(|entry| &entry.value);
    !read.is_ok_and(|others| others.iter().map(|entry| &entry.value).eq(values))
}

fn parse_as(
    format: FileFormat,
    text: &str,
    args: &ImportArgs,
    summary: &mut Summary,
) -> Result<Vec<Entry>, String> {
    let Summary { shape, warnings, .. } = summary;
    let entries = match format {
        FileFormat::Env => env::read(text, args)?,
        FileFormat::Properties => properties::read(text, args, warnings, shape)?,
        FileFormat::Toml => tree::flatten(toml::parse(text)?, text, "toml", args, shape)?,
        FileFormat::Yaml => tree::flatten(yaml::parse(text, args)?, text, "yaml", args, shape)?,
        _ => json::read(text, args, warnings, shape)?,
    };

    expect_no_conflicts(&entries, format)?;
    Ok(entries)
}

/// Fails if two entries give one key different values.
fn expect_no_conflicts(entries: &[Entry], format: FileFormat) -> Result<(), String> {
    let mut seen = HashMap::new();
    for entry in entries {
        if let Some(first) = seen.insert(&entry.key, entry)
            && first.value != entry.value
        {
            let hint = match format {
                FileFormat::Json | FileFormat::Yaml | FileFormat::Toml => {
                    ", or choose another --separator if a nested name contains it"
                }
                _ => "",
            };
            return Err(format!(
                "lines {} and {} give the key {} different values: remove one{hint}",
                first.line,
                entry.line,
                escape::abridged(&entry.key)
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use clap::Parser;
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;
    use proptest::sample::Index;
    use proptest::test_runner::{Config, RngSeed};
    use serde_json::json;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        args: ImportArgs,
    }

    fn read(file: &[u8], buffer_bytes: usize) -> (Vec<[Vec<u8>; 2]>, bool) {
        let args = Command::parse_from(["import", "-"]).args;
        let reader = BufReader::with_capacity(buffer_bytes, io::Cursor::new(file.to_vec()));
        let mut pairs = Vec::new();

        // Small entries need no request.
        let mut client =
            Client::new(["127.0.0.1:1"], kv_client::Options::default()).expect("valid");
        let sizes = &mut SizeCheck::new(&mut client);

        let read = Source::read(reader, Path::new("-"), &args, sizes).and_then(|source| {
            source.for_each(&args, |entry, _| {
                pairs.push([entry.key, entry.value]);
                Ok(())
            })
        });
        (pairs, read.is_ok())
    }

    /// Writes pairs as an export, as etcdctl, as Consul, as JSON, as YAML or as a .env file.
    fn write(format: u8, pairs: &[(String, String)]) -> String {
        let base64 = |text| STANDARD.encode(text);
        let each = |line: &dyn Fn(&str, &str) -> String, separator: &str| {
            pairs.iter().map(|(key, value)| line(key, value)).collect::<Vec<_>>().join(separator)
        };
        let listed = |record: &dyn Fn(String, String) -> serde_json::Value| {
            each(&|key, value| record(key.into(), value.into()).to_string(), ",\n")
        };

        match format {
            0 => each(&|key, value| json!({"key": key, "value": value}).to_string(), "\n"),
            1 => format!(
                r#"{{"header":{{"revision":1}},"kvs":[{}]}}"#,
                listed(&|key, value| json!({"key": base64(key), "value": base64(value)}))
            ),
            2 => format!(
                "[{}]",
                listed(&|key, value| json!({"key": key, "flags": 0, "value": base64(value)}))
            ),
            3 => format!("{{{}}}", each(&|key, value| format!("\"{key}\":{}", json!(value)), ",")),
            4 => each(&|key, value| format!("{key}: {}", json!(value)), "\n"),
            _ => each(&|key, value| format!("{key}={}", json!(value)).replace('$', "\\$"), "\n"),
        }
    }

    proptest! {
        #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), ..Config::default() })]

        #[test]
        fn any_file_is_read_and_damage_causes_no_panic(
            pairs in btree_map("a[aé/]{0,4}", "[aé\n\r\u{a0a}🙂\"'#$\\\\ :=]{0,8}", 1..4),
            format in 0..6_u8,
            is_utf_16 in any::<bool>(),
            changes in vec(any::<(Index, u8)>(), 1..4),
            buffer_bytes in 1..50_usize,
        ) {
            let pairs = Vec::from_iter(pairs);
            let text = write(format, &pairs).replace('\n', "\r\n");
            let utf_16 = iter::once(0xfeff).chain(text.encode_utf16()).flat_map(u16::to_le_bytes);
            let mut file = if is_utf_16 { utf_16.collect() } else { text.into_bytes() };
            let expected = pairs.into_iter().map(|pair| [pair.0.into_bytes(), pair.1.into_bytes()]);
            prop_assert_eq!(read(&file, buffer_bytes), (expected.collect(), true));
            for (at, byte) in changes {
                *at.get_mut(&mut file) = byte;
            }
            prop_assert_eq!(read(&file, buffer_bytes), read(&file, file.len()));
        }
    }
}

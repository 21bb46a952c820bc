//! Tells the format of a document from the name of its file, or else from its content.
//!
//! Lines of `NAME=VALUE` can be `.env`, TOML or properties, each with its own quotes and escapes.
//! They are read as `.env` unless a table shows that they are TOML. Properties are never guessed,
//! because almost any text is valid in that format, including a damaged file of another one.

use std::path::Path;

use super::{env, json, toml};
use crate::args::import::FileFormat;

const CHOICE: &str = "add --format env, json, yaml, toml or properties if it is one of these";

/// Returns the format that the extension of a file stands for.
pub(super) fn by_extension(path: &Path) -> Option<FileFormat> {
    match file_name(path).rsplit_once('.')?.1 {
        "yaml" | "yml" => Some(FileFormat::Yaml),
        "json" | "jsonc" | "jsonl" | "ndjson" => Some(FileFormat::Json),
        "env" => Some(FileFormat::Env),
        "toml" => Some(FileFormat::Toml),
        "properties" => Some(FileFormat::Properties),
        _ => None,
    }
}

/// Returns the format, and a note for the user if it is a guess.
pub(super) fn format(text: &str, path: &Path) -> Result<(FileFormat, Option<String>), String> {
    let name = file_name(path);
    let first = text.lines().find(|line| !env::is_comment(line)).unwrap_or_default().trim_start();
    let has_bracket = first.starts_with(['{', '[']);

    // JSON is valid YAML, but as that, the base64 of a listing would not be decoded.
    let is_json = has_bracket && json::is_valid(text);
    match by_extension(path) {
        // A lone table header such as `["a"]` is valid JSON too.
        Some(FileFormat::Toml) if is_json && toml::is_valid(text) => Ok((FileFormat::Toml, None)),
        _ if is_json => Ok((FileFormat::Json, None)),
        Some(format) => Ok((format, None)),
        None => match name.rsplit_once('.') {
            // These can look like .env or TOML, but have other rules for quotes and escapes.
            Some((_, extension @ ("ini" | "hcl" | "tfvars"))) => {
                Err(format!(".{extension} files are not supported: convert it, or {CHOICE}"))
            }
            _ if name.starts_with(".env") && !has_bracket => Ok((FileFormat::Env, None)),
            _ => guess(text, first).map(|(format, note)| (format, Some(note))),
        },
    }
}

/// Chooses a format for a text whose first line with content is `first`, and describes the choice.
fn guess(text: &str, first: &str) -> Result<(FileFormat, String), String> {
    let has_table = text.lines().any(|line| line.trim_start().starts_with('['));
    // A name in a .env or YAML file can start with slashes too.
    let is_commented_json = first.starts_with('/') && json::is_valid(&json::strict(text));

    let (format, name, others) = if has_table && toml::is_valid(text) {
        (FileFormat::Toml, "TOML", "")
    } else if first.starts_with(['{', '[']) || is_commented_json {
        (FileFormat::Json, "JSON", " toml or yaml")
    } else if first.is_empty() || env::assignment(first).is_some() {
        (FileFormat::Env, ".env", " properties or toml")
    } else if first.starts_with(['-', '%']) || first.ends_with(':') || first.contains(": ") {
        (FileFormat::Yaml, "YAML", "")
    } else {
        return Err(format!("cannot tell the format of the file: {CHOICE}"));
    };
    Ok((format, format!("guessed the format {name}: if that is wrong, add --format{others}")))
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().to_lowercase()
}

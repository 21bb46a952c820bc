//! Reads etcd's YAML configuration file.
//!
//! etcd resolves merge keys, and matches names in any case. A line of a security section that was
//! skipped here could admit clients that etcd rejects, so every one of them must be understood.

use yaml_rust2::yaml::Hash;
use yaml_rust2::{Yaml, YamlLoader};

use super::catalogue::{self, Fate, Flag};

const CLIENT_SECURITY: &str = "client-transport-security";
const PEER_SECURITY: &str = "peer-transport-security";
const SKIP_CHECK: &str = "skip-client-san-verification";

/// Fields that etcd's file accepts under their names in Go, and that restrict who may connect.
const RESTRICTING_FIELDS: [&str; 3] = ["clienttlsinfo", "peertlsinfo", "hostwhitelist"];

/// The key that copies the entries of other mappings.
const MERGE: &str = "<<";

/// These end a comment for etcd, which reads YAML 1.1, but not for this parser.
const OLD_LINE_BREAKS: [char; 3] = ['\u{85}', '\u{2028}', '\u{2029}'];

/// One setting of the file.
#[derive(Debug)]
pub(super) struct Line {
    /// Its name, after that of its section.
    pub(super) place: String,
    /// `None` if etcd has no such flag.
    pub(super) flag: Option<Flag>,
    /// As it would be written after the flag.
    pub(super) value: String,
}

/// Returns the settings in the first document of a file.
pub(super) fn parse(content: &str) -> Result<Vec<Line>, String> {
    if let Some(at) = content.lines().position(|line| line.contains(OLD_LINE_BREAKS)) {
        return Err(format!("line {} has a Unicode line separator: remove it", at + 1));
    }
    // etcd decodes this tag, also in a name, so it could hide a restriction from this parser.
    if content.contains("!!binary") || content.contains("2002:binary") {
        return Err("the tag !!binary is not supported: write the text itself".into());
    }

    let documents = load(content)?;
    let mut lines = Vec::new();
    for (key, value) in entries(documents.first().unwrap_or(&Yaml::Null))? {
        if RESTRICTING_FIELDS.contains(&&*key) {
            return Err(format!(
                "{key:?} is not supported, and may be meant as a restriction: write it with the \
                 names of flags, such as client-crl-file"
            ));
        }

        if ![CLIENT_SECURITY, PEER_SECURITY].contains(&&*key) {
            // etcd reads this only in a section, and it would turn a check off.
            let flag = catalogue::find(&key).filter(|flag| !flag.name.ends_with(SKIP_CHECK));
            lines.push(line(flag, key, &value)?);
            continue;
        }

        for (name, value) in entries(&value).map_err(|why| format!("{key}: {why}"))? {
            lines.push(security_line(&key, &name, &value)?);
        }
    }
    Ok(lines)
}

/// Reads one entry of a security section. Fails unless the entry is understood, or harmless.
fn security_line(section: &str, name: &str, value: &Yaml) -> Result<Line, String> {
    let flag = security_flag(section, name);
    let place = format!("{section}.{name}");

    // Ignoring an entry that is off, or that would turn a check off, weakens nothing.
    let is_harmless =
        name == SKIP_CHECK || scalar(value).is_some_and(|it| it.is_empty() || it == "false");
    if flag.is_none() && !is_harmless {
        return Err(format!("{place:?} is not supported, and may be meant as a restriction"));
    }

    // The flag is a list with commas, in which such a name would allow others, or all.
    let mut names = value.as_vec().into_iter().flatten().filter_map(Yaml::as_str);
    if names.any(|name| name.trim().is_empty() || name.contains(',')) {
        return Err(format!("{place:?} has a name that is empty or contains a comma"));
    }

    line(flag, place, value)
}

/// Also accepts a tab between a colon and its value, as etcd does. Only the parser can tell that
/// from a tab inside a value, so each one is replaced when the parser stops at it.
fn load(content: &str) -> Result<Vec<Yaml>, String> {
    // YAML reads all three line ends alike, and the parser counts them all.
    let mut content = content.replace("\r\n", "\n").replace('\r', "\n");

    loop {
        let why = match YamlLoader::load_from_str(&content) {
            Ok(documents) => return Ok(documents),
            Err(why) => why,
        };

        // The marker's index counts bytes in some places and characters in others.
        let line = why.marker().line();
        let column = why.marker().col();
        let start: usize = content.split_inclusive('\n').take(line - 1).map(str::len).sum();
        match content[start..].char_indices().take(column).last() {
            Some((at, '\t')) if why.info().starts_with("':' must be followed") => {
                content.replace_range(start + at..=start + at, " ");
            }
            _ => return Err(why.to_string()),
        }
    }
}

fn line(flag: Option<Flag>, place: String, value: &Yaml) -> Result<Line, String> {
    match scalar(value) {
        None if flag.is_some() => Err(format!("{place} needs a plain value")),
        value => Ok(Line { place, flag, value: value.unwrap_or_default() }),
    }
}

fn security_flag(section: &str, name: &str) -> Option<Flag> {
    let (prefix, urls) = match (section == PEER_SECURITY, name.starts_with("allowed-")) {
        (true, true) => ("peer-cert-", "listen-peer-urls"),
        (true, false) => ("peer-", "listen-peer-urls"),
        (false, true) => ("client-cert-", "listen-client-urls"),
        (false, false) => ("", "listen-client-urls"),
    };
    catalogue::find(&format!("{prefix}{name}")).filter(|flag| flag.fate == Fate::Tls(urls))
}

/// Returns the entries of a mapping that have a value, with their names in lower case.
fn entries(mapping: &Yaml) -> Result<Vec<(String, Yaml)>, String> {
    let entry = |(key, value): (Yaml, Yaml)| {
        let key = key.as_str().ok_or("expected names before the colons")?;
        // Go takes some other letters for their ASCII counterparts.
        if !key.is_ascii() {
            return Err(format!("{key:?} has a character that is not ASCII"));
        }
        Ok((key.to_lowercase(), value))
    };
    merged(mapping)?.into_iter().filter(|(_, value)| !value.is_null()).map(entry).collect()
}

/// Resolves the merge key of a mapping.
fn merged(mapping: &Yaml) -> Result<Hash, String> {
    let mut all = Hash::new();
    if mapping.is_null() {
        return Ok(all);
    }

    for (key, value) in mapping.as_hash().ok_or("expected lines like 'name: value'")? {
        if key.as_str() != Some(MERGE) {
            all.insert(key.clone(), value.clone());
            continue;
        }

        let mut inherited = Hash::new();
        let sources = value.as_vec().map_or(std::slice::from_ref(value), Vec::as_slice);
        // Of several sources, the first one counts.
        for source in sources.iter().rev() {
            inherited.extend(merged(source)?);
        }

        // YAML lets the earlier line count, but some of Go's parsers the merge.
        if let Some((key, _)) =
            all.iter().find(|(key, own)| inherited.get(key).is_some_and(|it| it != *own))
        {
            let key = key.as_str().unwrap_or_default();
            return Err(format!("{key:?} is also set by a later {MERGE}: put that line first"));
        }
        all.extend(inherited);
    }
    Ok(all)
}

/// Returns a value as it would be written after a flag.
fn scalar(value: &Yaml) -> Option<String> {
    match value {
        Yaml::String(text) | Yaml::Real(text) => Some(text.clone()),
        Yaml::Integer(number) => Some(number.to_string()),
        Yaml::Boolean(is_on) => Some(is_on.to_string()),
        Yaml::Array(items) => Some(items.iter().map(scalar).collect::<Option<Vec<_>>>()?.join(",")),
        _ => None,
    }
}

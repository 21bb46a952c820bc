//! [`Given`]: etcd's flags, from wherever they were given.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;

use yaml_rust2::{Yaml, YamlLoader};

use super::catalogue::{self, Flag};

/// These say what the process does, so a configuration file does not replace them.
const ACTIONS: [&str; 4] = ["help", "version", "print-config", "check-config"];

/// The values by the names of their flags. An empty value counts as none.
#[derive(Debug, Default)]
pub(super) struct Given {
    values: BTreeMap<&'static str, String>,
    /// A sentence for each name that is unknown, where etcd tolerates that.
    pub(super) unknown: Vec<String>,
}

impl Given {
    /// A flag overrides its variable. As in etcd, a configuration file replaces both.
    pub(super) fn read(
        flags: &[OsString],
        variables: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, String> {
        let mut given = Self::default();
        for (variable, value) in variables {
            let Some(variable) = variable.to_str() else { continue };
            let Some(name) = variable.strip_prefix("ETCD_") else { continue };
            // Images set ETCD_VERSION to say what they contain.
            match catalogue::find(&name.to_lowercase().replace('_', "-")) {
                Some(flag) if !ACTIONS.contains(&flag.name) => {
                    given.set(flag, text(&value)?, variable)?;
                }
                _ => given.unknown.push(format!("the variable {variable} has no effect")),
            }
        }
        given.read_flags(flags)?;
        let Some(path) = given.get("config-file").map(str::to_owned) else { return Ok(given) };
        given.values.retain(|name, _| ACTIONS.contains(name));
        given.unknown.clear();
        let content = fs::read_to_string(&path).map_err(|why| why.to_string());
        content.and_then(|it| given.read_file(&it)).map_err(|why| format!("{path}: {why}"))?;
        Ok(given)
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    pub(super) fn is_on(&self, name: &str) -> bool {
        self.get(name) == Some("true")
    }

    pub(super) fn name(&self) -> &str {
        self.get("name").unwrap_or("default")
    }

    pub(super) fn data_dir(&self) -> PathBuf {
        self.get("data-dir").map_or_else(|| format!("{}.etcd", self.name()).into(), Into::into)
    }

    /// Follows Go's package `flag`.
    fn read_flags(&mut self, words: &[OsString]) -> Result<(), String> {
        let mut words = words.iter().map(text);
        while let Some(word) = words.next().transpose()? {
            let Some(flag) = word.strip_prefix("--").or_else(|| word.strip_prefix('-')) else {
                return Err(format!("{word:?} is not a flag; a switch takes its value after '='"));
            };
            let (name, value) = flag.split_once('=').map_or((flag, None), |(a, b)| (a, Some(b)));
            match (catalogue::find(name), value) {
                (Some(flag), value) => {
                    let value = value.or(flag.is_switch.then_some("true")).map(Ok);
                    let value = value.or_else(|| words.next());
                    let value = value.ok_or_else(|| format!("--{name} needs a value"))??;
                    self.set(flag, value, &format!("--{name}"))?;
                }
                // These come and go with etcd's releases, and the rest of them are switches.
                (None, _) if name.starts_with("experimental-") => {
                    self.unknown.push(format!("--{} has no effect", name.escape_debug()));
                }
                (None, _) => return Err(format!("etcd has no flag {word:?}; see --help")),
            }
        }
        Ok(())
    }

    fn read_file(&mut self, content: &str) -> Result<(), String> {
        let documents = YamlLoader::load_from_str(content.trim_start_matches('\u{feff}'));
        match documents.map_err(|why| why.to_string())?.first() {
            None | Some(Yaml::Null) => Ok(()),
            Some(document) => self.read_section("", document),
        }
    }

    fn read_section(&mut self, section: &str, content: &Yaml) -> Result<(), String> {
        for (key, value) in content.as_hash().ok_or("expected lines like 'name: value'")? {
            let key = key.as_str().ok_or("expected names before the colons")?;
            let name = match (section, key) {
                ("client-transport-security", "allowed-hostname") => format!("client-cert-{key}"),
                ("peer-transport-security", "allowed-cn" | "allowed-hostname") => {
                    format!("peer-cert-{key}")
                }
                ("peer-transport-security", _) => format!("peer-{key}"),
                _ => key.to_owned(),
            };
            match (catalogue::find(&name), value) {
                (_, Yaml::Null) => {}
                (None, _) if section.is_empty() && key.ends_with("-transport-security") => {
                    self.read_section(key, value)?;
                }
                (Some(flag), _) if !ACTIONS.contains(&flag.name) => {
                    let value =
                        scalar(value).ok_or_else(|| format!("{key} needs a plain value"))?;
                    self.set(flag, &value, key)?;
                }
                _ => self.unknown.push(format!("{key:?} in the configuration file has no effect")),
            }
        }
        Ok(())
    }

    /// `place` is what the user has written.
    fn set(&mut self, flag: Flag, value: &str, place: &str) -> Result<(), String> {
        let value = match (flag.is_switch, &*value.trim().to_lowercase()) {
            (true, "1" | "t" | "true" | "yes" | "on") => "true",
            (true, "0" | "f" | "false" | "no" | "off") => "false",
            (true, "") | (false, _) => value.trim(),
            (true, _) => return Err(format!("{place} is {value:?}: expected true or false")),
        };
        self.values.insert(flag.name, value.to_owned());
        Ok(())
    }
}

fn text(word: &OsString) -> Result<&str, String> {
    word.to_str().ok_or_else(|| format!("{} is not valid UTF-8", word.display()))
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

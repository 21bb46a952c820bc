//! [`EtcdFlags`]: etcd's flags, from wherever they were given.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use super::catalogue::{self, Flag};
use super::config_file::{self, Line};

/// These say what the process does, so a configuration file does not replace them.
const ACTIONS: [&str; 4] = ["help", "version", "print-config", "check-config"];

/// etcd lacks these, so a file that was written for etcd must not silently replace them.
const SAFETY_FLAGS: [&str; 3] = ["production", "auto-rejoin", "wait-for-leader"];

/// The values by the names of their flags. An empty value counts as none.
#[derive(Debug, Default)]
pub(super) struct EtcdFlags {
    values: BTreeMap<&'static str, String>,
    /// A sentence for each name that is unknown, where etcd tolerates that.
    pub(super) unknown: Vec<String>,
    /// A sentence for each restriction of access that was given, but is not among the values.
    pub(super) lost_restrictions: Vec<String>,
    /// A variable or the file has `enable-v2`, which is not among the values.
    pub(super) has_api_v2: bool,
}

impl EtcdFlags {
    /// Reads etcd's options. A flag overrides its variable. As in etcd, a configuration file
    /// replaces both.
    pub(super) fn read(
        flags: &[OsString],
        variables: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, String> {
        let mut of_flags = Self::default();
        of_flags.read_flags(flags)?;

        let variables: Vec<_> = variables.into_iter().collect();
        let of_variable = variables.iter().find(|(name, _)| name == "ETCD_CONFIG_FILE");
        let of_variable = of_variable.map(|(_, path)| text(path)).transpose()?.map(str::trim);
        let config_file = of_flags.get("config-file").or(of_variable).filter(|it| !it.is_empty());

        let mut given = Self::default();
        if let Some(path) = config_file {
            given.read_file(path).map_err(|why| format!("{path}: {why}"))?;
            given.note_replaced_restrictions(&of_flags);

            // An invalid variable is as harmless here as it is for etcd.
            let mut of_variables = Self::default();
            for variable in variables.chunks(1) {
                let _ = of_variables.read_variables(variable);
            }
            given.note_replaced_restrictions(&of_variables);
            given.lost_restrictions.append(&mut of_variables.lost_restrictions);

            of_flags.values.retain(|name, _| ACTIONS.contains(name) || SAFETY_FLAGS.contains(name));
        } else {
            given.read_variables(&variables)?;
            given.unknown.append(&mut of_flags.unknown);
        }

        given.values.append(&mut of_flags.values);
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
        if let Some(given) = self.get("data-dir") {
            return given.into();
        }

        // A name is not a mistyped path, whatever it looks like.
        let default = PathBuf::from(format!("{}.etcd", self.name()));
        match flags::NewPath::Directory.check(&default) {
            Ok(()) => default,
            Err(_) => PathBuf::from(".").join(default),
        }
    }

    /// Notes the restrictions of another source that the configuration file does not repeat.
    fn note_replaced_restrictions(&mut self, other: &Self) {
        for flag in catalogue::all() {
            let restricts =
                |source: &Self| source.get(flag.name).is_some_and(|it| flag.restricts_access(it));
            if restricts(other) && !restricts(self) {
                self.lost_restrictions.push(format!(
                    "--{} has no effect beside a configuration file: move it into the file",
                    flag.name
                ));
            }
        }
    }

    fn read_variables(&mut self, variables: &[(OsString, OsString)]) -> Result<(), String> {
        for (variable, value) in variables {
            let Some(variable) = variable.to_str() else { continue };
            let Some(name) = variable.strip_prefix("ETCD_") else { continue };

            // Images set ETCD_VERSION to say what they contain.
            let name = name.to_lowercase().replace('_', "-");
            if let Some(flag) = catalogue::find(&name).filter(is_configurable) {
                self.set(flag, text(value)?, variable)?;
            } else {
                let place = format!("the variable {variable}");
                self.note_unknown(&name, &value.to_string_lossy(), &place);
            }
        }
        Ok(())
    }

    /// Follows Go's package `flag`.
    fn read_flags(&mut self, words: &[OsString]) -> Result<(), String> {
        let mut words = words.iter().map(text);
        while let Some(word) = words.next().transpose()? {
            let Some(flag) = word.strip_prefix("--").or_else(|| word.strip_prefix('-')) else {
                return Err(format!("{word:?} is not a flag; a switch takes its value after '='"));
            };
            let (name, value) = match flag.split_once('=') {
                Some((name, value)) => (name, Some(value)),
                None => (flag, None),
            };

            match (catalogue::find(name), value) {
                (Some(flag), value) => {
                    let value = match value {
                        Some(value) => value,
                        None if flag.is_switch => "true",
                        None => words.next().ok_or_else(|| format!("--{name} needs a value"))??,
                    };
                    self.set(flag, value, &format!("--{name}"))?;
                }
                // Experimental flags vary between etcd's releases. The unknown ones are switches.
                (None, _) if name.starts_with("experimental-") => {
                    self.unknown.push(format!("--{} has no effect", name.escape_debug()));
                }
                (None, _) => return Err(format!("etcd has no flag {word:?}; see --help")),
            }
        }
        Ok(())
    }

    fn read_file(&mut self, path: &str) -> Result<(), String> {
        let content = text_file::read(path).map_err(|why| why.to_string())?;

        for Line { place, flag, value } in config_file::parse(&content)? {
            let Some(flag) = flag.filter(is_configurable) else {
                let name = place.replace('_', "-");
                self.note_unknown(&name, &value, &format!("{place:?} in the configuration file"));
                continue;
            };

            let earlier = self.values.get(flag.name).cloned();
            self.set(flag, &value, &place)?;
            // Which of two different values counts would depend on the parser.
            if earlier.is_some_and(|earlier| earlier != self.values[flag.name]) {
                return Err(format!("{place} contradicts an earlier line"));
            }
        }
        Ok(())
    }

    /// Notes a name that etcd ignores too. `place` says where it stands.
    fn note_unknown(&mut self, name: &str, value: &str, place: &str) {
        self.has_api_v2 |= name == "enable-v2" && switch_value(value) == Some("true");

        let is_meant =
            |flag: &Flag| flag.restricts_access(value) && flags::resembles(name, flag.name);

        match catalogue::all().find(is_meant) {
            Some(Flag { name, .. }) => {
                let why = format!("{place} has no effect: if it stands for --{name}, correct it");
                self.lost_restrictions.push(why);
            }
            None => self.unknown.push(format!("{place} has no effect")),
        }
    }

    /// `place` is the flag's name as the user has written it, for error messages.
    fn set(&mut self, flag: Flag, value: &str, place: &str) -> Result<(), String> {
        let value = if flag.is_switch {
            switch_value(value)
                .ok_or_else(|| format!("{place} is {value:?}: expected true or false"))?
        } else {
            value.trim()
        };
        self.values.insert(flag.name, value.to_owned());
        Ok(())
    }
}

fn switch_value(value: &str) -> Option<&'static str> {
    match &*value.trim().to_lowercase() {
        "1" | "t" | "true" | "y" | "yes" | "on" => Some("true"),
        "0" | "f" | "false" | "n" | "no" | "off" => Some("false"),
        "" => Some(""),
        _ => None,
    }
}

/// Returns whether a variable or a file can set this flag. etcd 3.6 and later ignore `enable-v2`
/// there, so old files and units still have it.
fn is_configurable(flag: &Flag) -> bool {
    !ACTIONS.contains(&flag.name) && flag.name != "enable-v2"
}

fn text(word: &OsString) -> Result<&str, String> {
    word.to_str().ok_or_else(|| format!("{} is not valid UTF-8", word.display()))
}

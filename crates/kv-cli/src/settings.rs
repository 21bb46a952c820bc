//! `config`: shows settings that all nodes follow, and changes them.

use std::io::Write;
use std::time::Duration;

use clap::Subcommand;
use flags::{Size, duration, duration_text, whole};
use kv_client::Client;
use kv_client::kv_proto::settings::Unit;
use kv_client::kv_proto::{ClusterSettings, Setting};
use serde::Serialize;

use crate::failure::Failure;
use crate::output::{self, Format, written};

/// Stands for the value that a node has without a setting.
const DEFAULT: &str = "default";

/// Subcommands of `config`.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigAction {
    /// Print every setting with its value
    #[command(alias = "ls")]
    List,
    /// Print the value of a setting
    Get {
        /// The name of the setting, as 'config list' prints it
        name: Setting,
    },
    /// Change a setting on all nodes at once
    Set {
        /// The name of the setting, as 'config list' prints it
        name: Setting,
        /// The value, as the flag of kv-server takes it; with 'default', each node follows its own
        /// flag
        value: String,
    },
}

#[derive(Serialize)]
struct Row {
    name: &'static str,
    value: String,
    /// Whether the cluster stores the value. Otherwise it is that of the answering node's flag.
    is_set: bool,
}

/// Runs a subcommand.
pub(crate) fn run(
    action: &ConfigAction,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    match action {
        ConfigAction::List => {
            let [set, in_force] = client.settings()?.reply;
            let rows: Vec<_> = Setting::ALL.iter().map(|it| row(*it, &set, &in_force)).collect();
            written(match format {
                Format::Json => output::json(out, &rows),
                _ => rows.iter().try_for_each(|Row { name, value, is_set }| {
                    let origin = if *is_set { "cluster" } else { "flag" };
                    writeln!(out, "{name}\t{value}\t{origin}")
                }),
            })
        }
        ConfigAction::Get { name } => {
            let [set, in_force] = client.settings()?.reply;
            let row = row(*name, &set, &in_force);
            written(match format {
                Format::Json => output::json(out, &row),
                _ => output::line(out, row.value.as_bytes()),
            })
        }
        ConfigAction::Set { name, value } => {
            let number = match &**value {
                DEFAULT => None,
                value => Some(read(*name, value)?),
            };
            let change = [(*name, number)].into_iter().collect();
            client.change_settings(change).map_err(Failure::Write)?;
            let value = number.map_or_else(|| DEFAULT.to_owned(), |value| show(*name, value));
            written(match format {
                Format::Json => {
                    let (name, is_set) = (name.name(), number.is_some());
                    output::json(out, &Row { name, value, is_set })
                }
                _ => writeln!(out, "{name} is {value}"),
            })
        }
    }
}

fn row(setting: Setting, set: &ClusterSettings, in_force: &ClusterSettings) -> Row {
    let value = in_force.get(setting).map_or_else(|| DEFAULT.into(), |value| show(setting, value));
    Row { name: setting.name(), value, is_set: set.get(setting).is_some() }
}

/// Reads a value as the flag of `kv-server` does.
fn read(setting: Setting, text: &str) -> Result<u64, Failure> {
    let value = match setting.unit() {
        Unit::Millis => {
            duration(text).map(|duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
        }
        Unit::Bytes => text.parse().map(|Size(bytes)| bytes),
        _ => whole(0..=u64::MAX)(text),
    };
    value.map_err(|why| Failure::Usage(format!("{text:?} is no value for {setting}: {why}")))
}

/// Writes a value as [`read`] takes it.
fn show(setting: Setting, value: u64) -> String {
    match setting.unit() {
        Unit::Millis => duration_text(Duration::from_millis(value)),
        Unit::Bytes => Size(value).to_string(),
        _ => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_as_they_are_shown() {
        for (setting, text) in [
            (Setting::KeepTime, "90s"),
            (Setting::SnapshotRate, "32MiB"),
            (Setting::KeepRevisions, "10000"),
        ] {
            assert_eq!(
                read(setting, text).map(|value| show(setting, value)).ok().as_deref(),
                Some(text)
            );
            let said = read(setting, "much").expect_err("it is no value").to_string();
            assert!(said.contains(setting.name()) && said.contains("write"), "{said}");
        }
    }
}

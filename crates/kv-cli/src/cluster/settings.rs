//! `config`: shows settings that all nodes follow, and changes them.

use std::io::Write;

use flags::{Size, bare_duration_warning, bare_size_warning, duration};
use flags::{UNLIMITED, setting_text};
use kv_client::Client;
use kv_client::kv_proto::settings::Unit;
use kv_client::kv_proto::{ClusterSettings, Setting, SettingsChange};
use serde::Serialize;

use crate::args::commands::ConfigAction;
use crate::failure::Failure;
use crate::output::{self, Format, written};

/// Stands for the value that a node has without a setting.
const DEFAULT: &str = "default";

#[derive(Serialize)]
struct Row {
    name: &'static str,
    value: String,
    /// `cluster` if that stores the value; otherwise the answering node's `flag`, or the `default`.
    origin: &'static str,
}

impl Row {
    fn new(setting: Setting, value: String, is_set: bool) -> Self {
        let origin = match setting.default_value() {
            _ if is_set => "cluster",
            Some(_) => DEFAULT,
            None => "flag",
        };
        Self { name: setting.name(), value, origin }
    }
}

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
                Format::Text | Format::Table => {
                    let cells = |row: Row| [row.name.into(), row.value, row.origin.into()];
                    output::rows(
                        out,
                        format,
                        ["setting", "value", "origin"],
                        rows.into_iter().map(cells),
                    )
                }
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
            let change: SettingsChange = [(*name, number)].into_iter().collect();
            // An older server would store any value.
            change.check().map_err(Failure::Usage)?;
            client.change_settings(change).map_err(Failure::Write)?;
            let value =
                number.map_or_else(|| DEFAULT.to_owned(), |value| setting_text(*name, value));
            written(match format {
                Format::Json => output::json(out, &Row::new(*name, value, number.is_some())),
                _ => writeln!(out, "{name} is {value}"),
            })
        }
    }
}

fn row(setting: Setting, set: &ClusterSettings, in_force: &ClusterSettings) -> Row {
    Row::new(setting, setting_text(setting, in_force.limit(setting)), set.get(setting).is_some())
}

/// Reads a value as the flag of `kv-server` does.
fn read(setting: Setting, text: &str) -> Result<u64, Failure> {
    let (value, warning) = match setting.unit() {
        _ if text == UNLIMITED => (Ok(u64::MAX), None),
        Unit::Millis => (
            duration(text).map(|duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)),
            bare_duration_warning(setting.name(), text),
        ),
        Unit::Bytes => {
            (text.parse().map(|Size(bytes)| bytes), bare_size_warning(setting.name(), text))
        }
        // The cluster checks the range, which differs from setting to setting.
        _ => (text.parse().map_err(|_| "expected a whole number".to_owned()), None),
    };
    if let Some(warning) = warning {
        log::warn!("{warning}");
    }
    value.map_err(|why| Failure::Usage(format!("invalid value {text:?} for {setting}: {why}")))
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
            (Setting::MaxLeases, "unlimited"),
        ] {
            assert_eq!(
                read(setting, text).map(|value| setting_text(setting, value)).ok().as_deref(),
                Some(text)
            );
            let said = read(setting, "much").expect_err("it is no value").to_string();
            assert!(said.contains(setting.name()) && said.contains("expected"), "{said}");
        }
    }
}

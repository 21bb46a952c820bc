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
    /// `cluster` for a cluster setting; otherwise the responding node's `flag`, or the `default`.
    origin: &'static str,
}

impl Row {
    /// Describes a setting. `stored` is the value that is set for the cluster, if there is one.
    fn new(setting: Setting, value: String, stored: Option<u64>) -> Self {
        let origin = match setting.default_value() {
            _ if stored.is_some() => "cluster",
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
        ConfigAction::List => list(client, format, out),
        ConfigAction::Get { name } => {
            let [stored, in_force] = client.settings()?.reply;
            let row = row(*name, &stored, &in_force);
            output::result(out, format, &row.value, &row)
        }
        ConfigAction::Set { name, value } => set(*name, value, client, format, out),
    }
}

fn list(client: &mut Client, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    let [stored, in_force] = client.settings()?.reply;
    let rows = Setting::ALL.iter().map(|setting| row(*setting, &stored, &in_force));

    written(match format {
        Format::Json => output::json(out, &rows.collect::<Vec<_>>()),
        Format::Text | Format::Table => {
            let cells = rows.map(|row| [row.name.into(), row.value, row.origin.into()]);
            output::rows(out, format, ["setting", "value", "origin"], cells)
        }
    })
}

fn set(
    setting: Setting,
    typed: &str,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let number = match typed {
        DEFAULT => None,
        _ => Some(parse_value(setting, typed)?),
    };

    let change: SettingsChange = [(setting, number)].into_iter().collect();
    // The client checks the range too, because a server before 0.1.2 would store any value.
    change.check().map_err(Failure::Usage)?;
    client.change_settings(change).map_err(Failure::Write)?;

    let value = number.map_or_else(|| DEFAULT.to_owned(), |number| setting_text(setting, number));
    let text = format!("{setting} is {value}");
    output::result(out, format, &text, &Row::new(setting, value, number))
}

fn row(setting: Setting, stored: &ClusterSettings, in_force: &ClusterSettings) -> Row {
    let value = setting_text(setting, in_force.limit(setting));
    Row::new(setting, value, stored.get(setting))
}

/// Parses a value as the corresponding flag of `kv-server` does.
fn parse_value(setting: Setting, text: &str) -> Result<u64, Failure> {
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
            let value = parse_value(setting, text).expect("it is valid");
            assert_eq!(setting_text(setting, value), text);

            let said = parse_value(setting, "much").expect_err("it is no value").to_string();
            assert!(said.contains(setting.name()) && said.contains("expected"), "{said}");
        }
    }
}

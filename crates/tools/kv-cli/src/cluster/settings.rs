//! `config`: shows settings that all nodes follow, and changes them.

use std::io::Write;

use kv_client::Client;
use kv_client::kv_proto::{ClusterSettings, Setting, SettingsChange};
use kv_report::{setting_origin, setting_text, setting_value};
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
        Self { name: setting.name(), value, origin: setting_origin(setting, stored) }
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
    let invalid = |why| Failure::Usage(format!("invalid value {typed:?} for {setting}: {why}"));
    let number = match typed {
        DEFAULT => None,
        _ => Some(setting_value(setting, typed).map_err(invalid)?),
    };

    let change: SettingsChange = [(setting, number)].into_iter().collect();
    // A value that no server accepts needs no connection.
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

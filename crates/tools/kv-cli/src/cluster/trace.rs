//! `trace`: stores a value, and prints when the write reached each stage of replication.

use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::time::Instant;

use kv_client::Client;
use kv_client::kv_proto::Compact;
use kv_client::kv_proto::admin::{StageEvent, TraceStage};
use serde::Serialize;

use crate::args::commands::TraceAction;
use crate::failure::Failure;
use crate::output::{self, Format, written};

/// The timings of a write. The leader times the stages, each node its own disk, and this machine
/// the round trip. So no two clocks are compared.
#[derive(Serialize)]
struct Trace {
    leader: u64,
    stages: Vec<Row>,
    /// The round trip from this client.
    whole_micros: u64,
}

/// One stage of the write.
#[derive(Serialize)]
struct Row {
    after_micros: u64,
    event: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    disk_micros: Option<u64>,
}

impl From<&TraceStage> for Row {
    fn from(stage: &TraceStage) -> Self {
        let (event, node) = match stage.event {
            StageEvent::Durable { node } => ("durable", Some(node)),
            StageEvent::Committed => ("committed", None),
            StageEvent::Applied => ("applied", None),
            _ => ("other", None),
        };
        Self { after_micros: stage.after_micros, event, node, disk_micros: None }
    }
}

pub(crate) fn run(
    action: &TraceAction,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let TraceAction::Put { key, value } = action;

    // A compaction that keeps every revision connects to the leader before the timing starts.
    client.compact(Compact::Keep(u64::MAX)).map_err(Failure::Write)?;

    let sent = Instant::now();
    let response = client.trace_put(key.as_bytes(), value.as_bytes()).map_err(Failure::Write)?;
    let mut trace = Trace {
        leader: response.header.node_id,
        stages: response.reply.stages.iter().map(Row::from).collect(),
        whole_micros: u64::try_from(sent.elapsed().as_micros()).unwrap_or(u64::MAX),
    };
    add_disk_times(&mut trace.stages, response.reply.index, client);

    written(match format {
        Format::Json => output::json(out, &trace),
        Format::Table => print_table(&trace, out),
        Format::Text => print_text(&trace, out),
    })
}

/// Asks each node that has the entry how long its disk sync took. The write has succeeded, so a
/// node that does not respond only lacks its figure.
fn add_disk_times(stages: &mut [Row], index: u64, client: &Client) {
    let Ok(status) = client.status(client.endpoints().current()) else { return };

    for member in status.reply.members {
        if let Some(row) = stages.iter_mut().find(|row| row.node == Some(member.id))
            && let Some(address) = member.client_address
            && let Ok(Some(took)) = client.sync_time(&address, index)
        {
            row.disk_micros = took.as_micros().try_into().ok();
        }
    }
}

fn print_table(trace: &Trace, out: &mut impl Write) -> io::Result<()> {
    let stages = trace.stages.iter().map(|stage| {
        [
            millis(stage.after_micros),
            stage.event.into(),
            stage.node.unwrap_or(trace.leader).to_string(),
            stage.disk_micros.map_or_default(millis),
        ]
    });
    let round_trip =
        [millis(trace.whole_micros), "answered".into(), "client".into(), String::new()];

    output::rows(out, Format::Table, ["ms", "event", "node", "disk ms"], stages.chain([round_trip]))
}

fn print_text(trace: &Trace, out: &mut impl Write) -> io::Result<()> {
    let Trace { leader, stages, whole_micros } = trace;
    let mut line = |micros: u64, what: &str| writeln!(out, "{:>10} ms  {what}", millis(micros));
    line(0, &format!("node {leader} (leader) receives the write and sends it to the followers"))?;

    for Row { after_micros, event, node, disk_micros } in stages {
        let what = match (*event, node) {
            ("durable", Some(node)) if node == leader => format!("node {node} has it on disk"),
            ("durable", Some(node)) => {
                format!("node {node} has it on disk, and its acknowledgement has arrived")
            }
            ("committed", _) => "it is committed: a majority has it on disk".to_owned(),
            ("applied", _) => format!("node {leader} applies it, and the write is done"),
            (other, _) => other.to_owned(),
        };
        let disk = disk_micros.map(|micros| format!(" (disk sync took {} ms)", millis(micros)));
        line(*after_micros, &(what + &disk.unwrap_or_default()))?;
    }

    line(*whole_micros, "round trip, as measured by the client")
}

fn millis(micros: u64) -> String {
    format!("{}.{:03}", micros / 1000, micros % 1000)
}

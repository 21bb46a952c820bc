//! `trace`: stores a value, and prints its way through the cluster.

use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::time::Instant;

use kv_client::Client;
use kv_client::kv_proto::Compact;
use kv_client::kv_proto::admin::{Stage, StageEvent};
use serde::Serialize;

use crate::args::commands::TraceAction;
use crate::failure::Failure;
use crate::output::{self, Format, written};

/// The way of a write. The leader times the stages, each node its own disk, and this machine the
/// whole. So no two clocks are compared.
#[derive(Serialize)]
struct Way {
    leader: u64,
    stages: Vec<Row>,
    whole_micros: u64,
}

#[derive(Serialize)]
struct Row {
    after_micros: u64,
    event: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    disk_micros: Option<u64>,
}

impl From<&Stage> for Row {
    fn from(stage: &Stage) -> Self {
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
    // Connects to the leader, which would be part of the time otherwise. This keeps every revision.
    client.compact(Compact::Keep(u64::MAX)).map_err(Failure::Write)?;
    let sent = Instant::now();
    let answer = client.trace_put(key.as_bytes(), value.as_bytes()).map_err(Failure::Write)?;
    let mut way = Way {
        leader: answer.header.node_id,
        stages: answer.reply.stages.iter().map(Row::from).collect(),
        whole_micros: u64::try_from(sent.elapsed().as_micros()).unwrap_or(u64::MAX),
    };
    add_disk_times(&mut way.stages, answer.reply.index, client);
    written(match format {
        Format::Json => output::json(out, &way),
        Format::Table => {
            let stages = way.stages.iter().map(|it| {
                [
                    millis(it.after_micros),
                    it.event.into(),
                    it.node.unwrap_or(way.leader).to_string(),
                    it.disk_micros.map(millis).unwrap_or_default(),
                ]
            });
            let answer =
                [millis(way.whole_micros), "answered".into(), "client".into(), String::new()];
            output::rows(out, format, ["ms", "event", "node", "disk ms"], stages.chain([answer]))
        }
        Format::Text => print(&way, out),
    })
}

/// Asks each node that has the entry for the time of its disk. The write is done, so a node that
/// does not answer only lacks its figure.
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

fn print(way: &Way, out: &mut impl Write) -> std::io::Result<()> {
    let Way { leader, stages, whole_micros } = way;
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
        let disk = disk_micros.map(|it| format!(" (disk sync took {} ms)", millis(it)));
        line(*after_micros, &(what + &disk.unwrap_or_default()))?;
    }
    line(*whole_micros, "round trip, as measured by the client")
}

fn millis(micros: u64) -> String {
    format!("{}.{:03}", micros / 1000, micros % 1000)
}

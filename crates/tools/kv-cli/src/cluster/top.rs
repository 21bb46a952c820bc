//! `top`: asks every node for its sample of the activity, and prints the busiest keys, prefixes and
//! clients.

use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::thread;
use std::time::Duration;

use comfy_table::{CellAlignment, Table};
use kv_client::kv_proto::admin::ReportTopic;
use kv_client::kv_proto::{AdminCall, AdminReply, Rpc, RpcReply};
use kv_client::{Client, Config, Connection, Deadline, NodeRow};
use kv_report::activity::{ActivityReport, ClientRank, Counts, KeysRank, Ranking};
use serde_json::{Value, json};

use crate::args::top::TopArgs;
use crate::cluster::refresh;
use crate::escape;
use crate::failure::Failure;
use crate::output::pairs::json_text;
use crate::output::{self, Format, line, written};

const NODE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn run(
    args: &TopArgs,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    if args.watch {
        return refresh::every_second(out, |out| print_once(args, client, format, out));
    }
    print_once(args, client, format, out)
}

fn print_once(
    args: &TopArgs,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let mut nodes = client.cluster_status()?.nodes;
    // `Ranking` expects the leader's report first.
    nodes.sort_by_key(|node| !is_leader(node));

    let seconds = if args.hour { 3600 } else { 60 };
    let results = ask_all(&nodes, &client.config(), seconds);

    let mut reports = Vec::new();
    let mut missing = Vec::new();
    for (node, report) in nodes.iter().map(|node| node.member.id).zip(results) {
        match report {
            Ok(report) => reports.push(report),
            Err(why) => {
                output::warn(&format!("the clients of node {node} are missing: {why}"));
                missing.push(node);
            }
        }
    }
    if reports.is_empty() {
        return Err(Failure::Unhealthy("no node has reported its activity".into()));
    }

    let ranking = Ranking::new(&reports, args.prefix.as_bytes(), args.by.into(), args.limit);
    written(match format {
        Format::Json => output::json(out, &to_json(&ranking, &missing)),
        Format::Text | Format::Table => print(&ranking, out),
    })
}

fn is_leader(node: &NodeRow) -> bool {
    node.status.as_ref().is_ok_and(|status| status.leader == Some(node.member.id))
}

/// Asks the nodes concurrently, and returns their results in the same order.
fn ask_all(
    nodes: &[NodeRow],
    config: &Config,
    seconds: u32,
) -> Vec<Result<ActivityReport, String>> {
    thread::scope(|scope| {
        let threads: Vec<_> =
            nodes.iter().map(|node| scope.spawn(move || ask(node, config, seconds))).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|_| Err("a panic".into())))
            .collect()
    })
}

/// Returns a node's activity in the last `seconds`, or a reason to show to the user.
fn ask(node: &NodeRow, config: &Config, seconds: u32) -> Result<ActivityReport, String> {
    if let Err(why_down) = &node.status {
        return Err(why_down.to_string());
    }
    let address = node.member.client_address.as_ref().ok_or("its client address is unknown")?;

    let deadline = Deadline::after(NODE_TIMEOUT);
    let mut connection =
        Connection::open_with(address, config, &deadline).map_err(|why| why.to_string())?;

    let call = Rpc::Admin(AdminCall::Report(ReportTopic::Activity { seconds }));
    let response = connection.call(call, &deadline).map_err(|why| why.to_string())?;
    if let RpcReply::Admin(reply) = response.reply
        && let AdminReply::Report { text, .. } = *reply
    {
        return serde_json::from_str(&text).map_err(|why| why.to_string());
    }
    Err("it has sent a response of an unexpected kind".into())
}

fn to_json(ranking: &Ranking, missing: &[u64]) -> Value {
    json!({
        "millis": ranking.millis,
        "is_estimate": ranking.is_estimate,
        "missing_nodes": missing,
        "total": with_counts(json!({}), &ranking.total),
        "keys": ranking.keys.iter().map(keys_json).collect::<Value>(),
        "prefixes": ranking.prefixes.iter().map(keys_json).collect::<Value>(),
        "clients": ranking.clients.iter().map(client_json).collect::<Value>(),
    })
}

fn keys_json(KeysRank { key, counts }: &KeysRank) -> Value {
    let (key, encoding) = json_text(key);
    let mut row = json!({
        "key": key,
        "changes": rounded(counts.changes),
        "grown_keys": rounded(counts.grown_keys.significant()),
        "grown_bytes": rounded(counts.grown_bytes.significant()),
    });

    if let Some(encoding) = encoding {
        row["key_encoding"] = encoding.into();
    }
    with_counts(row, counts)
}

fn client_json(ClientRank { user, host, port, counts }: &ClientRank) -> Value {
    with_counts(json!({ "user": user, "host": host, "port": port }), counts)
}

/// Adds the fields that every kind of row has.
fn with_counts(mut row: Value, counts: &Counts) -> Value {
    row["reads"] = rounded(counts.reads).into();
    row["writes"] = rounded(counts.writes).into();
    row["bytes"] = rounded(counts.bytes).into();
    row["watches"] = rounded(counts.watches).into();
    row
}

fn print(ranking: &Ranking, out: &mut impl Write) -> io::Result<()> {
    writeln!(
        out,
        "{:.0} requests and {} a second in the last {} s{}",
        ranking.per_second(ranking.total.requests()),
        size(ranking.per_second(ranking.total.bytes)),
        ranking.millis.div_ceil(1000),
        if ranking.is_estimate { ", estimated from a sample" } else { "" },
    )?;

    print_table(keys_table("key", &ranking.keys, ranking), out)?;
    print_table(keys_table("prefix", &ranking.prefixes, ranking), out)?;
    print_table(clients_table(ranking), out)
}

/// Returns the table of keys or of prefixes. `name` is the header of its first column.
fn keys_table(name: &str, rows: &[KeysRank], ranking: &Ranking) -> Table {
    let mut table =
        output::table([name, "reads/s", "writes/s", "bytes/s", "watches", "changes/s", "growth"]);

    for KeysRank { key, counts } in rows {
        let key = if key.is_empty() { "(across prefixes)".into() } else { escape::cell(key) };
        let [reads, writes, bytes, watches] = traffic_cells(counts, ranking);
        let changes = number(ranking.per_second(counts.changes));
        let growth = match counts.grown_bytes.significant() {
            grown if grown >= 0.5 => format!("+{}", size(grown)),
            shrunk if shrunk <= -0.5 => format!("-{}", size(shrunk)),
            _ => "-".into(),
        };
        table.add_row([key, reads, writes, bytes, watches, changes, growth]);
    }
    table
}

fn clients_table(ranking: &Ranking) -> Table {
    let mut table =
        output::table(["client", "reads/s", "writes/s", "bytes/s", "watches", "busiest port"]);

    for ClientRank { user, host, port, counts } in &ranking.clients {
        let name = match (user, host) {
            (Some(user), Some(host)) => format!("{} at {host}", escape::cell(user.as_bytes())),
            (None, Some(host)) => host.to_string(),
            (_, None) => "other clients".into(),
        };
        let [reads, writes, bytes, watches] = traffic_cells(counts, ranking);
        let port = port.map_or("-".into(), |port| port.to_string());
        table.add_row([name, reads, writes, bytes, watches, port]);
    }
    table
}

/// Returns the columns that every table has: reads, writes and bytes per second, and watches.
fn traffic_cells(counts: &Counts, ranking: &Ranking) -> [String; 4] {
    [
        number(ranking.per_second(counts.reads)),
        number(ranking.per_second(counts.writes)),
        if counts.bytes > 0.0 { size(ranking.per_second(counts.bytes)) } else { "-".into() },
        number(counts.watches),
    ]
}

fn print_table(mut table: Table, out: &mut impl Write) -> io::Result<()> {
    if table.is_empty() {
        return Ok(());
    }

    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    output::fit(&mut table, output::terminal_columns());
    line(out, table.to_string().as_bytes())
}

/// Formats a size without its sign.
fn size(bytes: f64) -> String {
    output::size(rounded(bytes).unsigned_abs())
}

/// Formats a count or a rate, with decimals only if it is small.
fn number(value: f64) -> String {
    match value {
        ..=0.0 => "-".into(),
        ..0.01 => "<0.01".into(),
        ..10.0 => ((value * 100.0).round() / 100.0).to_string(),
        _ => format!("{value:.0}"),
    }
}

#[expect(clippy::cast_possible_truncation, reason = "it is rounded, and far below the limit")]
fn rounded(value: f64) -> i64 {
    value.round() as i64
}

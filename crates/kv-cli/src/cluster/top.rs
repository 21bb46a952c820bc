//! `top`: asks every node for its sample of the activity, and prints the busiest keys, prefixes and
//! clients.

use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::thread;
use std::time::Duration;

use comfy_table::{CellAlignment, Table};
use kv_activity::{ClientRank, Counts, KeysRank, Ranking, Report};
use kv_client::kv_proto::admin::ReportTopic;
use kv_client::kv_proto::{ACTIVITY_SINCE_VERSION, AdminCall, AdminReply, Rpc, RpcReply};
use kv_client::{Client, Config, Connection, Deadline, NodeRow};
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
    nodes.sort_by_key(|it| {
        !it.status.as_ref().is_ok_and(|status| status.leader == Some(it.member.id))
    });
    let (config, seconds) = (&client.config(), if args.hour { 3600 } else { 60 });
    let asked: Vec<_> = thread::scope(|scope| {
        let askers: Vec<_> =
            nodes.iter().map(|it| scope.spawn(move || ask(it, config, seconds))).collect();
        askers.into_iter().map(|it| it.join().unwrap_or_else(|_| Err("a panic".into()))).collect()
    });
    let (mut reports, mut missing) = (Vec::new(), Vec::new());
    for (node, report) in nodes.iter().map(|it| it.member.id).zip(asked) {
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

fn ask(node: &NodeRow, config: &Config, seconds: u32) -> Result<Report, String> {
    node.status.as_ref().map_err(String::clone)?;
    let address = node.member.client_address.as_ref().ok_or("its client address is unknown")?;
    let deadline = Deadline::after(NODE_TIMEOUT);
    let mut connection =
        Connection::open_with(address, config, &deadline).map_err(|why| why.to_string())?;
    if connection.welcome().version < ACTIVITY_SINCE_VERSION {
        return Err("it runs an earlier release".into());
    }
    let call = Rpc::Admin(AdminCall::Report(ReportTopic::Activity { seconds }));
    if let RpcReply::Admin(reply) =
        connection.call(call, &deadline).map_err(|why| why.to_string())?.reply
        && let AdminReply::Report { text, .. } = *reply
    {
        return serde_json::from_str(&text).map_err(|why| why.to_string());
    }
    Err("it has sent a response of an unexpected kind".into())
}

fn to_json(ranking: &Ranking, missing: &[u64]) -> Value {
    let with_counts = |mut row: Value, counts: &Counts| {
        row["reads"] = rounded(counts.reads).into();
        row["writes"] = rounded(counts.writes).into();
        row["bytes"] = rounded(counts.bytes).into();
        row["watches"] = rounded(counts.watches).into();
        row
    };
    let client = |it: &ClientRank| {
        with_counts(json!({ "user": it.user, "host": it.host, "port": it.port }), &it.counts)
    };
    let key = |KeysRank { key, counts }: &KeysRank| {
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
    };
    json!({
        "millis": ranking.millis,
        "is_estimate": ranking.is_estimate,
        "missing_nodes": missing,
        "total": with_counts(json!({}), &ranking.total),
        "keys": ranking.keys.iter().map(key).collect::<Value>(),
        "prefixes": ranking.prefixes.iter().map(key).collect::<Value>(),
        "clients": ranking.clients.iter().map(client).collect::<Value>(),
    })
}

fn print(ranking: &Ranking, out: &mut impl Write) -> io::Result<()> {
    let rate = |count| number(ranking.per_second(count));
    let size = |bytes: f64| output::size(rounded(bytes).unsigned_abs());
    let bytes =
        |it: &Counts| if it.bytes > 0.0 { size(ranking.per_second(it.bytes)) } else { "-".into() };
    let traffic = |it: &Counts| [rate(it.reads), rate(it.writes), bytes(it), number(it.watches)];
    writeln!(
        out,
        "{:.0} requests and {} a second in the last {} s{}",
        ranking.per_second(ranking.total.requests()),
        size(ranking.per_second(ranking.total.bytes)),
        ranking.millis.div_ceil(1000),
        if ranking.is_estimate { ", estimated from a sample" } else { "" },
    )?;
    for (name, rows) in [("key", &ranking.keys), ("prefix", &ranking.prefixes)] {
        let mut table = output::table([
            name,
            "reads/s",
            "writes/s",
            "bytes/s",
            "watches",
            "changes/s",
            "growth",
        ]);
        for KeysRank { key, counts } in rows {
            let key = if key.is_empty() { "(across prefixes)".into() } else { escape::cell(key) };
            let growth = match counts.grown_bytes.significant() {
                grown if grown >= 0.5 => format!("+{}", size(grown)),
                shrunk if shrunk <= -0.5 => format!("-{}", size(shrunk)),
                _ => "-".into(),
            };
            table.add_row(
                [key].into_iter().chain(traffic(counts)).chain([rate(counts.changes), growth]),
            );
        }
        print_table(table, out)?;
    }
    let mut table =
        output::table(["client", "reads/s", "writes/s", "bytes/s", "watches", "busiest port"]);
    for ClientRank { user, host, port, counts } in &ranking.clients {
        let user = user.as_ref().map(|it| format!("{} at ", escape::cell(it.as_bytes())));
        let name = host
            .map_or("other clients".into(), |host| format!("{}{host}", user.unwrap_or_default()));
        let port = port.map_or("-".into(), |it| it.to_string());
        table.add_row([name].into_iter().chain(traffic(counts)).chain([port]));
    }
    print_table(table, out)
}

fn print_table(mut table: Table, out: &mut impl Write) -> io::Result<()> {
    if table.is_empty() {
        return Ok(());
    }
    table.column_iter_mut().skip(1).for_each(|it| it.set_cell_alignment(CellAlignment::Right));
    output::fit(&mut table, output::terminal_columns());
    line(out, table.to_string().as_bytes())
}

/// Writes a count or a rate, with decimals only if it is small.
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

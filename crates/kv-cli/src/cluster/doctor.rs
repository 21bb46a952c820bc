//! `doctor`: asks every node for its status, limits, settings and metrics, and prints the problems
//! that `kv-doctor` finds in them.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use kv_client::kv_proto::ClusterSettings;
use kv_client::{Client, ClusterStatus, Config, Connection, Deadline};
use kv_doctor::{Details, Finding, Metrics, diagnose, unprotected_ports};
use serde::Serialize;
use wire::transport::Transport;

use crate::cluster::{health, status};
use crate::escape;
use crate::failure::Failure;
use crate::output::{self, Format, written};

/// How long to wait for the limits and the metrics of one node.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// Far more than the metrics of a node take.
const MAX_BYTES: u64 = 4 << 20;

/// Runs `doctor`. Fails if there is something to mend.
pub(crate) fn run(
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let (cluster, can_serve) = status::observe(client)?;
    let config = client.config().with_timeout(NODE_TIMEOUT);
    let details: Vec<_> =
        running(&cluster).map(|(id, address)| ask(id, address, &config, can_serve)).collect();
    let findings = diagnose(&cluster, can_serve, &details, &health::survey(client, &cluster));
    print(&cluster, &findings, &unprotected_ports(&details), format, out)?;
    match findings.len() {
        0 => Ok(()),
        _ if !can_serve => Err(Failure::NoQuorum),
        1 => Err(Failure::Unhealthy("found 1 problem".into())),
        count => Err(Failure::Unhealthy(format!("found {count} problems"))),
    }
}

/// Returns what the nodes wait for that were rolled back.
pub(super) fn awaited_members(client: &Client, cluster: &ClusterStatus) -> Vec<Finding> {
    let ask = |(id, address)| {
        let metrics = fetch_metrics(address, &client.config(), &Deadline::after(NODE_TIMEOUT));
        Some(kv_doctor::awaited_members(cluster, id, &metrics.ok()?))
    };
    // Such a node never leads.
    let leader = status::leader(cluster).map(|(id, _)| id);
    running(cluster).filter(|(id, _)| Some(*id) != leader).filter_map(ask).flatten().collect()
}

/// Returns the ids and client addresses of the nodes that have responded.
fn running(cluster: &ClusterStatus) -> impl Iterator<Item = (u64, &str)> {
    let up = cluster.nodes.iter().filter(|row| row.status.is_ok());
    up.filter_map(|row| Some((row.member.id, row.member.client_address.as_deref()?)))
}

/// Asks one node. What it does not answer is not checked: its status says whether it is up.
fn ask(id: u64, address: &str, config: &Config, can_serve: bool) -> Details {
    let deadline = Deadline::after(NODE_TIMEOUT);
    let connection = Connection::open_with(address, config, &deadline).ok();
    let limits = connection.map(|connection| connection.welcome().limits);
    let metrics = fetch_metrics(address, config, &deadline).ok();
    let clock = metrics.as_ref().and_then(|metrics| metrics.clock_offset(SystemTime::now()));
    let settings = can_serve.then(|| settings_of(id, address, config)).flatten();
    Details { id, limits, metrics, clock, settings }
}

/// Fetches the metrics of the node at this client address.
fn fetch_metrics(address: &str, config: &Config, deadline: &Deadline) -> io::Result<Metrics> {
    let left = || deadline.remaining().ok_or(io::ErrorKind::TimedOut);
    let socket = Arc::new(TcpStream::connect(address)?);
    let connection: Arc<dyn Transport> = match &config.tls {
        Some(tls) => tls.connect(socket, address, left()?)?,
        None => socket,
    };
    let mut stream = &*connection;
    stream.socket().set_read_timeout(Some(left()?))?;
    stream.socket().set_write_timeout(Some(left()?))?;
    // With this version of HTTP, the answer is not chunked and ends with the connection.
    write!(stream, "GET /metrics HTTP/1.0\r\nHost: {address}\r\n\r\n")?;
    let mut answer = String::new();
    stream.take(MAX_BYTES).read_to_string(&mut answer)?;
    Ok(Metrics::parse(&answer))
}

fn settings_of(id: u64, address: &str, config: &Config) -> Option<ClusterSettings> {
    let answer = Client::with_config([address], config.clone()).ok()?.settings().ok()?;
    let [_, in_force] = answer.reply;
    // The client may have gone on to another node.
    (answer.header.node_id == id).then_some(in_force)
}

fn print(
    cluster: &ClusterStatus,
    findings: &[Finding],
    warnings: &[Finding],
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    if format == Format::Json {
        let nodes = cluster.nodes.len();
        return written(output::json(out, &Report { nodes, findings, warnings }));
    }
    if findings.is_empty() {
        written(writeln!(out, "all {} nodes are healthy", cluster.nodes.len()))?;
    }
    let mut rows = findings.iter().chain(warnings).map(|finding| {
        [&finding.place(), &finding.problem, &finding.remedy]
            .map(|text| escape::visible(text.as_bytes()))
    });
    written(match format {
        _ if findings.is_empty() && warnings.is_empty() => Ok(()),
        Format::Table => output::rows(out, format, ["place", "problem", "remedy"], rows),
        _ => rows.try_for_each(|[place, problem, remedy]| {
            writeln!(out, "{place}: {problem}\n  {remedy}")
        }),
    })
}

#[derive(Serialize)]
struct Report<'a> {
    nodes: usize,
    findings: &'a [Finding],
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    warnings: &'a [Finding],
}

//! Collects the [`Observation`] that `status` and `doctor` judge.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, SystemTime};

use kv_client::kv_proto::{ClusterSettings, Range};
use kv_client::{Client, ClusterStatus, Config, Deadline, Error};
use kv_doctor::{Details, Endpoint, Metrics, Observation, Survey};
use wire::transport::Transport;

/// How long to wait for each response of a node.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// Far more than the metrics of a node take.
const MAX_METRICS_BYTES: u64 = 4 << 20;

/// Collects what the verdict needs.
pub(super) fn observe(client: &mut Client) -> Result<Observation, Error> {
    let mut seen = ask_nodes(client)?.recheck_stall(|pause| {
        thread::sleep(pause);
        ask_nodes(client)
    })?;
    if seen.needs_read() && serves_reads(client) {
        // The read may have waited for an election, so the reports may name a former leader.
        seen = ask_nodes(client)?;
        seen.has_read = true;
    }
    if seen.needs_settings() {
        add_configuration(client, &mut seen);
    }
    Ok(seen)
}

/// Adds the settings of every node.
pub(super) fn add_configuration(client: &Client, seen: &mut Observation) {
    let config = client.config().with_timeout(NODE_TIMEOUT);
    let has_quorum = seen.leader().is_some();
    for (id, address) in running(&seen.cluster) {
        let Some(details) = seen.details.iter_mut().find(|it| it.id == id) else { continue };
        details.settings = has_quorum.then(|| settings_of(id, address, &config)).flatten();
    }
}

fn serves_reads(client: &mut Client) -> bool {
    let error = client.range(&Range::key(b"\0")).err();
    // A denial takes a quorum too.
    error.is_none_or(|it| it.rpc_error().is_some_and(|it| it.is_denial()))
}

fn ask_nodes(client: &mut Client) -> Result<Observation, Error> {
    let cluster = client.cluster_status()?;
    let config = &client.config();
    // What a node does not report is not checked: its status says whether it is up.
    let ask = |(id, address)| {
        let metrics = fetch_metrics(address, config, &Deadline::after(NODE_TIMEOUT)).ok();
        let clock = metrics.as_ref().and_then(|it| it.clock_offset(SystemTime::now()));
        Details { id, metrics, clock, ..Details::default() }
    };
    let (survey, details) = thread::scope(|scope| {
        let askers: Vec<_> = running(&cluster).map(|it| scope.spawn(move || ask(it))).collect();
        let survey = survey(client, &cluster);
        (survey, askers.into_iter().filter_map(|asker| asker.join().ok()).collect())
    });
    let is_complete = cluster.nodes.iter().all(|row| row.status.is_ok());
    let learners = running(&cluster).filter(|_| !is_complete).find_map(|(_, address)| {
        let mut client = Client::with_config([address], config.with_timeout(NODE_TIMEOUT)).ok()?;
        Some(client.membership().ok()?.reply.learners)
    });
    let mut seen = Observation::new(cluster, survey, details);
    seen.learners = learners.unwrap_or_default();
    Ok(seen)
}

/// Returns the ids and client addresses of the nodes that have responded.
fn running(cluster: &ClusterStatus) -> impl Iterator<Item = (u64, &str)> {
    let up = cluster.nodes.iter().filter(|row| row.status.is_ok());
    up.filter_map(|row| Some((row.member.id, row.member.client_address.as_deref()?)))
}

/// Asks the endpoints of `client`, except those of members that are down. A node of another
/// cluster at a member's address is asked, so that it is reported as such.
fn survey(client: &Client, cluster: &ClusterStatus) -> Survey {
    let down = cluster.nodes.iter().filter(|row| row.status.is_err() && !row.is_of_other_cluster());
    let down: Vec<_> = down.filter_map(|row| row.member.client_address.as_ref()).collect();
    let addresses = client.endpoints().all().iter().filter(|it| !down.contains(it));
    let config = &client.config();
    let ask_all = || {
        let mut survey = Survey { cluster_id: cluster.cluster_id, ..Survey::default() };
        thread::scope(|scope| {
            let askers = addresses.clone().map(|it| scope.spawn(move || (it, ask(it, config))));
            let askers: Vec<_> = askers.collect();
            for (address, result) in askers.into_iter().filter_map(|asker| asker.join().ok()) {
                match result {
                    Ok(endpoint) => survey.endpoints.push(endpoint),
                    Err(error) => {
                        let reason = error.waiting_reason();
                        survey.waiting.extend(reason.map(|it| (address.clone(), it.to_owned())));
                    }
                }
            }
        });
        survey
    };
    let survey = ask_all();
    if survey.has_two_leaders() { ask_all() } else { survey }
}

fn ask(address: &str, config: &Config) -> Result<Endpoint, Error> {
    let client = Client::with_config([address], config.with_timeout(NODE_TIMEOUT))?;
    let (status, health) = (client.status(address)?, client.health(address)?.reply);
    let (cluster_id, status) = (status.header.cluster_id, status.reply.node);
    Ok(Endpoint { address: address.to_owned(), cluster_id, status, health })
}

/// Fetches the metrics of the node at this client address.
fn fetch_metrics(address: &str, config: &Config, deadline: &Deadline) -> io::Result<Metrics> {
    let left = || deadline.remaining().ok_or(io::ErrorKind::TimedOut);
    // A member may advertise an address that this machine has no route to.
    let connect = |to| TcpStream::connect_timeout(&to, deadline.remaining()?).ok();
    let socket = address.to_socket_addrs()?.find_map(connect);
    let socket = Arc::new(socket.ok_or(io::ErrorKind::NotConnected)?);
    let connection: Arc<dyn Transport> = match &config.tls {
        Some(tls) => tls.connect(socket, address, left()?)?,
        None => socket,
    };
    let mut stream = &*connection;
    stream.socket().set_read_timeout(Some(left()?))?;
    stream.socket().set_write_timeout(Some(left()?))?;
    // With this version of HTTP, the response is not chunked and ends with the connection.
    write!(stream, "GET /metrics HTTP/1.0\r\nHost: {address}\r\n\r\n")?;
    let mut answer = String::new();
    stream.take(MAX_METRICS_BYTES).read_to_string(&mut answer)?;
    Ok(Metrics::parse(&answer))
}

fn settings_of(id: u64, address: &str, config: &Config) -> Option<ClusterSettings> {
    let answer = Client::with_config([address], config.clone()).ok()?.settings().ok()?;
    let [_, in_force] = answer.reply;
    // The client may have gone on to another node.
    (answer.header.node_id == id).then_some(in_force)
}

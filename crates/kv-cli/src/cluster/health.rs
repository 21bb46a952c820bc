//! Collects the [`Observation`] that `status` and `doctor` judge.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, SystemTime};

use kv_client::kv_proto::{ClusterSettings, Range};
use kv_client::{Client, ClusterStatus, Config, Deadline, Error};
use kv_doctor::{Details, Endpoint, Metrics, Observation, Survey};
use wire::timed::TimedReader;
use wire::transport::Transport;

/// How long to wait for each response of a node.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// The maximum size of a node's metrics, which is far above the usual size.
const MAX_METRICS_BYTES: u64 = 4 << 20;

/// Asks the nodes for everything that a verdict on the cluster's health needs.
pub(super) fn observe(client: &mut Client) -> Result<Observation, Error> {
    // A slow disk and a stalled one look the same at any one moment, so this may ask twice.
    let mut observation = ask_nodes(client)?.recheck_stall(|pause| {
        thread::sleep(pause);
        ask_nodes(client)
    })?;

    // If the nodes' reports leave it open whether there is a quorum, a read decides.
    if observation.needs_read() && serves_reads(client) {
        // The read may have waited for an election, so the reports may name a former leader.
        observation = ask_nodes(client)?;
        observation.has_read = true;
    }

    if observation.needs_settings() {
        add_configuration(client, &mut observation);
    }
    Ok(observation)
}

/// Asks the nodes for their settings too.
pub(crate) fn observe_with_settings(client: &mut Client) -> Result<Observation, Error> {
    let mut observation = observe(client)?;
    add_configuration(client, &mut observation);
    Ok(observation)
}

/// Adds the settings of every node.
pub(super) fn add_configuration(client: &Client, observation: &mut Observation) {
    let config = client.config().with_timeout(NODE_TIMEOUT);
    let has_quorum = observation.leader().is_some();

    for (id, address) in running(&observation.cluster) {
        let Some(details) = observation.details.iter_mut().find(|node| node.id == id) else {
            continue;
        };
        details.settings = if has_quorum { settings_of(id, address, &config) } else { None };
    }
}

/// Returns whether the cluster completes a linearizable read, which needs a quorum.
fn serves_reads(client: &mut Client) -> bool {
    match client.range(&Range::key(b"\0")) {
        Ok(_) => true,
        // Denying the read needs a quorum too.
        Err(error) => error.rpc_error().is_some_and(|error| error.is_denial()),
    }
}

/// Collects the status, the health and the metrics of all nodes.
fn ask_nodes(client: &mut Client) -> Result<Observation, Error> {
    let cluster = client.cluster_status()?;
    let config = &client.config();

    let (survey, details) = thread::scope(|scope| {
        let threads: Vec<_> = running(&cluster)
            .map(|(id, address)| scope.spawn(move || details_of(id, address, config)))
            .collect();
        let survey = survey(client, &cluster);
        let details = threads.into_iter().filter_map(|thread| thread.join().ok()).collect();
        (survey, details)
    });

    // A node that is down cannot report its role, so another one must name the learners.
    let is_any_down = cluster.nodes.iter().any(|row| row.status.is_err());
    let learners = if is_any_down {
        running(&cluster).find_map(|(_, address)| learners_known_to(address, config))
    } else {
        None
    };

    let mut observation = Observation::new(cluster, survey, details);
    observation.learners = learners.unwrap_or_default();
    Ok(observation)
}

/// Returns a node's metrics and clock offset. If the request fails, they are simply not checked:
/// the node's status already says whether it is up.
pub(super) fn details_of(id: u64, address: &str, config: &Config) -> Details {
    let metrics = fetch_metrics(address, config, &Deadline::after(NODE_TIMEOUT)).ok();
    let clock = metrics.as_ref().and_then(|metrics| metrics.clock_offset(SystemTime::now()));
    Details { id, metrics, clock, ..Details::default() }
}

fn learners_known_to(address: &str, config: &Config) -> Option<Vec<u64>> {
    let mut client = Client::with_config([address], config.with_timeout(NODE_TIMEOUT)).ok()?;
    let membership = client.membership().ok()?.reply;
    Some(membership.learners)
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
    let addresses: Vec<_> =
        client.endpoints().all().iter().filter(|address| !down.contains(address)).collect();
    let config = client.config();

    let survey = ask_endpoints(&addresses, cluster.cluster_id, &config);
    if survey.has_two_leaders() {
        // The responses may be from before and after a leader change.
        return ask_endpoints(&addresses, cluster.cluster_id, &config);
    }
    survey
}

/// Asks the endpoints concurrently.
fn ask_endpoints(addresses: &[&String], cluster_id: u64, config: &Config) -> Survey {
    let mut survey = Survey { cluster_id, ..Survey::default() };

    thread::scope(|scope| {
        let threads: Vec<_> = addresses
            .iter()
            .map(|&address| scope.spawn(move || (address, ask_endpoint(address, config))))
            .collect();

        for (address, result) in threads.into_iter().filter_map(|thread| thread.join().ok()) {
            match result {
                Ok(Some(endpoint)) => survey.endpoints.push(endpoint),
                Ok(None) => survey.foreign.push(address.clone()),
                Err(error) => {
                    if let Some(reason) = error.waiting_reason() {
                        survey.waiting.push((address.clone(), reason.to_owned()));
                    }
                }
            }
        }
    });
    survey
}

/// Returns `None` for a node of another cluster that needs a login.
fn ask_endpoint(address: &str, config: &Config) -> Result<Option<Endpoint>, Error> {
    let client = Client::with_config([address], config.with_timeout(NODE_TIMEOUT))?;
    let is_foreign = client.is_other_cluster(address)?;

    let endpoint = client.status(address).and_then(|status| {
        Ok(Endpoint {
            address: address.to_owned(),
            cluster_id: status.header.cluster_id,
            status: status.reply.node,
            health: Some(client.health(address)?.reply),
        })
    });
    if is_foreign { Ok(endpoint.ok()) } else { endpoint.map(Some) }
}

/// Fetches the metrics of the node at this client address.
pub(super) fn fetch_metrics(
    address: &str,
    config: &Config,
    deadline: &Deadline,
) -> io::Result<Metrics> {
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
    let reader = TimedReader::new(stream, left()?);
    stream.socket().set_write_timeout(Some(left()?))?;

    // With this version of HTTP, the response is not chunked and ends with the connection.
    write!(stream, "GET /metrics HTTP/1.0\r\nHost: {address}\r\n\r\n")?;
    let mut response = String::new();
    reader.take(MAX_METRICS_BYTES).read_to_string(&mut response)?;
    Ok(Metrics::parse(&response))
}

/// Returns the settings that are in force on node `id`.
fn settings_of(id: u64, address: &str, config: &Config) -> Option<ClusterSettings> {
    let mut client = Client::with_config([address], config.clone()).ok()?;
    let response = client.settings().ok()?;
    let [_, in_force] = response.reply;

    // The client may have failed over to another node.
    (response.header.node_id == id).then_some(in_force)
}

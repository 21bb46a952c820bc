//! Collects the [`Observation`] that `status` and `doctor` judge.

use std::thread;
use std::time::Duration;

use kv_client::kv_proto::{ClusterSettings, Member, Range};
use kv_client::{Client, ClusterStatus, Config, Connection, Deadline, Error};
use kv_doctor::{Details, Endpoint, Observation, Survey, Unexamined};
use kv_report::StandbyProgress;

use super::each_node;

/// How long to wait for each response of a node.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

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

    // The limits are reported without it, also by nodes of an earlier release.
    if has_quorum && let Ok(mut client) = Client::with_config(client.endpoints().all(), config) {
        observation.lease_holders = client.lease_holders().unwrap_or_default();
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

/// Collects the status, the health and the reports of all nodes.
fn ask_nodes(client: &mut Client) -> Result<Observation, Error> {
    let cluster = client.cluster_status()?;
    let config = &client.config();
    let survey = survey(client, &cluster);

    let up = cluster.nodes.iter().filter(|row| row.status.is_ok());
    let up: Vec<_> =
        up.filter_map(|row| Some((row.member.id, address_of(&row.member, &survey)?))).collect();
    let details =
        each_node::in_parallel(&up, |&(id, address)| details_of(id, address, config, NODE_TIMEOUT));

    // Without its report, the role of a node is unknown, so another one must name the learners.
    let examined = details.iter().filter_map(Details::examined).count();
    let learners = if examined < cluster.nodes.len() {
        up.iter().find_map(|(_, address)| learners_known_to(address, config))
    } else {
        None
    };

    // Only a report tells a standby from an ordinary cluster, so ask if there is none.
    let first = up.first().filter(|_| examined == 0);
    let standby = first.and_then(|(_, address)| standby_known_to(address, config));

    let mut observation = Observation::new(cluster, survey, details);
    observation.standby = standby;
    observation.learners = learners.unwrap_or_default();
    Ok(observation)
}

/// Prefers an address at which the member has responded. Behind a tunnel or a mapped port, that is
/// not the one that it advertises.
fn address_of<'a>(member: &'a Member, survey: &'a Survey) -> Option<&'a str> {
    let advertised = member.client_address.as_deref();
    let own = survey.endpoints.iter().filter(|it| it.cluster_id == survey.cluster_id);
    let reached = own.filter(|it| it.status.member.id == member.id).map(|it| it.address.as_str());

    // Any other address may be that of a load balancer.
    reached.max_by_key(|address| Some(*address) == advertised).or(advertised)
}

/// Requests the report of node `id`, and waits for it until `timeout`. The login has the timeout of
/// `config`, because the check of a password is slow on purpose.
pub(super) fn details_of(id: u64, address: &str, config: &Config, timeout: Duration) -> Details {
    let connection = Connection::open_with(address, config, &Deadline::after(config.timeout));
    let details = connection.and_then(|mut connection| {
        let version = connection.welcome().version;
        let deadline = Deadline::after(timeout);
        Details::request(id, version, |call| connection.call(call, &deadline).map(|it| it.reply))
    });
    details.unwrap_or_else(|why| Details::new(id, Err(Unexamined::Failed(why.to_string()))))
}

fn learners_known_to(address: &str, config: &Config) -> Option<Vec<u64>> {
    let mut client = Client::with_config([address], config.with_timeout(NODE_TIMEOUT)).ok()?;
    let membership = client.membership().ok()?.reply;
    Some(membership.learners)
}

fn standby_known_to(address: &str, config: &Config) -> Option<StandbyProgress> {
    let mut client = Client::with_config([address], config.with_timeout(NODE_TIMEOUT)).ok()?;
    let status = client.standby().ok()?.reply;
    Some(StandbyProgress::of(&status.standby?, None, status.unix_millis))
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

/// Returns the settings that are in force on node `id`.
fn settings_of(id: u64, address: &str, config: &Config) -> Option<ClusterSettings> {
    let mut client = Client::with_config([address], config.clone()).ok()?;
    let response = client.settings().ok()?;
    let [_, in_force] = response.reply;

    // The client may have failed over to another node.
    (response.header.node_id == id).then_some(in_force)
}

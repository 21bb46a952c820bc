//! Asks every endpoint by itself, for the [`Survey`] of `status` and `doctor`.

use std::thread;
use std::time::Duration;

use kv_client::{Client, ClusterStatus, Config, Error};
use kv_doctor::{Endpoint, Survey};

/// How long to wait for each response of a node.
const NODE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Asks the endpoints of `client`, except those of members that are down. A node of another
/// cluster at a member's address is asked, so that it is reported as such.
pub(crate) fn survey(client: &Client, cluster: &ClusterStatus) -> Survey {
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

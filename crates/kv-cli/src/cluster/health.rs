//! Asks every endpoint by itself, for the [`Survey`] of `status` and `doctor`.

use std::thread;
use std::time::Duration;

use kv_client::{Client, ClusterStatus, Config};
use kv_doctor::{Endpoint, Survey};

/// How long to wait for each response of a node.
const NODE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Asks the endpoints of `client`, except those of members that are down.
pub(crate) fn survey(client: &Client, cluster: &ClusterStatus) -> Survey {
    let down = cluster.nodes.iter().filter(|row| row.status.is_err());
    let down: Vec<_> = down.filter_map(|row| row.member.client_address.as_ref()).collect();
    let addresses = client.endpoints().all().iter().filter(|it| !down.contains(it));
    let config = &client.config();
    let ask_all = || {
        let endpoints = thread::scope(|scope| {
            let askers = addresses.clone().map(|it| scope.spawn(move || ask(it, config)));
            let askers: Vec<_> = askers.collect();
            askers.into_iter().filter_map(|asker| asker.join().ok()?).collect()
        });
        Survey { cluster_id: cluster.cluster_id, endpoints }
    };
    let survey = ask_all();
    if survey.has_two_leaders() { ask_all() } else { survey }
}

fn ask(address: &str, config: &Config) -> Option<Endpoint> {
    let client = Client::with_config([address], config.with_timeout(NODE_TIMEOUT)).ok()?;
    let (status, health) = (client.status(address).ok()?, client.health(address).ok()?.reply);
    let (cluster_id, status) = (status.header.cluster_id, status.reply.node);
    Some(Endpoint { address: address.to_owned(), cluster_id, status, health })
}

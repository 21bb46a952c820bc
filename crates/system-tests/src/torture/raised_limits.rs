//! Raised request limits beside a member of 0.2.0, which could not apply a large request.

use std::path::Path;

use kv_client::kv_proto::levels::LARGE_REQUESTS_LEVEL;
use kv_client::kv_proto::{Put, Setting, Transaction};
use kv_gateway::etcd::messages::{PutRequest, PutResponse};
use kv_testkit::etcd::{PUT, connect};
use kv_testkit::{Cluster, programs, run};
use xtask::failure::{Context, Failure};

use super::nodes;

const OLD_NODE: usize = 1;
const NEW_NODE: usize = 2;

/// More than the release accepts in a frame from a peer.
const VALUE_BYTES: usize = 9 << 20;

/// Checks that the old limits hold until the last member is upgraded, and no longer than that.
pub(super) fn check(cluster: &mut Cluster, old: &Path, new: &Path) -> Result<(), Failure> {
    for node in 1..=3 {
        nodes::replace(cluster, node, if node == OLD_NODE { old } else { new });
    }
    nodes::transfer_leadership(cluster, NEW_NODE)?;
    cluster.set(Setting::MaxRequestBytes, 10 << 20);

    // The released node would reject this value, even as a follower.
    let change = [(Setting::MaxTxnOps, Some(16_384))].into_iter().collect();
    cluster.client_of(NEW_NODE).change_settings(change).context(|| "max-txn-ops".into())?;

    expect_held_back(put_many_keys(cluster))?;
    for leader in [NEW_NODE, OLD_NODE] {
        nodes::transfer_leadership(cluster, leader)?;
        expect_held_back(put_large_value(cluster))?;
    }
    nodes::compare_states(cluster)?;
    println!("beside the release, the old limits hold, and the errors say why");

    nodes::replace(cluster, OLD_NODE, new);
    nodes::wait_for_level(cluster, LARGE_REQUESTS_LEVEL);
    put_many_keys(cluster)?;
    put_large_value(cluster)?;
    nodes::compare_states(cluster)?;
    println!("the raised limits apply once the last node is upgraded");

    check_released_client(cluster, &old.with_file_name("kv-cli"))
}

fn check_released_client(cluster: &Cluster, cli: &Path) -> Result<(), Failure> {
    let address = cluster.client_address(NEW_NODE);
    let get = || run(programs::command(cli).args(["--endpoints", &address, "get", "large"]));

    let (_, value, error) = get();
    if value.trim_end().len() != VALUE_BYTES {
        return Err(Failure::new(format!(
            "the released client cannot read a large value: {error}"
        )));
    }

    cluster.set(Setting::MaxRequestBytes, 3 << 19);
    nodes::compare_states(cluster)?;
    let (_, _, error) = get();
    if !error.contains("upgrade the client") {
        return Err(Failure::new(format!("the released client gets no clear error: {error}")));
    }
    Ok(())
}

fn put_large_value(cluster: &Cluster) -> Result<(), Failure> {
    let value = vec![b'v'; VALUE_BYTES].into();
    let put = PutRequest { key: "large".into(), value, ..PutRequest::default() };
    let response = connect(cluster, NEW_NODE).call::<PutResponse>(PUT, &put);
    response.map(drop).context(|| "a large value".into())
}

fn put_many_keys(cluster: &Cluster) -> Result<(), Failure> {
    let keys: Vec<_> = (0..5000).map(|number| format!("many/{number}")).collect();
    let puts: Vec<_> = keys.iter().map(|key| Put::new(key.as_bytes(), b"").into()).collect();
    let response = cluster.client_of(NEW_NODE).transaction(&Transaction::new([], puts));
    response.map(drop).context(|| "a long transaction".into())
}

fn expect_held_back(result: Result<(), Failure>) -> Result<(), Failure> {
    match result {
        Err(failure) if failure.to_string().contains("runs an older release") => Ok(()),
        Err(failure) => Err(failure),
        Ok(()) => Err(Failure::new("a large request was accepted beside the release")),
    }
}

//! Raised request limits beside a released member. Version 0.2.0 cannot apply a large request.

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

/// More than 0.2.0 accepts in a frame from a peer.
const VALUE_BYTES: usize = 9 << 20;

/// Checks that the old limits hold until the last member is upgraded, and that the level then
/// rises for a request, but not for the upgrade.
pub(super) fn check(cluster: &mut Cluster, old: &Path, new: &Path) -> Result<(), Failure> {
    raise_beside_release(cluster, old, new)?;
    expect_held_back(put_many_keys(cluster))?;
    for leader in [NEW_NODE, OLD_NODE] {
        nodes::transfer_leadership(cluster, leader)?;
        expect_held_back(put_value(cluster, VALUE_BYTES))?;
    }
    nodes::compare_states(cluster)?;
    println!("beside the release, the old limits hold, and the errors say why");

    nodes::replace(cluster, OLD_NODE, new);
    for leader in [NEW_NODE, OLD_NODE] {
        nodes::transfer_leadership(cluster, leader)?;
        put_value(cluster, 1)?;
        nodes::compare_states(cluster)?;
    }
    if nodes::has_reached(cluster, NEW_NODE, LARGE_REQUESTS_LEVEL) {
        return Err(Failure::new("the upgrade alone has ruled out a rollback"));
    }

    put_value(cluster, VALUE_BYTES)?;
    nodes::wait_for_level(cluster, LARGE_REQUESTS_LEVEL);
    put_many_keys(cluster)?;
    nodes::compare_states(cluster)?;
    println!("after the upgrade, the first large request raises the level and succeeds");

    check_released_client(cluster, &old.with_file_name("kv-cli"))
}

/// Checks that large requests work beside a release that supports them, and that a node can still
/// return to that release.
pub(super) fn check_supported(
    cluster: &mut Cluster,
    old: &Path,
    new: &Path,
) -> Result<(), Failure> {
    raise_beside_release(cluster, old, new)?;
    nodes::wait_for_level(cluster, LARGE_REQUESTS_LEVEL);

    for leader in [NEW_NODE, OLD_NODE] {
        nodes::transfer_leadership(cluster, leader)?;
        put_many_keys(cluster)?;
        put_value(cluster, VALUE_BYTES)?;
        nodes::compare_states(cluster)?;
    }

    nodes::replace(cluster, NEW_NODE, old);
    nodes::compare_states(cluster)?;
    println!("large requests work beside the release, and a node can return to it afterwards");
    Ok(())
}

fn raise_beside_release(cluster: &mut Cluster, old: &Path, new: &Path) -> Result<(), Failure> {
    for node in 1..=3 {
        nodes::replace(cluster, node, if node == OLD_NODE { old } else { new });
    }
    nodes::transfer_leadership(cluster, NEW_NODE)?;
    cluster.set(Setting::MaxRequestBytes, 10 << 20);

    // A node of 0.2.0 would reject this value, even as a follower.
    let change = [(Setting::MaxTxnOps, Some(16_384))].into_iter().collect();
    cluster.client_of(NEW_NODE).change_settings(change).context(|| "max-txn-ops".into())?;
    Ok(())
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

fn put_value(cluster: &Cluster, value_bytes: usize) -> Result<(), Failure> {
    let value = vec![b'v'; value_bytes].into();
    let put = PutRequest { key: "large".into(), value, ..PutRequest::default() };
    let response = connect(cluster, NEW_NODE).call::<PutResponse>(PUT, &put);
    response.map(drop).context(|| format!("a value of {value_bytes} bytes"))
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

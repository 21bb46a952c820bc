//! A node with a corrupt state is detected, and stops serving clients.

use kv_client::Client;
use kv_proto::{
    Command, Consistency, Difference, Put, Range, Rpc, RpcError, RpcReply, RpcRequest, RpcResponse,
    Watch, WatchEnd, WatchReply,
};
use kv_store::{Position, Store};
use kv_testkit::http::console_call;
use kv_testkit::native::RawClient;
use kv_testkit::{Cluster, wait_for, wait_until};
use serde_json::json;

/// Applies a write that is in no log to the state of a stopped node.
fn falsify(cluster: &Cluster, id: usize) {
    let path = cluster.data_dir(id);
    let mut store = Store::open(&path, &kv_store::Options::default()).unwrap();
    let Position { term, index } = store.position();
    let mut bytes = Vec::new();
    Command::Put(Put::new(b"colour", b"wrong")).encode(&mut bytes).unwrap();
    store.apply(Position { term, index: index + 1 }, &bytes).unwrap();
    store.flush().unwrap();
}

/// Changes the state of node `id` while the others serve, and restarts it. Kills node `away` before
/// that.
fn make_differ(cluster: &mut Cluster, client: &mut Client, id: usize, away: Option<usize>) {
    let other = if id == 1 { 2 } else { 1 };
    wait_for("the node to be as far as the others", || {
        let own = cluster.applied(id)?;
        let others = cluster.applied(other)?;
        (own == others).then_some(())
    });

    cluster.stop(id);
    for _ in 0..5 {
        client.put(b"colour", b"right").unwrap();
    }
    if let Some(away) = away {
        cluster.kill(away);
    }

    falsify(cluster, id);
    cluster.restart(id);
}

fn difference(cluster: &Cluster, id: usize) -> Option<Difference> {
    let response = cluster.client().digests(&cluster.client_address(id)).ok()?;
    response.reply.difference
}

/// Returns the error of a stale read from this node, if it fails.
fn stale_read(address: &str) -> Option<RpcError> {
    let mut range = Range::key(b"colour");
    range.options.consistency = Consistency::Stale;
    RawClient::call(address, Rpc::Range(range)).err()
}

/// Returns the error with which this node ends a new watch.
fn watch_error(address: &str) -> Option<RpcError> {
    let mut client = RawClient::greeted(address);
    let mut frame = Vec::new();
    let call = Rpc::Watch(Watch::key(b"colour"));
    RpcRequest::new(1, 1000, call).write(&mut frame).unwrap();
    client.send(&frame);

    match RpcResponse::decode(&client.receive().expect("an answer")).unwrap() {
        RpcResponse::Done {
            reply: RpcReply::Watch(WatchReply::Ended(WatchEnd::Failed(error))),
            ..
        } => Some(error),
        _ => None,
    }
}

#[test]
fn one_corrupt_node_of_three_stops_serving_and_the_others_continue() {
    let mut cluster = Cluster::start(3);
    let mut client = cluster.client();
    client.put(b"colour", b"green").unwrap();
    let leader = cluster.leader();
    let corrupt = if leader == 3 { 2 } else { 3 };
    let healthy: Vec<u64> = [1, 2, 3].into_iter().filter(|id| *id != corrupt as u64).collect();
    make_differ(&mut cluster, &mut client, corrupt, None);

    let found = wait_for("the node to find out", || difference(&cluster, corrupt));
    assert!(found.is_outvoted && found.others == healthy, "{found:?}");
    let rejection = stale_read(&cluster.client_address(corrupt));
    assert_eq!(rejection, Some(RpcError::Diverged { node: corrupt as u64, index: found.index }));
    assert_eq!(watch_error(&cluster.client_address(corrupt)), rejection);

    // A client of this node moves on to the next one, and gets no wrong response.
    let mut its_client = cluster.client_of(corrupt);
    assert_eq!(its_client.get(b"colour").unwrap().reply.unwrap().value.as_ref(), b"right");

    for id in &healthy {
        let id = usize::try_from(*id).unwrap();
        let found = wait_for("the others to notice", || difference(&cluster, id));
        assert!(!found.is_outvoted && found.others == [corrupt as u64], "{found:?}");
    }

    client.put(b"colour", b"blue").unwrap();
    assert_eq!(client.get(b"colour").unwrap().reply.unwrap().value.as_ref(), b"blue");
    let status = cluster.client().cluster_status().unwrap();
    assert!(status.nodes.iter().all(|row| row.difference.is_some()), "{status:?}");

    // The console blames only that node, even if that node serves the page.
    for id in [leader, corrupt] {
        let (_, page) = console_call(&cluster.client_address(id), None, "cluster", &json!({}));
        let findings = page["findings"].as_array().unwrap_or_else(|| panic!("{page}"));
        let blamed = findings.iter().filter(|it| it["problem"].to_string().contains("differs"));
        assert_eq!(blamed.map(|it| &it["place"]).collect::<Vec<_>>(), [&format!("node {corrupt}")]);
    }

    // The node gets a correct state from the others, and serves again.
    cluster.kill(corrupt);
    std::fs::rename(cluster.data_dir(corrupt), cluster.directory().join("wrong")).unwrap();
    let mut cluster = cluster.with_flags(&["--rejoin"]);
    cluster.restart(corrupt);
    wait_for("the node to be equal to the others", || {
        let own = cluster.applied(corrupt)?;
        let others = cluster.applied(leader)?;
        (own == others && stale_read(&cluster.client_address(corrupt)).is_none()).then_some(())
    });
    wait_until("everybody to be of one mind", || {
        (1..=3).all(|id| difference(&cluster, id).is_none())
    });
}

/// With two different states, nothing tells which one is corrupt. Such an alarm must not stop the
/// cluster.
#[test]
fn two_different_nodes_report_it_and_both_serve_while_the_third_is_down() {
    let mut cluster = Cluster::start(3);
    let mut client = cluster.client();
    client.put(b"colour", b"green").unwrap();

    let leader = cluster.leader();
    let mut followers = (1..=3).filter(|id| *id != leader);
    let corrupt = followers.next().unwrap();
    let away = followers.next().unwrap();
    make_differ(&mut cluster, &mut client, corrupt, Some(away));

    for id in [leader, corrupt] {
        let found = wait_for("the difference", || difference(&cluster, id));
        assert!(!found.is_outvoted && found.others.len() == 1, "{found:?}");
    }

    client.put(b"colour", b"blue").unwrap();
    let mut its_client = cluster.client_of(corrupt);
    assert!(its_client.get(b"colour").unwrap().reply.is_some());
}

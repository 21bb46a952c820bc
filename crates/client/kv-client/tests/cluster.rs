//! Tests the status of a cluster with unreachable nodes, and a connection with many requests in
//! flight.

use std::collections::BTreeSet;
use std::time::Duration;

use kv_client::{
    Client, Config, Connection, ConnectionError, Credentials, Deadline, Error, NodeRow, Options,
};
use kv_proto::auth::AuthError;
use kv_proto::{Command, Put, Role, Rpc, RpcError, RpcResponse, ServerHello};

use crate::fake::{Fake, Greeting, Play, nobody, status};

fn generous() -> Deadline {
    Deadline::after(Duration::from_secs(20))
}

fn node(id: u64, role: Role, members: Vec<(u64, Option<String>)>) -> Fake {
    let greeting = Greeting::Welcome { cluster_id: 7 };
    Fake::start_with(id, greeting, move |_| Play::Reply(status(id, role, &members)))
}

#[test]
fn every_configured_node_has_a_row_the_dead_ones_too() -> Result<(), Error> {
    let dead = nobody();
    let follower = node(2, Role::Follower, vec![(1, None), (2, None), (3, Some(dead.clone()))]);
    let known = vec![(1, None), (2, Some(follower.address.clone())), (3, Some(dead))];
    let leader = node(1, Role::Leader, known);

    let mut client = Client::new([leader.address.clone()], Options::default())?;
    let status = client.cluster_status()?;

    assert_eq!(status.cluster_id, 7);
    let rows: Vec<_> = status
        .nodes
        .iter()
        .map(|row| (row.member.id, row.status.as_ref().map(|it| it.role).map_err(|why| &**why)))
        .collect();
    let refused = "connection refused";
    assert_eq!(rows, [(1, Ok(Role::Leader)), (2, Ok(Role::Follower)), (3, Err(refused))]);
    Ok(())
}

#[test]
fn a_node_that_nobody_can_locate_is_down_and_says_why() -> Result<(), Error> {
    let leader = node(1, Role::Leader, vec![(1, None), (2, None)]);
    let status = Client::new([leader.address.clone()], Options::default())?.cluster_status()?;

    let why = status.nodes[1].status.as_ref().expect_err("nobody knows where it is");
    assert_eq!(why.to_string(), "its client address is unknown");
    Ok(())
}

#[test]
fn only_a_waiting_node_counts_as_waiting() -> Result<(), Error> {
    let failure_at =
        |address: &str| Client::new([address], Options::default())?.status(address).map(drop);

    let mut frames = Vec::new();
    ServerHello::write_waiting("for\nnode 2", &mut frames)?;
    let waiting = Fake::start_with(1, Greeting::Raw(frames), |_| Play::Hang);
    let failure = failure_at(&waiting.address).expect_err("it has not started");
    assert_eq!(failure.waiting_reason(), Some("for node 2"));
    assert!(failure.to_string().ends_with("the node is waiting: for node 2"), "{failure}");

    // The same words in another error mean nothing.
    let reason = ConnectionError::Lost("the node is waiting: for node 2".into()).into();
    let lost = Error::Unavailable { waited: Duration::ZERO, address: nobody(), reason };
    assert_eq!(lost.waiting_reason(), None);
    Ok(())
}

#[test]
fn a_cluster_without_a_running_node_has_no_status() -> Result<(), Error> {
    let mut client = Client::new([nobody(), nobody()], Options::default())?;
    let failure = client.cluster_status().expect_err("nobody is there");
    assert!(matches!(failure, Error::Unavailable { .. }), "{failure}");
    Ok(())
}

#[test]
fn a_node_of_another_cluster_is_left_out() -> Result<(), Error> {
    let ours = node(1, Role::Leader, vec![(1, None)]);
    let greeting = Greeting::Welcome { cluster_id: 8 };
    let theirs =
        Fake::start_with(5, greeting, |_| Play::Reply(status(5, Role::Leader, &[(5, None)])));

    let addresses = [ours.address.clone(), theirs.address.clone()];
    let status = Client::new(addresses, Options::default())?.cluster_status()?;
    assert_eq!(status.nodes.len(), 1);
    Ok(())
}

#[test]
fn a_row_tells_a_node_of_another_cluster_from_a_dead_one() -> Result<(), Error> {
    let theirs = Fake::start_with(2, Greeting::Welcome { cluster_id: 8 }, |_| Play::Hang);
    let members = vec![(1, None), (2, Some(theirs.address.clone())), (3, Some(nobody()))];
    let ours = node(1, Role::Leader, members);

    let status = Client::new([ours.address.clone()], Options::default())?.cluster_status()?;
    let is_foreign: Vec<_> = status.nodes.iter().map(NodeRow::is_of_other_cluster).collect();
    assert_eq!(is_foreign, [false, true, false]);
    Ok(())
}

#[test]
fn many_requests_share_a_connection_and_every_one_is_answered() -> Result<(), ConnectionError> {
    let server = Fake::store();
    let mut connection = Connection::open(&server.address, &generous())?;

    let mut waiting = BTreeSet::new();
    for number in 0..100_u32 {
        let key = number.to_be_bytes();
        let mut bytes = Vec::new();
        Command::Put(Put::new(&key, b"v")).encode(&mut bytes).expect("a short key");
        waiting.insert(connection.queue(Rpc::Write(&bytes), &generous())?);
    }
    assert_eq!(waiting.len(), 100, "every request has an id of its own");

    connection.flush(&generous())?;
    while !waiting.is_empty() {
        let RpcResponse::Done { id, .. } = connection.next_response(&generous())? else {
            panic!("the store takes every put");
        };
        assert!(waiting.remove(&id), "an answer to each request, once");
    }
    assert_eq!(connection.buffered_response()?, None);
    Ok(())
}

#[test]
fn a_request_above_the_limit_is_rejected_and_the_connection_continues()
-> Result<(), ConnectionError> {
    let server = Fake::store();
    let mut connection = Connection::open(&server.address, &generous())?;

    let large = vec![0; 12 << 20];
    let refused = connection.queue(Rpc::Write(&large), &generous());
    assert!(matches!(refused, Err(ConnectionError::Refused(_))));

    let id = connection.queue(Rpc::Status, &generous())?;
    connection.flush(&generous())?;
    let answer = connection.next_response(&generous())?;
    assert!(matches!(answer, RpcResponse::Done { id: done, .. } if done == id));
    Ok(())
}

#[test]
fn a_wait_that_timed_out_can_continue() -> Result<(), ConnectionError> {
    let server = Fake::store();
    let mut connection = Connection::open(&server.address, &generous())?;

    let impatient = Deadline::after(Duration::from_millis(20));
    assert_eq!(connection.next_response(&impatient), Err(ConnectionError::TimedOut));

    connection.queue(Rpc::Status, &generous())?;
    connection.flush(&generous())?;
    connection.next_response(&generous())?;
    Ok(())
}

#[test]
fn a_node_that_is_slow_to_check_a_password_has_a_status() -> Result<(), Error> {
    let server = Fake::single(|call| match call {
        Rpc::Auth(_) => {
            // The pause is the fault: it is longer than the silence of a node that is down.
            std::thread::sleep(Duration::from_secs(2));
            Play::Fail(RpcError::Auth(AuthError::NotEnabled))
        }
        _ => Play::Reply(status(1, Role::Leader, &[(1, None)])),
    });

    let mut config = Config::default().with_timeout(Duration::from_mins(1));
    config.credentials = Some(Credentials::password("root", "secret"));
    let cluster = Client::with_config([&server.address], config)?.cluster_status()?;

    assert!(cluster.nodes[0].status.is_ok());
    Ok(())
}

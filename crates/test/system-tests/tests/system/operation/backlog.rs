//! The listen backlog of the client port.

use std::net::{SocketAddr, TcpStream};

use kv_testkit::{Cluster, Need, Signal, TIMEOUT, require};

/// More than the 128 connections that fit into the queue of a listener of the standard library.
const CLIENTS: usize = 200;

/// Beyond the queue, the system drops packets, and clients try again a second later.
#[test]
fn many_clients_that_connect_concurrently_fit_into_the_queue() {
    require(Need::Sysctl("net.core.somaxconn", CLIENTS as u64 + 1));

    let cluster = Cluster::start(1);
    let address: SocketAddr = cluster.client_address(1).parse().unwrap();

    // The stopped server accepts none, so all of them wait in the queue.
    cluster.signal(1, Signal::STOP);
    let connect = |_| TcpStream::connect_timeout(&address, TIMEOUT);
    let clients: Result<Vec<_>, _> = (0..CLIENTS).map(connect).collect();
    cluster.signal(1, Signal::CONT);

    assert_eq!(clients.unwrap().len(), CLIENTS);
}

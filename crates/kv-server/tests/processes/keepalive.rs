//! Many clients that connect at once, and clients that disappear without closing their connection.

use std::fs;
use std::net::{SocketAddr, TcpStream};

use kv_client::{Connection, Deadline};

use crate::node::{Cluster, TIMEOUT, send_signal, wait_for};
use crate::skip::skip;

/// More than the 128 connections that fit into the queue of a listener of the standard library.
const CLIENTS: usize = 200;

/// Beyond the queue, the system drops packets, and clients try again a second later.
#[test]
fn many_clients_that_connect_at_once_fit_into_the_queue() {
    let most = fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap_or_default();
    if most.trim().parse::<usize>().is_ok_and(|most| most <= CLIENTS) {
        return skip(&format!("net.core.somaxconn above {CLIENTS}"));
    }
    let cluster = Cluster::start(1);
    let address: SocketAddr = cluster.client_address(1).parse().unwrap();
    // The stopped server accepts none, so all of them wait in the queue.
    send_signal(cluster.pid(1), "-STOP");
    let connect = |_| TcpStream::connect_timeout(&address, TIMEOUT);
    let clients: Result<Vec<_>, _> = (0..CLIENTS).map(connect).collect();
    send_signal(cluster.pid(1), "-CONT");
    assert_eq!(clients.unwrap().len(), CLIENTS);
}

/// Otherwise the connection of a client whose machine has failed would stay open for ever.
#[test]
fn both_ends_of_an_idle_connection_use_keepalive() {
    let cluster = Cluster::start(1);
    let address: SocketAddr = cluster.client_address(1).parse().unwrap();
    let _idle = Connection::open(&address.to_string(), &Deadline::after(TIMEOUT)).unwrap();
    let port = format!("0100007F:{:04X}", address.port());
    let end = |columns: &[&str], own: usize| columns[own] == port && columns[3] == ESTABLISHED;
    for (own, whose) in [(1, "server"), (2, "client")] {
        wait_for(&format!("the {whose}'s end to have a timer"), || {
            let table = fs::read_to_string("/proc/net/tcp").unwrap();
            let lines = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
            let mut timers = lines.filter(|columns| end(columns, own)).map(|columns| columns[5]);
            timers.any(|timer| timer.starts_with(KEEPALIVE)).then_some(())
        });
    }
}

/// A state of connections in `/proc/net/tcp`.
const ESTABLISHED: &str = "01";

/// The keepalive timer there.
const KEEPALIVE: &str = "02:";

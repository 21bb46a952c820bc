//! TCP keepalive detects clients that disappear without closing their connection.

use std::fs;
use std::net::SocketAddr;

use kv_client::{Connection, Deadline};
use kv_testkit::{Cluster, TIMEOUT, wait_for};

/// A state of connections in `/proc/net/tcp`.
const ESTABLISHED: &str = "01";

/// The keepalive timer there.
const KEEPALIVE: &str = "02:";

/// Otherwise the connection of a client whose machine has failed would stay open for ever.
#[test]
fn both_ends_of_an_idle_connection_use_keepalive() {
    let cluster = Cluster::in_process(1);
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

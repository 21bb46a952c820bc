//! Opens the initial connections of a run, and those that stay idle.

use kv_client::kv_proto::Limits;
use kv_client::{Connection, Deadline};

use crate::bench::failures::unavailable;
use crate::bench::keys::Keys;
use crate::bench::plan::Plan;
use crate::failure::Failure;
use crate::interrupt;

/// Opens the connections that carry requests. Returns one share of them for each thread.
pub(crate) fn open(plan: &Plan) -> Result<Vec<Vec<Connection>>, Failure> {
    let mut shares: Vec<Vec<Connection>> = (0..plan.threads).map(|_| Vec::new()).collect();

    for (number, address) in (0..plan.connections).zip(plan.initial_addresses.iter().cycle()) {
        let connection = connect(plan, number, address)?;
        if interrupt::is_pending() {
            return Err(Failure::Interrupted);
        }
        check_sizes(&plan.keys, &connection.welcome().limits)?;

        let thread = number % plan.threads;
        shares[thread as usize].push(connection);
    }
    Ok(shares)
}

fn connect(plan: &Plan, number: u32, address: &str) -> Result<Connection, Failure> {
    Connection::open_with(address, &plan.config, &Deadline::after(plan.timeout))
        .map_err(|error| unavailable(format!("connection {number} to {address} failed: {error}")))
}

/// Rejects sizes above the server's limits, because every single request would fail.
fn check_sizes(keys: &Keys, limits: &Limits) -> Result<(), Failure> {
    let sizes = [
        ("--key-size", keys.key(0).len(), limits.max_key_bytes),
        ("--value-size", keys.value_size(), limits.max_value_bytes),
    ];

    for (flag, size, limit) in sizes {
        if size > limit as usize {
            return Err(Failure::Usage(format!(
                "{flag} {size} exceeds the server's limit of {limit} bytes: use a smaller size"
            )));
        }
    }
    Ok(())
}

/// Connections without requests, spread over all reachable nodes.
pub(crate) struct IdleConnections(Vec<Connection>);

impl IdleConnections {
    pub(crate) fn open(plan: &Plan) -> Result<Self, Failure> {
        let mut connections = Vec::new();
        for (number, address) in (0..plan.idle).zip(plan.reachable_addresses.iter().cycle()) {
            connections.push(connect(plan, number, address)?);
        }
        Ok(Self(connections))
    }

    /// Closes the connections. Returns how many of them the servers had already closed.
    pub(crate) fn close(self) -> u64 {
        let mut lost = 0;
        for mut connection in self.0 {
            let read = connection.set_nonblocking().and_then(|()| connection.try_next_response());
            if read.is_err() {
                lost += 1;
            }
        }
        lost
    }
}

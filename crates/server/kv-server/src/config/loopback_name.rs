//! [`LoopbackName`]: a port that listens on loopback only because a host name resolves to it.
//!
//! Debian and Ubuntu map a machine's own name to `127.0.1.1`. The node warns and still starts,
//! because the cluster may well be local. Listening on other addresses instead could expose a port
//! that is meant to be private.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use addresses::Address;

#[derive(Clone, Debug)]
pub(crate) struct LoopbackName {
    address: Address,
    ip: IpAddr,
    port: Port,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Port {
    Raft,
    Client,
}

/// Returns true if `address` has resolved to loopback, although its host does not ask for that.
pub(crate) fn is_loopback_name(address: &Address, resolved: SocketAddr) -> bool {
    let is_explicit = address.to_socket_addr().is_some()
        || address.host().to_ascii_lowercase().contains("localhost");
    resolved.ip().to_canonical().is_loopback() && !is_explicit
}

impl LoopbackName {
    pub(super) fn find(port: Port, address: &Address, resolved: SocketAddr) -> Option<Self> {
        let found = || Self { address: address.clone(), ip: resolved.ip(), port };
        is_loopback_name(address, resolved).then(found)
    }

    /// Returns the port's label in the metrics.
    pub(crate) fn port_name(&self) -> &'static str {
        match self.port {
            Port::Raft => "raft",
            Port::Client => "client",
        }
    }
}

impl fmt::Display for LoopbackName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { address, ip, port } = self;
        let host = address.host();
        let flag_prefix = match port {
            Port::Raft => "--",
            Port::Client => "--client-",
        };

        write!(
            f,
            "other machines cannot reach this node at {address}, because {host} resolves to the \
             loopback address {ip} here: map {host} to the machine's network address in \
             /etc/hosts, or set {flag_prefix}bind 0.0.0.0:{} {flag_prefix}advertise {address}; \
             then restart the node",
            address.port()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_is_reported_unless_the_address_asks_for_it() {
        for (address, resolved, expected) in [
            ("kv1:1", "127.0.1.1:1", true),
            ("kv1.example:1", "[::1]:1", true),
            ("kv1:1", "192.0.2.1:1", false),
            ("127.0.1.1:1", "127.0.1.1:1", false),
            ("localhost:1", "127.0.0.1:1", false),
            ("kv1.localhost:1", "[::1]:1", false),
        ] {
            let found = is_loopback_name(&address.parse().unwrap(), resolved.parse().unwrap());
            assert_eq!(found, expected, "{address} at {resolved}");
        }
    }
}

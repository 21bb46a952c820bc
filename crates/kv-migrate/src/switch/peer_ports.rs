//! [`PeerPorts`]: tells a member that has exited from one that is still shutting down.
//!
//! etcd's graceful shutdown closes the client listeners one by one, and may take seconds for each.
//! A member can thus leave its advertised address, and still renew leases at `127.0.0.1`. It closes
//! its peer port last.

use std::collections::BTreeMap;
use std::time::Duration;

use addresses::Address;

use crate::http2;
use crate::members::address_of;

/// A firewall may drop the connections, and the source may be frozen meanwhile.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The peer addresses that have accepted every connection so far, by the ID of their member.
#[derive(Debug, Default)]
pub(super) struct PeerPorts(BTreeMap<u64, Address>);

impl PeerPorts {
    /// Adds a peer URL of a running member, which has responded at `client_url`.
    ///
    /// An address on another host is left out, because it may lead elsewhere from here. etcd's
    /// default is `localhost`, where the standby may listen.
    pub(super) fn add(&mut self, member: u64, client_url: &str, peer_url: &str) {
        let (Some(client), Some(peer)) = (address_of(client_url), address_of(peer_url)) else {
            return;
        };
        if client.host() == peer.host() && accepts(&peer) {
            self.0.insert(member, peer);
        }
    }

    /// Connects to the port of each member that `has_left` its client addresses. No other is
    /// asked, because etcd logs every connection that ends without a TLS handshake.
    pub(super) fn update(&mut self, has_left: impl Fn(u64) -> bool) {
        self.0.retain(|member, address| !has_left(*member) || accepts(address));
    }

    /// Returns the member's peer address, unless that is closed or cannot be reached from here.
    pub(super) fn open_address(&self, member: u64) -> Option<&Address> {
        self.0.get(&member)
    }
}

fn accepts(address: &Address) -> bool {
    http2::dial(&address.to_string(), None, TIMEOUT).is_ok()
}

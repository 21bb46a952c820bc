//! [`PeerPorts`]: tells a member that has exited from one that is still shutting down.
//!
//! etcd's graceful shutdown closes the client listeners one by one, and may take seconds for each.
//! A member can thus leave its advertised address, and still renew leases at `127.0.0.1`. It closes
//! its peer port last.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::time::Duration;

use addresses::Address;

use crate::http2;
use crate::members::address_of;

/// A firewall may drop the connections, and the source may be frozen meanwhile.
const TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct PeerPorts {
    /// The peer addresses that have accepted every connection so far, by the ID of their member.
    open: BTreeMap<u64, Address>,
    /// The members whose address has then refused one.
    closed: BTreeSet<u64>,
}

impl PeerPorts {
    /// Adds a peer URL of a running member, which has responded at `client_url`.
    ///
    /// An address on another host is left out, because it may lead elsewhere from here. etcd's
    /// default is `localhost`, where the standby may listen.
    pub(super) fn add(&mut self, member: u64, client_url: &str, peer_url: &str) {
        let (Some(client), Some(peer)) = (address_of(client_url), address_of(peer_url)) else {
            return;
        };
        if client.host() == peer.host() && connect(&peer).is_ok() {
            self.open.insert(member, peer);
        }
    }

    /// Connects to the port of each member that `has_left` its client addresses. No other is
    /// asked, because etcd logs every connection that ends without a TLS handshake.
    pub(super) fn update(&mut self, has_left: impl Fn(u64) -> bool) {
        self.open.retain(|member, address| {
            let failure = has_left(*member).then(|| connect(address).err()).flatten();
            // A listener that closes resets the connections that it has not accepted.
            if let Some(ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset) =
                failure.as_ref().map(io::Error::kind)
            {
                self.closed.insert(*member);
            }
            failure.is_none()
        });
    }

    /// Returns the member's peer address, unless that is closed or cannot be reached from here.
    pub(super) fn open_address(&self, member: u64) -> Option<&Address> {
        self.open.get(&member)
    }

    pub(super) fn has_closed(&self, member: u64) -> bool {
        self.closed.contains(&member)
    }
}

fn connect(address: &Address) -> io::Result<()> {
    http2::dial(&address.to_string(), None, TIMEOUT).map(drop)
}

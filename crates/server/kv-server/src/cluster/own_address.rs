//! [`OwnAddress`]: keeps the cluster's record of this node's addresses true.
//!
//! Connections do not depend on the record, because nodes announce their addresses. Member lists,
//! redirects and new members do.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs, UdpSocket};

use addresses::Address;
use kv_proto::{Member, MemberCommand, MemberRecords};

use super::given_urls::GivenUrls;
use crate::config::{is_anywhere, is_loopback_name};

/// The addresses of this node, as its flags give them.
#[derive(Clone, Debug)]
pub(crate) struct OwnAddress {
    pub(crate) id: u64,
    pub(crate) raft: Address,
    pub(crate) client: Address,
    /// The node is where it was when it became a member, so the others know it without a record.
    pub(crate) is_original: bool,
    /// The flags, if they are etcd's.
    pub(crate) given: Option<GivenUrls>,
    /// etcd's flags have not changed, so the cluster's record outranks them.
    pub(crate) follows_record: bool,
}

impl OwnAddress {
    /// Returns the command that records the addresses, unless the cluster knows them.
    pub(crate) fn correction(
        &self,
        members: &[Member],
        records: &MemberRecords,
    ) -> Option<MemberCommand> {
        let record = records.0.get(&self.id).filter(|it| !it.raft_address.is_empty());
        let recorded = record.filter(|_| self.follows_record).map(|it| it.raft_address.clone());
        let raft_address = recorded.or_else(|| self.reachable(&self.raft, members))?;
        let client_address = self.reachable(&self.client, members)?;

        let is_known = match record {
            Some(record) => {
                record.raft_address == raft_address
                    && (record.client_address.is_empty() || record.client_address == client_address)
            }
            // With etcd's flags, the record must outlast a removal, so that the URL stays out.
            None => self.is_original && !is_anywhere(&self.raft) && self.given.is_none(),
        };
        (!is_known).then_some(MemberCommand::Move { id: self.id, raft_address, client_address })
    }

    /// Replaces a wildcard host by the local IP address that leads to the other members.
    fn reachable(&self, address: &Address, members: &[Member]) -> Option<String> {
        if !is_anywhere(address) {
            return Some(address.to_string());
        }

        let others = members.iter().filter(|member| member.id != self.id);
        let ip = local_ip(others.map(|member| member.raft_address.clone()))?;
        Some(SocketAddr::new(ip, address.port()).to_string())
    }
}

/// Returns the local IP address that reaches one of `others`. They reach this node there.
pub(crate) fn local_ip(others: impl IntoIterator<Item = String>) -> Option<IpAddr> {
    let route = |other: SocketAddr| {
        let anywhere = if other.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        // Connecting a UDP socket chooses the route, and sends nothing.
        let socket = UdpSocket::bind(anywhere).ok()?;
        socket.connect(other).ok()?;
        Some(socket.local_addr().ok()?.ip())
    };

    let mut last_resort = None;
    for other in others {
        let resolved = other.to_socket_addrs().into_iter().flatten();
        for target in resolved.filter(|target| !target.ip().is_unspecified()) {
            let Some(ip) = route(target) else { continue };
            // A list that all machines share has this machine's own name too.
            if !other.parse().is_ok_and(|other| is_loopback_name(&other, target)) {
                return Some(ip);
            }
            last_resort.get_or_insert(ip);
        }
    }
    last_resort
}

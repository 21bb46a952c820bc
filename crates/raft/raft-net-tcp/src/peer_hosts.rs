//! Ties a caller's certificate to the member that the caller claims to be.
//!
//! If the CA of the nodes signs for clients too, a valid certificate does not show that its holder
//! is a node. The application then [requires hosts](crate::Security), and the certificate must be
//! valid for the host at which that member is called. The source address plays no part, because NAT
//! and proxies change it.
//!
//! The rule must not stop a cluster that runs, moves or is restored. So it exempts a caller with
//! the data directory that is on record for the member. That directory's id thus proves membership,
//! and a caller whose certificate has no host at all is never told one.
//!
//! What it does not do: nobody knows the host of a [guest](crate::discovery) but the guest, and a
//! new node must learn the ids. A forged handshake can therefore pass with a certificate for any
//! host. Only required names or a separate CA prevent that.

use std::net::IpAddr;
use std::sync::atomic::Ordering;

use raft_core::NodeId;
use raft_lifecycle::Response;

use crate::event::{Refusal, RefusalCode};
use crate::handshake::{Hello, reachable};
use crate::network_state::NetworkState;
use crate::security::Secured;
use crate::sync::lock;

/// Checks the caller's certificate. This must precede the admission, which records its directory.
pub(crate) fn check(
    shared: &NetworkState,
    connection: &Secured,
    hello: &Hello,
    remote: IpAddr,
) -> Result<(), Refusal> {
    let peer = NodeId::new(hello.from);
    let announced = hello.details.as_ref().map(|details| reachable(&details.address, remote));
    let covers_announced = announced.as_ref().is_some_and(|at| connection.may_act_for(at));

    let Some(link) = shared.links.get(peer) else {
        // Without an address, the caller cannot become a guest.
        return match announced {
            Some(address) if !covers_announced => Err(refusal(peer, &address)),
            _ => Ok(()),
        };
    };

    let recorded = lock(&link.recorded).clone();
    let is_covered =
        link.addresses().iter().chain([&recorded]).any(|address| connection.may_act_for(address));
    let is_existing = match shared.known_peers.directory_of(peer) {
        Some(on_record) => hello.claim.directory == Some(on_record),
        // This node's own call, which verifies the peer's host, puts the directory on record. After
        // a restore, two members that both lack their hosts would wait for each other's call.
        None => shared.discoverer.as_ref().is_some_and(|it| it.lacks_host_towards(peer)),
    };
    if !is_covered && !is_existing {
        return Err(refusal(peer, &link.address()));
    }

    // A member that has moved is right about its new address before anybody has recorded it.
    link.lacks_host.store(!is_covered && !covers_announced, Ordering::Relaxed);
    Ok(())
}

/// Removes the ids of data directories from the response to an inquiry.
pub(crate) fn hide_directories(response: &mut Response) {
    let Response::Running(roster) = response else { return };

    roster.directory = None;
    for peer in &mut roster.peers {
        peer.directory = None;
        // Otherwise, a founder would conclude that it was met with another directory, and yield.
        peer.was_met = false;
    }
}

fn refusal(peer: NodeId, address: &str) -> Refusal {
    let sentence = format!(
        "clients and nodes share a CA, so the certificate of {peer} must be valid for its address \
         {address:.200}: issue it with that host as a subjectAltName, or list the certificate \
         names of all members in --peer-cert-allowed-cn on each"
    );
    Refusal { code: RefusalCode::Certificate, sentence }
}

//! Asks the members who still depends on the CA that a rotation replaces.

use std::collections::{BTreeMap, BTreeSet};

use kv_client::Client;
use kv_client::kv_proto::Member;

use super::{each_node, health};
use crate::escape;
use crate::failure::Failure;

/// What keeps a rotation from finishing without a lockout.
#[derive(Debug, Default)]
pub(super) struct Obstacles {
    /// The users who have no certificate from the new CA.
    pub(super) unreplaced: BTreeSet<String>,
    /// The users who are connected with an old certificate, and the nodes that serve them.
    connected: BTreeMap<String, BTreeSet<u64>>,
    /// The members that cannot tell.
    unknown: Vec<u64>,
}

impl Obstacles {
    pub(super) fn find(client: &mut Client) -> Result<Self, Failure> {
        let listed = client.certificates()?.certificates;
        let user_of = |serial| match listed.iter().find(|it| it.serial == serial) {
            Some(certificate) if certificate.is_revoked => None,
            Some(certificate) => Some(escape::visible(certificate.user.as_bytes())),
            None => Some(format!("the unlisted certificate {serial:016x} (probably root's)")),
        };

        let members = each_node::members(client)?;
        let config = client.config();
        let reports = each_node::in_parallel(&members, |Member { id, client_address, .. }| {
            let details =
                health::details_of(*id, client_address.as_ref()?, &config, config.timeout);
            // A node that lags, or runs 0.5.0, names no certificate although it may know some.
            details.report.ok()?.old_certificates
        });

        let mut found = Self::default();
        for (member, old) in members.iter().zip(reports) {
            let Some(old) = old else {
                found.unknown.push(member.id);
                continue;
            };

            found.unreplaced.extend(old.unreplaced.into_iter().filter_map(user_of));
            for user in old.connected.into_iter().filter_map(user_of) {
                found.connected.entry(user).or_default().insert(member.id);
            }
        }
        Ok(found)
    }

    /// Returns a clause for each obstacle.
    pub(super) fn describe(&self) -> Vec<String> {
        let unreplaced =
            self.unreplaced.iter().map(|user| format!("{user} has no new certificate"));
        let connected = self.connected.iter().flat_map(|(user, nodes)| {
            nodes.iter().map(move |id| format!("{user} uses an old certificate at node {id}"))
        });
        let unknown =
            self.unknown.iter().map(|id| format!("node {id} does not report its clients"));
        unreplaced.chain(connected).chain(unknown).collect()
    }
}

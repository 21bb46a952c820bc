//! Who has made a revision, and when.
//!
//! The audit log has both, but only in a cluster with users, and only for some time. Otherwise the
//! members' own records of their revisions give the time, to about a second.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use kv_proto::audit::{AuditFilter, AuditQuery, AuditRecord};
use kv_proto::auth::Privilege;
use kv_proto::auth::{AuthCall, AuthReply};
use kv_proto::{AdminCall, AdminReply, Member, Revision, Rpc, RpcReply};
use kv_store::Need;
use serde::Serialize;

use crate::failure::{Failure, Result};
use crate::members::{admin, ask_all};
use crate::node::{Node, Peer, Requests};

/// How long the audit log is searched.
const AUDIT_TIME: Duration = Duration::from_secs(1);

/// The maximum number of revisions by which the audit log corrects the members' records.
const MAX_CORRECTION: u64 = 4096;

#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Author {
    pub(crate) user: Option<String>,
    /// The client's address, which only root may see.
    address: Option<String>,
    /// A cause other than a client's request, such as the expiry of a lease.
    cause: Option<String>,
    /// In RFC 3339, from the audit log.
    pub(crate) time: Option<String>,
    /// The age according to the members' records, if the audit log has no `time`.
    pub(crate) age_millis: Option<u64>,
    /// Only a minority knows the age. It may have been cut off, and have seen the change late.
    may_be_older: bool,
}

/// Returns the known authors of these revisions. The caller must be allowed to read a key that each
/// revision has changed. Changes are useful without authors, so a failure only ends the search.
pub(crate) fn of(node: &impl Node, revisions: &[Revision]) -> HashMap<Revision, Author> {
    if revisions.is_empty() {
        return HashMap::new();
    }
    let Ok((header, status)) = node.status() else { return HashMap::new() };

    let own = status.members.iter().find(|it| it.id == header.node_id);
    let audited =
        own.and_then(|own| node.with_member(own, |peer| Ok(audited(peer, revisions))).ok());
    let mut authors = audited.unwrap_or_default();

    if node.require(Need::Privilege(Privilege::Audit)).is_err() {
        for author in authors.values_mut() {
            author.address = None;
        }
    }

    let undated: Vec<_> =
        revisions.iter().copied().filter(|it| !authors.contains_key(it)).collect();
    if !undated.is_empty() {
        authors.extend(dated(node, &status.members, &undated));
    }
    authors
}

/// Searches this node's audit log for the revisions, for at most [`AUDIT_TIME`].
fn audited(own: &mut dyn Peer, revisions: &[Revision]) -> HashMap<Revision, Author> {
    let mut sorted = revisions.to_vec();
    sorted.sort_unstable();
    let mut query = AuditQuery::new(AuditFilter::Revisions(sorted), u32::MAX);

    let mut authors = HashMap::new();
    let deadline = Instant::now() + AUDIT_TIME;
    while authors.len() < revisions.len() && Instant::now() < deadline {
        let call = Rpc::Auth(Box::new(AuthCall::Audit(query.clone())));
        let Ok((_, RpcReply::Admin(reply))) = own.call(call) else { break };
        let AdminReply::Auth(AuthReply::Audit(page)) = *reply else { break };

        let records = page.lines.iter().flat_map(|it| serde_json::from_str::<AuditRecord<'_>>(it));
        authors.extend(records.filter_map(|it| {
            let author = Author {
                user: it.user.map(Into::into),
                address: it.address.map(Into::into),
                cause: it.detail.map(Into::into),
                time: Some(it.time.into()),
                ..Author::default()
            };
            Some((Revision::new(it.revision?), author))
        }));

        let Some(next) = page.next else { break };
        query.after = Some(next);
    }
    authors
}

/// Asks the members how long ago they applied the revisions.
fn dated(node: &impl Node, members: &[Member], revisions: &[Revision]) -> Vec<(Revision, Author)> {
    let reports = ask_all(node, members, |_, peer| {
        let mut ages = Vec::new();
        for &revision in revisions {
            ages.push(match admin(peer, AdminCall::RevisionAge { revision })? {
                Some(AdminReply::RevisionAge { millis }) => millis,
                _ => None,
            });
        }
        Ok((Instant::now(), ages))
    });

    let mut authors = Vec::new();
    for (index, &revision) in revisions.iter().enumerate() {
        let ages = reports.iter().flatten().filter_map(|(received_at, ages)| {
            // A member that is down may have kept the others' responses waiting.
            let waited_millis: u64 = received_at.elapsed().as_millis().try_into().unwrap_or(0);
            Some(ages[index]? + waited_millis)
        });
        let may_be_older = ages.clone().count() <= members.len() / 2;

        // No member applies a change early, so the highest age is the most accurate.
        let author = Author { age_millis: ages.max(), may_be_older, ..Author::default() };
        authors.push((revision, author));
    }
    authors
}

/// Returns the revision of an earlier time.
pub(crate) fn revision_ago(node: &impl Node, millis: u64) -> Result<Revision> {
    let members = node.status()?.1.members;
    let reports = ask_all(node, &members, |_, peer| admin(peer, AdminCall::RevisionAgo { millis }));

    let known = reports.into_iter().filter_map(|report| match report {
        Ok(Some(AdminReply::RevisionAgo(revision))) => revision,
        _ => None,
    });
    let known: Vec<_> = known.collect();

    // A minority may have been cut off at that time, and would miss later revisions.
    match known.iter().max() {
        Some(&revision) if known.len() > members.len() / 2 => Ok(revision),
        _ => {
            let why = "most nodes have no record of that time: choose a later one";
            Err(Failure::Invalid(why.into()))
        }
    }
}

/// Returns the last revision after `recorded` that the audit log dates no later than `time`.
///
/// The members' records give a change the time of the last one that has closely followed it. A row
/// shows the exact time of the audit log, and must not fall outside a moment with that time.
pub(crate) fn last_audited(
    node: &impl Node,
    recorded: Revision,
    time: &str,
) -> Result<Option<Revision>> {
    let (header, status) = node.status()?;
    let Some(own) = status.members.iter().find(|it| it.id == header.node_id) else {
        return Ok(None);
    };

    let last = header.revision.get().min(recorded.get().saturating_add(MAX_CORRECTION));
    let later: Vec<_> = (recorded.next().get()..=last).map(Revision::new).collect();
    let authors = node.with_member(own, |peer| Ok(audited(peer, &later))).unwrap_or_default();

    let is_in_time = |author: &Author| author.time.as_deref().is_some_and(|at| at <= time);
    Ok(authors.into_iter().filter(|(_, it)| is_in_time(it)).map(|(revision, _)| revision).max())
}

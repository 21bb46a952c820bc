//! Who has made a revision, and when.
//!
//! The audit log has both, but only in a cluster with users, and only for some time. Otherwise the
//! members' own records of their revisions give the time, to about a second.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use kv_proto::audit::{AuditFilter, AuditQuery, AuditRecord};
use kv_proto::auth::{AuthCall, AuthReply};
use kv_proto::{AdminCall, AdminReply, Member, Revision, Rpc, RpcReply};
use serde::Serialize;

use crate::cluster::{ask_all, current};
use crate::failure::{Failure, Result};
use crate::node::{Node, Peer, Requests};

/// How long the audit log is searched.
const AUDIT_TIME: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Author {
    pub(crate) user: Option<String>,
    /// Only root gets it.
    address: Option<String>,
    /// Such as the expiry of a lease.
    cause: Option<String>,
    /// In RFC 3339, from the audit log.
    pub(crate) time: Option<String>,
    /// If there is no `time`.
    pub(crate) age_millis: Option<u64>,
    /// Only a minority knows the age. It may have been cut off, and have seen the change late.
    may_be_older: bool,
}

/// Returns what is known of these revisions. The caller must be allowed to read a key that each has
/// changed. Changes are of use without their authors, so a failure only ends the search.
pub(crate) fn of(node: &impl Node, revisions: &[Revision]) -> HashMap<Revision, Author> {
    let Some((header, status)) = revisions.first().and_then(|_| node.status().ok()) else {
        return HashMap::new();
    };
    let own = status.members.iter().find(|it| it.id == header.node_id);
    let audited =
        own.and_then(|own| node.with_member(own, |peer| Ok(audited(peer, revisions))).ok());
    let mut authors = audited.unwrap_or_default();
    if node.require_root().is_err() {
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

fn audited(own: &mut dyn Peer, revisions: &[Revision]) -> HashMap<Revision, Author> {
    let mut sorted = revisions.to_vec();
    sorted.sort_unstable();
    let mut query = AuditQuery::new(AuditFilter::Revisions(sorted), u32::MAX);
    let (mut authors, deadline) = (HashMap::new(), Instant::now() + AUDIT_TIME);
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

fn dated(node: &impl Node, members: &[Member], revisions: &[Revision]) -> Vec<(Revision, Author)> {
    let reports = ask_all(node, members, |_, peer| {
        let mut ages = Vec::new();
        for &revision in revisions {
            ages.push(match current(peer, AdminCall::RevisionAge { revision })? {
                Some(AdminReply::RevisionAge { millis }) => millis,
                _ => None,
            });
        }
        Ok((Instant::now(), ages))
    });
    let author = |(at, revision): (usize, &Revision)| {
        // A member that is down may have kept the others' responses waiting.
        let waited = |since: &Instant| since.elapsed().as_millis().try_into().unwrap_or(0);
        let ages =
            reports.iter().flatten().filter_map(|(since, ages)| Some(ages[at]? + waited(since)));
        let may_be_older = ages.clone().count() <= members.len() / 2;
        // No member applies a change early, so the first one is right.
        (*revision, Author { age_millis: ages.max(), may_be_older, ..Author::default() })
    };
    revisions.iter().enumerate().map(author).collect()
}

/// Returns the revision of an earlier time.
pub(crate) fn revision_ago(node: &impl Node, millis: u64) -> Result<Revision> {
    let members = node.status()?.1.members;
    let reports =
        ask_all(node, &members, |_, peer| current(peer, AdminCall::RevisionAgo { millis }));
    let known = reports.into_iter().filter_map(|report| match report {
        Ok(Some(AdminReply::RevisionAgo(revision))) => revision,
        _ => None,
    });
    let known: Vec<_> = known.collect();
    // A minority may have been cut off at that time, and would miss later revisions.
    let revision = known.iter().max().filter(|_| known.len() > members.len() / 2);
    let unknown =
        || Failure::Invalid("most nodes have no record of that time: choose a later one".into());
    revision.copied().ok_or_else(unknown)
}

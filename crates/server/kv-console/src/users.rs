//! Users, roles, and the audit log.

use kv_proto::audit::{AuditCursor, AuditFilter, AuditQuery};
use kv_proto::auth::{AuthCall, AuthReply, Permission, Right};
use kv_proto::{Range, prefix_end};
use kv_store::Need;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::failure::{Failure, Result};
use crate::json::{Bytes, base64};
use crate::node::{Node, Requests};

const PAGE_RECORDS: u32 = 100;

#[derive(Deserialize)]
pub(crate) struct Audit {
    prefix: Option<Bytes>,
    user: Option<String>,
    after: Option<AuditCursor>,
}

/// Returns the users and roles that the caller may read: all for root, otherwise the caller's own.
pub(crate) fn users(node: &impl Node) -> Result {
    let principal = node.principal();
    node.inspect(move |store| {
        store.authorize(principal, Need::AnyUser)?;
        let auth = store.auth();
        let may_read = |call: AuthCall| store.authorize(principal, Need::Auth(&call)).is_ok();

        let users = auth.users().into_iter().filter(|name| may_read(AuthCall::User(name.clone())));
        let users: Value =
            users.map(|name| json!({ "roles": auth.roles_of(&name).ok(), "name": name })).collect();

        let roles = auth.roles().into_iter().filter(|name| may_read(AuthCall::Role(name.clone())));
        let roles = roles.map(|name| {
            let permissions = auth.permissions_of(&name).unwrap_or_default();
            let permissions: Value = permissions.iter().map(describe).collect();
            let privileges = auth.privileges_of(&name).unwrap_or_default();
            let privileges: Value = privileges.iter().map(|it| it.name()).collect();
            json!({ "name": name, "permissions": permissions, "privileges": privileges })
        });
        let roles: Value = roles.collect();

        Ok(json!({ "isEnabled": auth.is_enabled(), "users": users, "roles": roles }))
    })?
}

fn describe(Permission { right, key, range_end, .. }: &Permission) -> Value {
    let right = match right {
        Right::Read => "read",
        Right::Write => "write",
        Right::ReadWrite => "read, write",
    };

    let kind = match (&**key, &**range_end) {
        (_, []) => "key",
        ([0], [0]) => "all",
        (_, end) if end == prefix_end(key) => "prefix",
        (_, [0]) => "from",
        _ => "range",
    };

    json!({ "right": right, "kind": kind, "key": base64(key), "end": base64(range_end) })
}

/// Returns a page of this node's audit log.
pub(crate) fn audit(node: &impl Node, Audit { prefix, user, after }: &Audit) -> Result {
    let range = prefix.as_ref().map(|prefix| Range::prefix(&prefix.0));
    let keys = range.map(|range| (range.key, range.range_end));
    let filter = AuditFilter::Records { keys, user: user.clone(), since_unix_millis: 0 };
    let mut query = AuditQuery::new(filter, PAGE_RECORDS);
    query.after = *after;

    let AuthReply::Audit(page) = node.auth(AuthCall::Audit(query))? else {
        return Err(Failure::unexpected());
    };
    let records = page.lines.iter().flat_map(|line| serde_json::from_str::<Value>(line));
    Ok(json!({ "records": records.collect::<Value>(), "next": page.next }))
}

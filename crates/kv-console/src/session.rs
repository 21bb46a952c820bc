//! The login, and what every page shows about the user and the node.

use kv_proto::auth::{AuthCall, AuthReply, Credentials};
use kv_store::Need;
use serde::Deserialize;
use serde_json::json;

use crate::failure::{Failure, Result};
use crate::node::{Node, Requests};

#[derive(Deserialize)]
pub(crate) struct Login {
    user: String,
    password: String,
}

/// Returns what every page shows. Its revision tells the pages when to read again.
pub(crate) fn describe(node: &impl Node) -> Result {
    let principal = node.principal();

    // The rights are checked before any request is sent. Otherwise a login form that is left open
    // would fill the audit log with denials.
    let rights = node.inspect(move |store| {
        let auth = store.auth();
        let user = auth.name_of(principal).filter(|_| auth.is_enabled()).map(str::to_owned);
        let is_root = store.authorize(principal, Need::Root).is_ok();
        store.authorize(principal, Need::AnyUser).map(|()| (user, is_root, auth.changes()))
    });
    // A node without a trustworthy state still has a cluster to show.
    let (user, is_root, changes) = rights.unwrap_or(Ok((None, false, 0)))?;

    let (header, status) = node.status()?;
    Ok(json!({
        "node": header.node_id.to_string(),
        "revision": header.revision.to_string(),
        "hasLeader": status.node.leader.is_some(),
        "user": user,
        "isRoot": is_root,
        "authChanges": changes,
        "isPaced": node.is_paced(),
        "isDemo": node.demo().is_some(),
    }))
}

pub(crate) fn log_in(node: &impl Node, Login { user, password }: &Login) -> Result {
    match node.auth(AuthCall::Login(Credentials::password(user, password)))? {
        AuthReply::LoggedIn { token, .. } => Ok(json!({ "token": token.expose() })),
        _ => Err(Failure::unexpected()),
    }
}

//! The login, and what every page shows about the user and the node.

use std::time::SystemTime;

use kv_proto::auth::{AuthCall, AuthReply, Credentials};
use kv_store::{Need, Store};
use serde::Deserialize;
use serde_json::{Value, json};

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
        let facts = (user, is_root, auth.changes(), closed_standby(store));
        store.authorize(principal, Need::AnyUser).map(|()| facts)
    });
    // A node without a trustworthy state still has a cluster to show.
    let (user, is_root, changes, standby) = rights.unwrap_or(Ok((None, false, 0, None)))?;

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
        "standby": standby,
    }))
}

/// Returns how far the keys that the pages show can be trusted, if the cluster only mirrors them.
fn closed_standby(store: &Store) -> Option<Value> {
    let standby = store.standby().filter(|it| it.is_closed())?;

    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    let lag_millis = standby.lag_millis(now.try_into().unwrap_or_default());
    Some(json!({
        "isCopying": standby.is_copying,
        "lagMillis": if standby.is_following() { lag_millis } else { 0 },
    }))
}

pub(crate) fn log_in(node: &impl Node, Login { user, password }: &Login) -> Result {
    match node.auth(AuthCall::Login(Credentials::password(user, password)))? {
        AuthReply::LoggedIn { token, .. } => Ok(json!({ "token": token.expose() })),
        _ => Err(Failure::unexpected()),
    }
}

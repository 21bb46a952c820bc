//! Who uses the console, and where.

use kv_proto::auth::{AuthCall, AuthReply, Credentials};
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
    let ((header, status), principal) = (node.status()?, node.principal());
    // A node without a trustworthy state still has a cluster to show.
    let user = node.inspect(move |store| {
        store.auth().name_of(principal).filter(|_| store.auth().is_enabled()).map(str::to_owned)
    });
    Ok(json!({
        "node": header.node_id.to_string(),
        "revision": header.revision.to_string(),
        "hasLeader": status.node.leader.is_some(),
        "user": user.ok().flatten(),
        "isRoot": node.require_root().is_ok(),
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

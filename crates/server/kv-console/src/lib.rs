//! Quorate's web console: its pages, and the calls behind them. An internal crate.
//!
//! The pages in `web/` are plain ES modules, which [`file()`] embeds in the binary. They send JSON
//! to `/console/api/NAME`, and [`call`] executes that with the rights of the person who has logged
//! in. Only those pages use the calls, so they may change with any release.
//!
//! The pages poll. Unlike a watch, that costs the same on a busy cluster as on an idle one. Keys
//! come from the node's own state, so they can be examined without a quorum. That state may be
//! stale, which is why every write names the revision that it replaces.
//!
//! * `session` logs in. `tree`, `folder`, `key` and `history` browse and edit keys.
//! * `document` reads a value's fields, `content` finds its secrets, and `diff` compares values.
//! * `changes` is the timeline of the whole store, from `past` and `authors`.
//! * `undo` reverts changes, which it finds in `local_history`. `parts` tells whether a revision
//!   is only a part of a change.
//! * `top` ranks clients and keys.
//! * `members` queries the members, and `cluster` shows their reports and recorded Raft `steps`.
//! * `lag` compares this node's revision with the leader's.
//! * `trends` records a node's recent past: its `graphs` and its `events`.
//! * `leases` and `users` have the other operations, and `demo` the controls of a demo.
//! * `node` is what all of them need of the server, and `json` how they write bytes and numbers.

mod abbreviations;
mod authors;
mod changes;
mod cluster;
mod content;
mod demo;
mod diff;
mod document;
mod events;
mod failure;
mod files;
mod folder;
mod graphs;
mod history;
mod json;
mod key;
mod lag;
mod leases;
mod local_history;
mod members;
mod node;
mod parts;
mod past;
mod quotas;
mod session;
mod steps;
mod top;
mod tree;
mod trends;
mod undo;
mod users;

pub use demo::{DEMO_VARIABLE, DemoControl};
pub use events::{Replicated, Situation};
pub use files::file;
pub use graphs::{Moment, Totals};
pub use node::{Node, Peer};
pub use steps::{Partition, Recorder, Steps};
pub use trends::Trends;

use crate::failure::{Failure, Result};

/// Executes a call. Returns the HTTP status and the JSON of the response. It may wait for seconds.
pub fn call(node: &impl Node, name: &str, request: &[u8]) -> (u16, String) {
    match route(node, name, request) {
        Ok(response) => (200, response.to_string()),
        Err(failure) => failure.into_response(),
    }
}

fn route(node: &impl Node, name: &str, request: &[u8]) -> Result {
    macro_rules! request {
        () => {
            &serde_json::from_slice(request)
                .map_err(|why| Failure::Invalid(format!("invalid request: {why}")))?
        };
    }

    match name {
        "session" => session::describe(node),
        "lag" => lag::measure(node),
        "login" => session::log_in(node, request!()),
        "children" => tree::children(node, request!()),
        "usage" => tree::usage(node, request!()),
        "search" => tree::search(node, request!()),
        "folder" => folder::describe(node, request!()),
        "pairs" => folder::pairs(node, request!()),
        "delete-folder" => folder::delete(node, request!()),
        "get" => key::get(node, request!()),
        "preview" => key::preview(node, request!()),
        "save" => key::save(node, request!()),
        "restore" => key::restore(node, request!()),
        "history" => history::page(node, request!()),
        "changes" => changes::page(node, request!()),
        "compare" => changes::compare(node, request!()),
        "moment" => changes::moment(node, request!()),
        "plan" => undo::preview(node, request!()),
        "undo" => undo::execute(node, request!()),
        "top" => top::rank(node, request!()),
        "cluster" => cluster::overview(node),
        "trends" => cluster::trends(node),
        "steps" => cluster::steps(node, request!()),
        "slow" => cluster::slow_requests(node),
        "doctor" => cluster::doctor(node),
        "settings" => cluster::settings(node),
        "quotas" => quotas::list(node),
        "lead" => cluster::transfer_leadership(node, request!()),
        "leases" => leases::page(node, request!()),
        "revoke" => leases::revoke(node, request!()),
        "locks" => leases::locks(node),
        "users" => users::users(node),
        "audit" => users::audit(node, request!()),
        "demo" => demo::control(node, request!()),
        _ => Err(Failure::Unknown),
    }
}

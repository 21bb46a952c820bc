//! Tells a service manager when the node is ready.
//!
//! Ready means that the node has caught up and reaches a majority. Whoever restarts the nodes one
//! after the other with `systemctl restart` then never takes two out of the cluster.
//!
//! A new node also waits for what [`Readiness`] lists.

use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use handoff::Sender;
use kv_node::replica::{Event, Inspection};
use kv_proto::Consistency;

use crate::cluster::node_calls::inspect_now;
use crate::output::service_manager;
use crate::readiness::Readiness;

const WAITING: &str = "waiting for a majority of the members, and for their data";

/// How long a node waits before it says why. Usually, it only says that it is ready.
const QUIET_TIME: Duration = Duration::from_secs(3);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Starts a thread that exits when the node is ready. Does nothing without a service manager.
pub(super) fn when_ready(events: Sender<Event>, readiness: Arc<Readiness>) -> io::Result<()> {
    if !service_manager::is_present() {
        return Ok(());
    }
    service_manager::report(WAITING);

    let run = move || {
        let mut explain_at = Some(Instant::now() + QUIET_TIME);
        while !is_ready(&events, &readiness) {
            if explain_at.take_if(|at| *at <= Instant::now()).is_some() {
                service_manager::send_status(WAITING);
            }
            thread::sleep(POLL_INTERVAL);
        }

        while readiness.awaits_credentials() {
            thread::sleep(POLL_INTERVAL);
        }

        service_manager::ready();
    };
    thread::Builder::new().name("notify".into()).spawn(run).map(drop)
}

fn is_ready(events: &Sender<Event>, readiness: &Arc<Readiness>) -> bool {
    let readiness = Arc::clone(readiness);
    let takes_part =
        move |node: &Inspection<'_>| has_caught_up(node) && !readiness.awaits_vote(node);

    // A linearizable read that cannot succeed counts as a failed request, so it is tried last.
    inspect_now(events, Consistency::Stale, has_caught_up) == Some(true)
        && inspect_now(events, Consistency::Linearizable, takes_part) == Some(true)
}

fn has_caught_up(node: &Inspection<'_>) -> bool {
    let raft = &node.replica.status.raft;
    node.is_complete && !raft.recovering && raft.leader.is_some()
}

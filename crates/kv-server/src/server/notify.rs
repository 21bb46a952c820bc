//! Tells a service manager when the node is ready.
//!
//! Ready means that the node has caught up and reaches a majority. Whoever restarts the nodes one
//! after the other with `systemctl restart` then never takes two out of the cluster.
//!
//! A secure node also waits for root's credentials, which the operator's next command may use.

use std::path::Path;
use std::time::{Duration, Instant};
use std::{io, thread};

use handoff::Sender;
use kv_node::replica::{Event, Inspection};
use kv_proto::Consistency;

use crate::cluster::node_calls::inspect_now;
use crate::config::Settings;
use crate::output::service_manager;
use crate::secure::has_credentials;

const WAITING: &str = "waiting for a majority of the members, and for their data";

/// How long a node waits before it says why. Usually, it only says that it is ready.
const QUIET_TIME: Duration = Duration::from_secs(3);

/// A node that cannot write root's credentials, as on a full disk, is ready after this time.
const CREDENTIALS_TIMEOUT: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Starts a thread that exits when the node is ready. Does nothing without a service manager.
pub(super) fn when_ready(events: Sender<Event>, settings: &Settings) -> io::Result<()> {
    if !service_manager::is_present() {
        return Ok(());
    }
    service_manager::report(WAITING);

    let keeps_credentials = settings.credentials().is_some();
    let data_dir = settings.data_dir.clone();

    let run = move || {
        let mut explain_at = Some(Instant::now() + QUIET_TIME);
        while !is_ready(&events) {
            if explain_at.take_if(|at| *at <= Instant::now()).is_some() {
                service_manager::send_status(WAITING);
            }
            thread::sleep(POLL_INTERVAL);
        }

        if keeps_credentials {
            await_credentials(&data_dir);
        }

        service_manager::ready();
    };
    thread::Builder::new().name("notify".into()).spawn(run).map(drop)
}

fn is_ready(events: &Sender<Event>) -> bool {
    // A linearizable read that cannot succeed counts as a failed request, so it is tried last.
    inspect_now(events, Consistency::Stale, has_caught_up) == Some(true)
        && inspect_now(events, Consistency::Linearizable, has_caught_up) == Some(true)
}

fn has_caught_up(node: &Inspection<'_>) -> bool {
    let raft = &node.replica.status.raft;
    node.is_complete && !raft.recovering && raft.leader.is_some()
}

fn await_credentials(data_dir: &Path) {
    let deadline = Instant::now() + CREDENTIALS_TIMEOUT;
    while !has_credentials(data_dir) && Instant::now() < deadline {
        thread::sleep(POLL_INTERVAL);
    }
}

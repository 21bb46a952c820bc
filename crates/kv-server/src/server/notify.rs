//! Tells a service manager when the node is ready, with the protocol of `sd_notify(3)`.
//!
//! Ready means that the node has caught up and reaches a majority. Whoever restarts the nodes one
//! after the other with `systemctl restart` then never takes two out of the cluster.
//!
//! A secure node also waits for root's credentials, which the operator's next command may use.

use std::ffi::OsStr;
#[cfg(target_os = "linux")]
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::time::{Duration, Instant};
use std::{env, io, thread};

use handoff::Sender;
use kv_node::replica::{Event, Inspection};
use kv_proto::Consistency;
use log::warn;

use crate::cluster::node_calls::inspect_now;
use crate::config::Settings;
use crate::secure::has_credentials;

const WAITING: &str = "STATUS=waiting for a majority of the members, and for their data\n";
const READY: &str = "READY=1\nSTATUS=serving\n";

/// How long a node waits before it says why. Usually, [`READY`] is the only message.
const QUIET_TIME: Duration = Duration::from_secs(3);

/// A node that cannot write root's credentials, as on a full disk, is ready after this time.
const CREDENTIALS_TIMEOUT: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Starts a thread that exits when the node is ready. Does nothing without a service manager.
pub(super) fn when_ready(events: Sender<Event>, settings: &Settings) -> io::Result<()> {
    let Some(socket) = env::var_os("NOTIFY_SOCKET") else { return Ok(()) };
    let keeps_credentials = settings.credentials().is_some();
    let data_dir = settings.data_dir.clone();

    let run = move || {
        let mut explain_at = Some(Instant::now() + QUIET_TIME);
        while !is_ready(&events) {
            if explain_at.take_if(|at| *at <= Instant::now()).is_some() {
                // If this fails, so does the next message, which reports it.
                let _ = send(&socket, WAITING);
            }
            thread::sleep(POLL_INTERVAL);
        }

        if keeps_credentials {
            await_credentials(&data_dir);
        }

        if let Err(error) = send(&socket, READY) {
            warn!("cannot notify the service manager at {}: {error}", socket.display());
        }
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

fn send(socket: &OsStr, message: &str) -> io::Result<()> {
    let address = match socket.as_bytes() {
        #[cfg(target_os = "linux")]
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address).map(drop)
}

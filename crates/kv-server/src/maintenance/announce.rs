//! Tells the cluster what `--name` and `--set` say, once after each start.

use std::io;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use kv_client::ConnectionError;
use kv_proto::{ClusterCommand, Range, Rpc};
use log::{debug, info};

use crate::cluster::node_calls::NodeCalls;
use crate::config::Announcement;

/// The pauses between attempts grow from the first to the second.
const PAUSES: [Duration; 2] = [Duration::from_millis(20), Duration::from_millis(500)];

const TIMEOUT: Duration = Duration::from_secs(2);

/// How long a node that serves already waits for its announcement before it says that it is ready.
/// While an older release is a member, the cluster accepts none.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts a thread that ends when it is done, or when the sender of `stop` is dropped.
pub(super) fn start(
    Announcement { profile, settings }: Announcement,
    (id, calls): (u64, NodeCalls),
    stop: Receiver<()>,
) -> io::Result<()> {
    let settings = settings.values().next().map(|_| ClusterCommand::Settings(settings.clone()));
    let profile = profile.map(|profile| ClusterCommand::Describe(id, Box::new(profile)));
    let mut commands: Vec<_> = profile.into_iter().chain(settings).collect();
    if commands.is_empty() {
        return Ok(());
    }
    let run = move || {
        let (mut pause, mut serves_since, mut is_ready) = (PAUSES[0], None, false);
        while !(is_ready && commands.is_empty())
            && stop.recv_timeout(pause) == Err(RecvTimeoutError::Timeout)
        {
            if let Err(why) = propose(&mut commands, &calls) {
                debug!("cannot announce this node's name and settings yet: {why}");
            }
            // After this read, the node has applied what it has proposed.
            if !is_ready && calls.call(&Rpc::Range(Range::key(*b"\0")), TIMEOUT).is_ok() {
                let has_waited =
                    serves_since.get_or_insert_with(Instant::now).elapsed() > ANNOUNCE_TIMEOUT;
                is_ready = commands.is_empty() || has_waited;
                if is_ready {
                    // etcd logs this at the same point, and start scripts wait for it.
                    info!("ready to serve client requests");
                }
            }
            pause = (pause * 5 / 4).min(PAUSES[1]);
        }
    };
    std::thread::Builder::new().name("announce".into()).spawn(run).map(drop)
}

/// Removes the commands that were applied.
fn propose(commands: &mut Vec<ClusterCommand>, calls: &NodeCalls) -> Result<(), ConnectionError> {
    while let Some(command) = commands.last() {
        let mut bytes = Vec::new();
        command.encode(&mut bytes).map_err(ConnectionError::Refused)?;
        calls.call_leader(&[], &Rpc::Write(&bytes), TIMEOUT)?;
        commands.pop();
    }
    Ok(())
}

//! Tells the cluster what `--name` and `--set` say, once after each start.

use std::time::{Duration, Instant};
use std::{io, iter};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use kv_client::ConnectionError;
use kv_proto::{ClusterCommand, MemberProfiles, Rpc};
use log::{debug, info};

use crate::cluster::node_calls::NodeCalls;
use crate::config::Announcement;

/// The pauses between attempts grow from the first to the second.
const PAUSES: [Duration; 2] = [Duration::from_millis(20), Duration::from_millis(500)];

/// How long a node that serves already waits for its announcement before it says that it is ready.
/// While an older release is a member, the cluster accepts none.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts a thread that ends when it is done, or when the sender of `stop` is dropped. With
/// `keeps_urls`, the peer URLs that the cluster has recorded outrank those in the flags.
pub(super) fn start(
    (Announcement { mut profile, settings, .. }, keeps_urls): (Announcement, bool),
    (id, calls): (u64, NodeCalls),
    stop: Receiver<()>,
    await_quorum: impl Fn() -> Option<MemberProfiles> + Send + 'static,
) -> io::Result<()> {
    let settings = settings.values().next().map(|_| ClusterCommand::Settings(settings.clone()));
    if profile.is_none() && settings.is_none() {
        return Ok(());
    }
    let run = move || {
        let goes_on = |pause| stop.recv_timeout(pause) == Err(RecvTimeoutError::Timeout);
        let mut attempts = iter::from_fn(|| goes_on(PAUSES[0]).then(&await_quorum));
        let Some(mut known) = attempts.find_map(|known| known) else { return };
        let recorded = known.0.remove(&id).filter(|it| keeps_urls && !it.peer_urls.is_empty());
        if let Some((profile, recorded)) = profile.as_mut().zip(recorded) {
            profile.peer_urls = recorded.peer_urls;
        }
        let profile = profile.map(|profile| ClusterCommand::Describe(id, Box::new(profile)));
        let mut commands: Vec<_> = settings.into_iter().chain(profile).collect();
        let (mut pause, serves_since, mut is_ready) = (PAUSES[0], Instant::now(), false);
        loop {
            // A leader of an earlier release may reject either command, and accept the other.
            commands.retain(|command| {
                propose(command, &calls)
                    .inspect_err(|why| debug!("cannot announce a name or settings yet: {why}"))
                    .is_err()
            });
            let is_due = commands.is_empty() || serves_since.elapsed() > ANNOUNCE_TIMEOUT;
            // After this read, the node has applied what it has proposed.
            if !is_ready && is_due && await_quorum().is_some() {
                // etcd logs this at the same point, and start scripts wait for it.
                info!("ready to serve client requests");
                is_ready = true;
            }
            if is_ready && commands.is_empty() || !goes_on(pause) {
                return;
            }
            pause = (pause * 5 / 4).min(PAUSES[1]);
        }
    };
    std::thread::Builder::new().name("announce".into()).spawn(run).map(drop)
}

fn propose(command: &ClusterCommand, calls: &NodeCalls) -> Result<(), ConnectionError> {
    let mut bytes = Vec::new();
    command.encode(&mut bytes).map_err(ConnectionError::Refused)?;
    calls.call_leader(&[], &Rpc::Write(&bytes), calls.timeout).map(drop)
}

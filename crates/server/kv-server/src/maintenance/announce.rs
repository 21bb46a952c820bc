//! Tells the cluster what `--name` and `--set` say, once after each start.

use std::io;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use kv_client::ConnectionError;
use kv_proto::{ClusterCommand, MemberProfiles, Rpc};
use log::{debug, info};

use crate::cluster::node_calls::NodeCalls;
use crate::config::Announcement;

/// The pause between two attempts grows from the minimum to the maximum.
const MIN_PAUSE: Duration = Duration::from_millis(20);
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// How long a node that serves already waits for its announcement before it says that it is ready.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Announcer {
    pub(super) node_id: u64,
    pub(super) announcement: Announcement,
    /// The peer URLs that the cluster has recorded outrank those in the flags.
    pub(super) keeps_urls: bool,
    pub(super) is_joiner: bool,
    pub(super) calls: NodeCalls,
    /// Disconnected when the node stops.
    pub(super) stop: Receiver<()>,
}

impl Announcer {
    /// Starts a thread that exits when the cluster has the announcement, or the node stops.
    /// `await_quorum` is a linearizable read of the members' profiles.
    pub(super) fn start(
        self,
        await_quorum: impl Fn() -> Option<MemberProfiles> + Send + 'static,
        awaits_vote: impl Fn() -> bool + Send + 'static,
    ) -> io::Result<()> {
        if !self.has_flags() && !self.is_joiner {
            return Ok(());
        }

        let run = move || {
            while self.sleep(MIN_PAUSE) {
                if let Some(recorded) = await_quorum() {
                    let takes_part = || await_quorum().is_some() && !awaits_vote();
                    return self.propose_all(self.commands(recorded), takes_part);
                }
            }
        };
        std::thread::Builder::new().name("announce".into()).spawn(run).map(drop)
    }

    fn has_flags(&self) -> bool {
        self.announcement.profile.is_some() || self.has_settings()
    }

    fn has_settings(&self) -> bool {
        self.announcement.settings.values().next().is_some()
    }

    fn commands(&self, mut recorded: MemberProfiles) -> Vec<ClusterCommand> {
        let mut commands = Vec::new();
        if self.has_settings() {
            commands.push(ClusterCommand::Settings(self.announcement.settings.clone()));
        }

        if let Some(mut profile) = self.announcement.profile.clone() {
            if self.keeps_urls
                && let Some(recorded) = recorded.0.remove(&self.node_id)
                && !recorded.peer_urls.is_empty()
            {
                profile.peer_urls = recorded.peer_urls;
            }
            commands.push(ClusterCommand::Describe(self.node_id, Box::new(profile)));
        } else if let Some(mut profile) = recorded.0.remove(&self.node_id)
            && profile.name.is_empty()
        {
            // After etcd's `MemberAdd`, a member is listed as unstarted until it has a name.
            profile.name = format!("node{}", self.node_id);
            commands.push(ClusterCommand::Describe(self.node_id, Box::new(profile)));
        }
        commands
    }

    /// Retries the commands until all are accepted, and logs when the node is ready.
    fn propose_all(&self, mut commands: Vec<ClusterCommand>, takes_part: impl Fn() -> bool) {
        let serves_since = Instant::now();
        let mut pause = MIN_PAUSE;
        // A node without these flags does not log etcd's line.
        let mut is_ready = !self.has_flags();

        loop {
            // A leader may reject one command, and accept the other.
            commands.retain(|command| {
                propose(command, &self.calls)
                    .inspect_err(|why| debug!("cannot announce a name or settings yet: {why}"))
                    .is_err()
            });

            // After the linearizable read, the node has applied what it has proposed.
            let is_due = commands.is_empty() || serves_since.elapsed() > ANNOUNCE_TIMEOUT;
            if !is_ready && is_due && takes_part() {
                // etcd logs this at the same point, and start scripts wait for it.
                info!("ready to serve client requests");
                is_ready = true;
            }

            let is_done = is_ready && commands.is_empty();
            if is_done || !self.sleep(pause) {
                return;
            }
            pause = (pause * 5 / 4).min(MAX_PAUSE);
        }
    }

    /// Returns false if the node stops before the pause is over.
    fn sleep(&self, pause: Duration) -> bool {
        self.stop.recv_timeout(pause) == Err(RecvTimeoutError::Timeout)
    }
}

fn propose(command: &ClusterCommand, calls: &NodeCalls) -> Result<(), ConnectionError> {
    let mut bytes = Vec::new();
    command.encode(&mut bytes).map_err(ConnectionError::Refused)?;
    calls.call(&Rpc::Write(&bytes), calls.timeout).map(drop)
}

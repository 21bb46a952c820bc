//! Periodic tasks of a node: compares its state with that of the others, and keeps them informed.
//!
//! The tasks send ordinary requests to this node and the others ([`NodeCalls`]). So they need no
//! support in consensus or the log, cost writes nothing, and do only what an operator could do by
//! hand.
//!
//! * Every node requests the state digests of all nodes and compares them.
//!   When the result changes, the node logs it and notifies the event loop. The loop
//!   reports the difference in the node's status, and stops serving clients if the state is
//!   corrupt.
//! * A node whose flags have changed proposes their values as settings of the cluster.
//! * A node announces its name once after each start (`announce`).
//! * A node announces its memory limit. The responses with the digests tell it which members are
//!   running, and so whose limits count.
//! * A node passes on a new password for root from its data directory.
//! * A node copies the audit logs of the others when the members change (`audit_copy`).

mod announce;
mod audit_copy;
mod connections;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded, unbounded};
use kv_client::{Answer, ConnectionError};
use kv_node::maintenance::{Comparison, compare};
use kv_node::replica::Event;
use kv_node::shared::SharedState;
use kv_proto::admin::Membership;
use kv_proto::auth::AuthCommand;
use kv_proto::{
    AdminCall, AdminReply, ClusterCommand, Consistency, Difference, DigestsReply, Member,
    MemberProfiles, NewMember, Range, Rpc, RpcReply, StatusReply,
};
use log::{debug, error, info, warn};
use pacing::LogThrottle;

use self::announce::Announcer;
use self::connections::Connections;
use crate::cluster::changed_flags::ChangedFlags;
use crate::cluster::given_urls::GivenUrls;
use crate::cluster::node_calls::{NodeCalls, inspect_now};
use crate::cluster::own_address::OwnAddress;
use crate::config::{
    Announcement, MemberRecord, MemorySources, RootPasswordVariable, SettingFlags, node_memory,
};
use crate::secure::reset;
use crate::startup::LocalOnly;

const INTERVAL: Duration = Duration::from_secs(2);

/// The time between two rounds until the new addresses of a node are recorded.
const MOVED_INTERVAL: Duration = Duration::from_millis(200);

/// The time between two warnings that the cluster is open despite a variable for root's password.
const OPEN_CLUSTER_WARNING_PAUSE: Duration = Duration::from_mins(10);

/// The time between two checks that no cleaner of temporary files has removed the member's record.
const RECORD_INTERVAL: Duration = Duration::from_hours(1);

#[derive(Clone, Debug)]
pub(crate) struct Maintenance {
    pub(crate) node_id: u64,
    /// Sends requests to this node and the others.
    pub(crate) calls: NodeCalls,
    /// The queue of the event loop, for inspecting this node's state.
    pub(crate) events: handoff::Sender<Event>,
    pub(crate) shared: SharedState,
    pub(crate) local_only: LocalOnly,
    pub(crate) member_record: Option<MemberRecord>,
    pub(crate) root_password_variable: Option<RootPasswordVariable>,
    /// The artificial delay of responses to clients.
    pub(crate) client_delay: Duration,
    /// The data directory, which records the flags.
    pub(crate) data_dir: PathBuf,
    /// What the node tells the cluster at every start.
    pub(crate) announcement: Announcement,
    /// Whether the node's options name a cluster to join.
    pub(crate) is_joiner: bool,
    /// The role with which it joins.
    pub(crate) role: NewMember,
    /// What the cluster must learn of this node.
    pub(crate) news: NodeNews,
    /// etcd's flags, once the cluster has learned them.
    pub(crate) given: Option<GivenUrls>,
    pub(crate) memory_sources: MemorySources,
}

/// What the cluster must learn of this node after its start.
#[derive(Clone, Debug)]
pub(crate) struct NodeNews {
    /// The addresses of this node, until the cluster is known to have them.
    pub(crate) own_address: Option<OwnAddress>,
    /// The flags whose new values the cluster must take over.
    pub(crate) changed_flags: Option<ChangedFlags>,
}

/// Takes the values of the flags when the configuration was read again.
pub(crate) type ReloadedFlags = Sender<SettingFlags>;

/// A handle to the thread, which ends when this is dropped.
#[derive(Debug)]
#[must_use = "the thread ends when this is dropped"]
pub(crate) struct MaintenanceThread {
    _until_dropped: Sender<()>,
    pub(crate) reloaded_flags: ReloadedFlags,
}

impl Maintenance {
    /// Starts the thread. It calls `on_change` when the known difference between the state of this
    /// node and that of others changes. `await_quorum` returns the current profiles, or fails.
    pub(crate) fn start(
        self,
        on_change: impl Fn(Option<Difference>) + Send + 'static,
        await_quorum: impl Fn() -> Option<MemberProfiles> + Send + 'static,
        awaits_vote: impl Fn() -> bool + Send + 'static,
    ) -> io::Result<MaintenanceThread> {
        let (until_dropped, stop) = bounded(0);
        let (reloaded_flags, flags) = unbounded();

        let keeps_urls = self.news.own_address.as_ref().is_some_and(|own| own.follows_record);
        let announcer = Announcer {
            node_id: self.node_id,
            announcement: self.announcement.clone(),
            keeps_urls,
            is_joiner: self.is_joiner,
            calls: self.calls.clone(),
            stop: stop.clone(),
        };
        announcer.start(await_quorum, awaits_vote)?;
        audit_copy::start(&self, stop.clone())?;

        // The thread is not joined, because a stop must not wait for another node's response.
        std::thread::Builder::new()
            .name("maintenance".into())
            .spawn(move || self.run(&stop, &flags, &on_change))?;
        Ok(MaintenanceThread { _until_dropped: until_dropped, reloaded_flags })
    }

    fn run(
        mut self,
        stop: &Receiver<()>,
        flags: &Receiver<SettingFlags>,
        on_change: &impl Fn(Option<Difference>),
    ) {
        let mut known: Option<Difference> = None;
        let mut connections = Connections::new(self.calls.clone(), self.timeout());
        let mut open_cluster_warnings = LogThrottle::new(OPEN_CLUSTER_WARNING_PAUSE);
        let mut recorded_at = Instant::now();

        while stop.recv_timeout(self.interval()) == Err(RecvTimeoutError::Timeout) {
            self.follow_memory();
            if let Some(record) = &self.member_record
                && recorded_at.elapsed() >= RECORD_INTERVAL
            {
                record.write();
                recorded_at = Instant::now();
            }

            // A node may learn only after its start that authentication is enabled.
            self.local_only.follow(&self.shared.auth.get());
            self.warn_of_open_cluster(&mut open_cluster_warnings);

            if let Some(flags) = flags.try_iter().last() {
                self.news.changed_flags = ChangedFlags::find(&self.data_dir, &flags);
            }

            let timeout = self.timeout();
            let Ok(Answer { reply: RpcReply::Status(status), .. }) =
                self.calls.call(&Rpc::Status, timeout)
            else {
                continue;
            };

            self.follow_update(&status.node.member);
            if let Err(why) = self.record_address(&status) {
                debug!("cannot record this node's address yet: {why}");
            }

            self.propose_flags();
            self.announce_memory();
            self.reset_root();

            let current = self.compare(&mut connections, &status.members).after(known.as_ref());
            if is_news(known.as_ref(), current.as_ref()) {
                log_difference(self.node_id, current.as_ref());
                known.clone_from(&current);
                on_change(current);
            }
        }
    }

    /// Warns while authentication is off, although the environment has a password for root.
    fn warn_of_open_cluster(&self, warnings: &mut LogThrottle) {
        let Some(variable) = self.root_password_variable else { return };

        // A node that is still catching up may not know of the users yet.
        let is_known = self.shared.has_complete_state.load(Ordering::Acquire);
        if is_known && !self.shared.auth.get().is_enabled() && warnings.is_due((), Instant::now()) {
            warn!("{}", variable.warning());
        }
    }

    fn interval(&self) -> Duration {
        // Until a move is recorded, member lists are wrong.
        if self.news.own_address.is_some() { MOVED_INTERVAL } else { INTERVAL }
    }

    fn timeout(&self) -> Duration {
        self.calls.timeout + 2 * self.client_delay
    }

    /// Proposes the values of changed flags to the cluster, until it has them.
    fn propose_flags(&mut self) {
        let Some(changed) = &self.news.changed_flags else { return };
        match self.propose(&ClusterCommand::Settings(changed.change.clone())) {
            Ok(()) => {
                info!("applied this node's changed flags to the cluster: {}", changed.names);
                changed.record();
                self.news.changed_flags = None;
            }
            Err(why) => debug!("cannot apply the changed flags to the cluster yet: {why}"),
        }
    }

    /// A container, a systemd unit or a virtual machine can be resized while the node runs.
    fn follow_memory(&self) {
        let Some(bytes) = self.memory_sources.bytes() else { return };
        if self.shared.settings.memory_bytes() != Some(bytes) {
            info!("the memory of this node has changed to {} MiB", bytes >> 20);
            self.shared.settings.resize_memory(node_memory(Some(bytes)));
        }
    }

    fn announce_memory(&self) {
        let due =
            inspect_now(&self.events, Consistency::Stale, |node| node.unannounced_memory_bytes);
        let Some(bytes) = due.flatten() else { return };
        let command = ClusterCommand::LimitMemory { member: self.node_id, bytes };
        if let Err(why) = self.propose(&command) {
            debug!("cannot announce this node's memory limit yet: {why}");
        }
    }

    /// Proposes the password that an operator has left in the data directory.
    fn reset_root(&self) {
        let request = reset::Request::for_root_password(&self.data_dir);
        let Some(hash) = request.read() else { return };

        let command = ClusterCommand::Auth(AuthCommand::ResetRoot { hash: hash.clone() });
        if let Err(why) = self.propose(&command) {
            warn!("cannot reset the password of root: {why}");
            return;
        }

        match request.confirm(&hash) {
            Ok(()) => warn!("the password of root was reset through the data directory"),
            Err(why) => error!("cannot remove {}: {why}", request.path().display()),
        }
    }

    fn membership(&self, of: &Member, timeout: Duration) -> Option<Membership> {
        let response = self.calls.call_member(of, Rpc::Admin(AdminCall::Membership), timeout);
        let RpcReply::Admin(reply) = response.ok()?.reply else { return None };
        let AdminReply::Membership(membership) = *reply else { return None };
        Some(membership)
    }

    /// Records where this node is, unless the cluster knows it there.
    fn record_address(&mut self, status: &StatusReply) -> Result<(), ConnectionError> {
        let StatusReply { node, members } = status;
        // A node that is alone has nobody to tell yet, unless its next start depends on the record.
        let is_due = |own: &&OwnAddress| members.len() > 1 || own.given.is_some();
        let Some(own) = self.news.own_address.as_ref().filter(is_due) else {
            return Ok(());
        };

        // The state of this node may be far behind, so only the leader's counts.
        let Some(mut source) = members.iter().find(|member| Some(member.id) == node.leader) else {
            return Ok(());
        };
        // Unchanged flags must not replace a record that this node has missed, so it catches up
        // with a linearizable read first.
        if own.follows_record {
            self.calls.call(&Rpc::Range(Range::key(*b"\0")), self.timeout())?;
            source = &node.member;
        }

        let Some(known) = self.membership(source, self.timeout()) else { return Ok(()) };
        match own.correction(members, &known.records) {
            Some(moved) => self.propose(&ClusterCommand::Members(moved))?,
            // A leader that has just started may not have applied its log yet.
            None if known.index < node.commit_index => return Ok(()),
            None => {}
        }

        if let Some(given) = own.given.as_ref().filter(|_| !own.follows_record) {
            given.write(&self.data_dir);
        }
        self.given = self.news.own_address.take().and_then(|own| own.given);
        Ok(())
    }

    /// Stores the address of a `member update`, which the next start must announce.
    fn follow_update(&mut self, own: &Member) {
        if let (Some(given), Ok(address)) = (&mut self.given, own.raft_address.parse())
            && given.address != address
        {
            given.address = address;
            given.write(&self.data_dir);
        }
    }

    /// Sends a command to the leader.
    fn propose(&self, command: &ClusterCommand) -> Result<(), ConnectionError> {
        let mut bytes = Vec::new();
        command.encode(&mut bytes).map_err(ConnectionError::Refused)?;
        self.calls.call(&Rpc::Write(&bytes), self.timeout()).map(drop)
    }

    fn compare(&self, connections: &mut Connections, members: &[Member]) -> Comparison {
        connections.retain(|id| members.iter().any(|member| member.id == id));
        if members.len() < 2 {
            return Comparison::default();
        }

        let digests: BTreeMap<_, _> =
            members.iter().filter_map(|member| request_digests(connections, member)).collect();

        let responses = members.iter().map(|member| (member.id, digests.contains_key(&member.id)));
        self.shared.running.observe(self.shared.clock.now(), &responses.collect());

        compare(self.node_id, members.len(), &digests)
    }
}

fn request_digests(connections: &mut Connections, member: &Member) -> Option<(u64, DigestsReply)> {
    let result = connections.call(member.id, Rpc::Digests);
    let result = result.inspect_err(|why| debug!("node {} returned no digest: {why}", member.id));
    match result.ok()?.reply {
        RpcReply::Digests(digests) => Some((member.id, digests)),
        _ => None,
    }
}

/// Returns true if a result must be logged. The index is ignored, because it changes with every
/// write.
fn is_news(known: Option<&Difference>, now: Option<&Difference>) -> bool {
    let gist = |it: &Difference| (it.others.clone(), it.is_outvoted);
    known.map(gist) != now.map(gist)
}

fn log_difference(node_id: u64, difference: Option<&Difference>) {
    let Some(Difference { index, others, is_outvoted }) = difference else {
        return warn!("the state of node {node_id} matches the other nodes again");
    };

    let others: Vec<String> = others.iter().map(u64::to_string).collect();
    let verdict = if *is_outvoted {
        "a majority agrees on another state, so this node no longer serves clients: stop it, move \
         its data directory away, and start it with --rejoin"
    } else {
        "no majority agrees on another state, so this node continues: compare the nodes with \
         'kv-cli status'"
    };
    error!(
        "THE STATE OF NODE {node_id} DIFFERS from that of node {} at index {index}; {verdict}",
        others.join(" and node ")
    );
}

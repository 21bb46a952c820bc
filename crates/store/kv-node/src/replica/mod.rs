//! The store's part in the event loop of its node, without I/O: which requests a node rejects, how
//! it words a failure, and what a leader proposes by itself.
//!
//! [`raft_driver::replica`] has the replica, its events and its effects. A simulator runs all of it
//! on simulated clocks, disks and networks.
//!
//! Reading order: this file connects the parts; `request` has the requests; `responses` has the
//! responses that are not results; `divergence` restricts a node with a corrupt state;
//! `cluster_commands` raises the feature level; `members` changes the members, and
//! `member_addresses` knows where they are; `ticks` counts the time that ends leases,
//! `pending_renewals` limits it, and `lease_commands` completes their grants; `full_disk` says
//! which commands a full disk accepts, and `flows` which writes share a turn;
//! `corrupt_alarm` keeps the keys unchanged behind that alarm; `screening` keeps the writes that a
//! quota rejects out of the log.

mod cluster_commands;
mod corrupt_alarm;
mod divergence;
mod flows;
mod full_disk;
mod lease_commands;
mod member_addresses;
mod members;
mod pending_renewals;
mod request;
mod responses;
mod screening;
mod ticks;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kv_proto::admin::Alarm;
use kv_proto::auth::{AuthCommand, Secret};
use kv_proto::levels::WRITE_ID_LEVEL;
use kv_proto::standby::Step;
use kv_proto::{
    AlarmCommand, ClusterCommand, Compact, Difference, Feature, LeaseCommand, LeaseQuery,
    LogCommand, MemberCommand, MemberRecords, Origin, Principal, Revision, RpcError, Write,
    WriteId,
};
use kv_store::{Clock, QuotaTable};
use raft_core::{
    ClusterConfig, Command, Config, ConfigChange, Index, NodeId, Rejection, RoleChange, RoleKind,
    Time,
};
use raft_driver::replica::{LogRetention, NodeStatus, WriteStage};
use raft_driver::{Application, ClusterVersion, CommandClass, RequestError};

pub use cluster_commands::ClusterCommands;
use corrupt_alarm::CorruptAlarm;
use divergence::Divergence;
pub use flows::flow;
use lease_commands::LeaseCommands;
pub use member_addresses::MemberAddresses;
use members::MemberChanges;
pub(crate) use members::peers;
pub use raft_driver::replica::Deadline;
pub use request::{Denied, Inspection, Inspector, Query, ReplicaState, RequestId};
pub use responses::read_error;
use screening::Screening;
use ticks::Ticks;

pub type Replica = raft_driver::replica::Replica<KvApplication>;
pub type Event = raft_driver::replica::Event<KvApplication>;
pub type Effect = raft_driver::replica::Effect<KvApplication>;
pub type ApplyWork = raft_driver::replica::ApplyWork<KvApplication>;
/// A query that may now be executed on the store.
pub type PendingQuery = raft_driver::replica::PendingQuery<KvApplication>;
/// A request of a client, checked against the limits.
pub type Request = raft_driver::replica::Request<KvApplication>;
pub type Call = raft_driver::replica::Call<Query>;

/// Why a leader cannot be removed. The gateway recognizes this error.
pub const NO_SUCCESSOR: &str = "cannot remove the leader, because no other voter took over: they \
                                run with --never-lead, are lagging, or have a full or slow disk; \
                                add a voter that can lead, or see 'kv-cli status'";

/// The time between two attempts of a removed leader to transfer its leadership.
const TRANSFER_PAUSE: Duration = Duration::from_secs(1);

/// The store's part in the event loop.
#[derive(Debug)]
pub struct KvApplication {
    own: NodeId,
    addresses: MemberAddresses,
    divergence: Divergence,
    has_complete_state: bool,
    /// `None` in tests whose log holds only writes of clients.
    commands: Option<ClusterCommands>,
    records: Arc<MemberRecords>,
    changes: MemberChanges,
    ticks: Ticks,
    leases: LeaseCommands,
    feature_level: u32,
    /// The feature level that each peer sent last.
    peer_levels: BTreeMap<NodeId, u32>,
    /// The revision to compact to, because there is too much history.
    excess: Option<Revision>,
    /// The key to propose, because the cluster has none to sign tokens with.
    token_key: Option<Secret>,
    /// The change of the alarms that the quota calls for.
    alarm: Option<AlarmCommand>,
    /// The command that opens and closes prefixes as their usage calls for.
    prefix_states: Option<ClusterCommand>,
    screening: Screening,
    corrupt_alarm: CorruptAlarm,
    next_transfer_at: Time,
    /// The latest request for a leadership transfer was one for this node's removal.
    transfers_to_leave: bool,
    log_retention: Option<LogRetention>,
    extra_log_bytes: Option<u64>,
    /// The log after this index is retained for a continuous backup.
    archived: Option<u64>,
    last_index: u64,
}

/// News for the event loop from the other threads.
#[derive(Clone, Debug)]
pub enum Notice {
    /// The known difference between this node's state and that of the others.
    Difference(Option<Difference>),
    /// Whether the state is complete enough for stale reads. It is, unless this says otherwise.
    CompleteState(bool),
    /// The members that were added, removed or moved.
    Members(Arc<MemberRecords>),
    /// The first entry of this term was applied, and the members up to it were reported.
    AppliedTerm(u64),
    /// The reported members include the log up to this index, although the durable state does not.
    AppliedIndex(Index),
    /// The clock of the store after the last applied entry.
    Clock(Clock),
    /// The revision before which there is too much history, if any. The leader compacts it.
    ExcessHistory(Option<Revision>),
    /// A random key while the cluster has none to sign tokens with. The leader proposes it.
    TokenKey(Option<Secret>),
    /// The change of the alarms that the quota calls for, if any. The leader proposes it.
    Alarm(Option<AlarmCommand>),
    /// The command that the usage of limited prefixes calls for, if any. The leader proposes it.
    PrefixStates(Option<ClusterCommand>),
    /// The quotas by prefix after the last applied entry.
    Quotas(Arc<QuotaTable>),
    /// Whether a user may be near its share of the leases.
    ScarceLeases(bool),
    /// The `CORRUPT` alarm has changed in the state, which includes the log up to `applied`.
    CorruptAlarm { is_raised: bool, applied: Index },
    /// How much of the log stays for nodes that are behind.
    LogRetention(LogRetention),
    /// The size up to which the log stays, however many entries it has.
    ExtraLog(Option<u64>),
    /// The index after which the log stays for a continuous backup, if any.
    Archived(Option<u64>),
    /// The learners that need no more time to copy the audit log. `None` stands for all.
    ReadyLearners(Option<BTreeSet<u64>>),
    /// This learner is still receiving the state, so its time to copy the audit log has not begun.
    ReceivingLearner(u64),
}

impl KvApplication {
    /// Creates the part of node `own`, which proposes nothing by itself.
    pub fn new(own: NodeId, addresses: MemberAddresses) -> Self {
        Self {
            own,
            addresses,
            divergence: Divergence::new(own.get()),
            has_complete_state: true,
            commands: None,
            records: Arc::default(),
            changes: MemberChanges::default(),
            ticks: Ticks::new(Duration::from_millis(50)),
            leases: LeaseCommands::new(&Config::new(own), own.get()),
            feature_level: 0,
            peer_levels: BTreeMap::new(),
            excess: None,
            token_key: None,
            alarm: None,
            prefix_states: None,
            screening: Screening::default(),
            corrupt_alarm: CorruptAlarm::default(),
            next_transfer_at: Time::ZERO,
            transfers_to_leave: false,
            log_retention: None,
            extra_log_bytes: None,
            archived: None,
            last_index: 0,
        }
    }

    /// Sets what the state says of the members and of the cluster.
    #[must_use]
    pub fn with_state(mut self, records: Arc<MemberRecords>, feature_level: u32) -> Self {
        self.addresses.follow(&records);
        self.records = records;
        self.feature_level = feature_level;
        self
    }

    /// Sets the timing of the node, and a random number that differs on every start.
    #[must_use]
    pub fn with_timing(mut self, timing: &Config, seed: u64) -> Self {
        self.ticks = Ticks::new(timing.heartbeat_interval);
        self.leases = LeaseCommands::new(timing, seed);
        self
    }

    /// Grants leases as short as etcd does. Must follow [`with_timing`](Self::with_timing).
    #[must_use]
    pub fn with_etcd_minimum_ttl(mut self, timing: &Config) -> Self {
        self.leases.use_etcd_minimum(timing);
        self
    }

    /// Expires no lease while this node leads. Must follow [`with_timing`](Self::with_timing).
    #[must_use]
    pub fn with_stopped_clock(mut self) -> Self {
        self.ticks.stop();
        self
    }

    /// Lets the node propose commands of its own when it leads.
    #[must_use]
    pub fn commanding(mut self, commands: ClusterCommands) -> Self {
        self.commands = Some(commands);
        self
    }

    /// Returns the feature level below which this node accepts no write.
    #[inline]
    fn floor(&self) -> u32 {
        self.commands.as_ref().map_or(0, ClusterCommands::floor)
    }

    /// Returns true while the leader may propose only what brings the cluster to the floor.
    #[inline]
    fn is_below_floor(&self) -> bool {
        self.feature_level < self.floor()
    }

    /// Rejects a write unless this node has applied the floor, and the level of its `envelope`.
    #[inline]
    fn check_level(
        &mut self,
        envelope: u32,
        status: &dyn Fn() -> NodeStatus,
    ) -> Result<(), RpcError> {
        let needed = envelope.max(self.floor());
        if self.feature_level < needed {
            self.await_level(needed, &status())?;
            return Err(RpcError::LevelMissing(Feature::Other));
        }
        Ok(())
    }

    /// Rejects a request for the moment, and lets the level rise for it, unless this node knows
    /// that the level stays below `needed`. If no member runs an earlier release, only a leader
    /// knows that, and only after it has applied what earlier leaders proposed.
    #[cold]
    fn await_level(&mut self, needed: u32, status: &NodeStatus) -> Result<(), RpcError> {
        let raft = &status.raft;
        // The member with the earlier release may be the leader, which could not read the request.
        if self.commands.as_ref().is_some_and(|it| it.is_held_below(needed, &raft.cluster)) {
            return Ok(());
        }
        self.require_leadership(status)?;

        let Some(commands) = &mut self.commands else { return Ok(()) };
        if needed > commands.floor() && self.changes.has_applied(raft.term) {
            if raft.cluster.members().any(|id| is_silent(id, raft)) {
                return Ok(());
            }
            commands.need_level(needed);
        }

        // Every client retries this error.
        Err(RpcError::NoLeader)
    }

    /// Returns the next command that this leader proposes by itself, beginning with `tick`.
    #[inline]
    fn own_command(
        &mut self,
        now: Time,
        members: &ClusterConfig,
        tick: Option<ClusterCommand>,
    ) -> Option<Command> {
        let is_below_floor = self.is_below_floor();
        let commands = self.commands.as_mut()?;
        if is_below_floor {
            let mut bytes = Vec::new();
            commands.due(now, members)?.encode(&mut bytes).ok()?;
            return Some(bytes.into());
        }

        let command = tick.or_else(|| commands.due(now, members)).or_else(|| {
            let command = members::replaced(&self.records, members)?;
            commands.may_repeat(now).then_some(command)
        });

        // What the state calls for may have been overruled by an entry that is not applied yet.
        if command.is_none() && !self.changes.is_current() {
            return None;
        }
        let command = command.or_else(|| self.take_requested_command());

        // A client could request some of the same commands, so those name the node as their origin.
        let node = Principal::Node;
        let mut bytes = Vec::new();
        if let Some(command) = command {
            if matches!(
                command,
                ClusterCommand::Members(_) | ClusterCommand::Auth(_) | ClusterCommand::Alarm(_)
            ) {
                node.enclose(&mut bytes);
            }
            command.encode(&mut bytes).ok()?;
        } else {
            // If this command is lost, the store will report the excess again.
            let oldest = self.excess.take().filter(|_| self.may_remove_data())?;
            let compact = Compact::Revision(oldest);
            node.enclose(&mut bytes);
            kv_proto::Command::Compact(compact).encode(&mut bytes).ok()?;
        }
        Some(bytes.into())
    }

    /// Takes the next cluster command that the apply thread has asked for.
    #[inline]
    fn take_requested_command(&mut self) -> Option<ClusterCommand> {
        match self.token_key.take() {
            Some(key) => Some(ClusterCommand::Auth(AuthCommand::ProvideTokenKey(key))),
            None => {
                self.alarm.take().map(ClusterCommand::Alarm).or_else(|| self.prefix_states.take())
            }
        }
    }

    /// Sends the client to the leader, unless this node is the leader.
    fn require_leadership(&self, status: &NodeStatus) -> Result<(), RpcError> {
        if status.raft.role == RoleKind::Leader {
            return Ok(());
        }
        let why = Rejection::NotLeader { leader: status.raft.leader };
        Err(self.explain(RequestError::Rejected(why)))
    }

    /// Checks a write that is more than a put, delete or compaction, and completes it. Returns the
    /// call that must be executed in its place, if any.
    #[cold]
    fn check_enveloped(
        &mut self,
        command: &mut Command,
        status: &dyn Fn() -> NodeStatus,
    ) -> Result<Option<Call>, RpcError> {
        let (lease, write_id) = match LogCommand::decode(command) {
            Ok(LogCommand::Cluster(command)) => return self.check_cluster_command(command, status),
            Ok(LogCommand::Write(Write::Lease(LeaseCommand::Renew { ids })))
                if self.ticks.is_frozen() =>
            {
                // A follower with a full disk may never learn of the thaw.
                self.require_leadership(&status())?;
                return Ok(Some(Call::Read(Query::Renewal(ids))));
            }
            Ok(LogCommand::Write(Write::Lease(lease))) => (lease, None),
            Ok(LogCommand::Identified(id, Write::Lease(lease))) => (lease, Some(id)),
            _ => return Ok(None),
        };

        let (origin, _) = Origin::split(command);
        *command = self.complete_lease_command(lease, origin, write_id)?;
        Ok(None)
    }

    /// As [`check_enveloped`](Self::check_enveloped), for the command of an operator.
    fn check_cluster_command(
        &mut self,
        command: ClusterCommand,
        status: &dyn Fn() -> NodeStatus,
    ) -> Result<Option<Call>, RpcError> {
        match command {
            ClusterCommand::Members(change) => return self.admit_member_change(&change, &status()),
            // Values are checked here and not when they are applied, because entries that are in
            // the log must keep their effect.
            ClusterCommand::Settings(change) => {
                change.check().map_err(|reason| RpcError::InvalidArgument { reason })?;
            }
            ClusterCommand::Alarm(AlarmCommand::Raise { kind: Alarm::Corrupt, .. }) => {
                self.require_leadership(&status())?;
                self.corrupt_alarm.note_accepted();
            }
            // The opening renews all leases, so the time before it must not count against them.
            ClusterCommand::Standby(command)
                if matches!(command.step, Step::Open | Step::Promote { .. }) =>
            {
                self.ticks.note_lease();
            }
            _ => {}
        }
        Ok(None)
    }

    /// Checks a membership change. Returns a leadership transfer in its place if the change would
    /// remove this leader.
    fn admit_member_change(
        &mut self,
        change: &MemberCommand,
        status: &NodeStatus,
    ) -> Result<Option<Call>, RpcError> {
        // The core rejects a follower's proposal too, but only at the end of the iteration. By
        // then this node may have been elected, and would propose the change unchecked.
        self.require_leadership(status)?;
        members::check(change, &self.records, status)?;
        self.changes.admit(change, &self.records, status)?;

        if *change == (MemberCommand::Remove { id: self.own.get() }) {
            self.transfers_to_leave = true;
            let redirect = Query::Redirect(RpcError::NoLeader);
            return Ok(Some(Call::TransferLeadership(None, redirect)));
        }
        Ok(None)
    }

    /// Fills in what the leader decides about a lease, and returns the new log command.
    fn complete_lease_command(
        &mut self,
        mut lease: LeaseCommand,
        origin: Origin,
        write_id: Option<WriteId>,
    ) -> Result<Command, RpcError> {
        self.leases.complete(&mut lease);
        if !matches!(lease, LeaseCommand::Revoke { .. }) {
            self.ticks.note_lease();
        }
        if let LeaseCommand::Grant { ttl_millis, .. } = lease {
            self.ticks.note_grant(ttl_millis);
        }

        let write = Write::Lease(lease);
        let mut bytes = Vec::new();
        write.encode(&mut bytes)?;

        let mut enclosed = Vec::new();
        origin.enclose(&mut enclosed);
        match write_id {
            Some(id) => id.enclose(&bytes, &mut enclosed)?,
            None => write.enclose(&bytes, &mut enclosed)?,
        }
        Ok(enclosed.into())
    }
}

/// Returns true if this node leads, and the member has stopped responding to it.
fn is_silent(id: NodeId, raft: &raft_core::Status) -> bool {
    raft.role == RoleKind::Leader && !raft_driver::replica::is_running(id, raft)
}

impl Application for KvApplication {
    type Waiter = RequestId;
    type Query = Query;
    type Error = RpcError;
    type Notice = Notice;

    fn explain(&self, why: RequestError) -> RpcError {
        match why {
            RequestError::Rejected(Rejection::TransferFailed { .. }) if self.transfers_to_leave => {
                RpcError::invalid(NO_SUCCESSOR)
            }
            why => responses::explain(self.own, &self.addresses, why),
        }
    }

    fn check(&mut self, call: &mut Call, status: &dyn Fn() -> NodeStatus) -> Result<(), RpcError> {
        self.screening.route(call);
        self.divergence.check(call)?;
        if let Call::Write(command) | Call::Trace(command, _) = call
            && !self.may_remove_data()
        {
            self.check_alarm(command, status)?;
        }

        match call {
            Call::Write(command) => {
                let envelope = LogCommand::feature_level(command);
                if envelope > self.feature_level && LogCommand::is_self_service(command) {
                    return Err(RpcError::LevelMissing(Feature::Other));
                }
                self.check_level(envelope, status)?;
                self.ticks.note_write();

                // Nearly all writes are puts and deletes, with or without a write ID.
                if envelope == 0 || LogCommand::is_plain(command) {
                    return Ok(());
                }
                if let Some(other) = self.check_enveloped(command, status)? {
                    *call = other;
                }
                Ok(())
            }
            Call::Trace(command, _) => self.check_level(LogCommand::feature_level(command), status),
            Call::TransferLeadership(..) => {
                self.transfers_to_leave = false;
                Ok(())
            }
            // This state has no clock yet, and clients must not write without an ID. They need not
            // wait for the floor, because the leader may be of a release that stays below it.
            Call::Local(Query::Time) if self.feature_level < WRITE_ID_LEVEL => {
                self.require_leadership(&status())?;
                Err(RpcError::NoLeader)
            }
            // An incomplete state serves no stale read. As a linearizable read, the query waits
            // until the node has caught up, or goes to the leader.
            Call::Local(query) if !self.has_complete_state && !query.is_about_the_node() => {
                *call = Call::Read(query.clone());
                Ok(())
            }
            // An operator must be able to examine a cluster without a leader. An outdated password
            // gains nothing but stale reads: everything else is decided on the current state.
            Call::Read(query) if query.is_login() => {
                if self.has_complete_state && status().raft.leader.is_none() {
                    *call = Call::Local(query.clone());
                }
                Ok(())
            }
            // After a restore, a client that read the backup's revision would watch from one that
            // is about to be compacted.
            Call::Read(_)
                if self.commands.as_ref().is_some_and(ClusterCommands::awaits_timeline) =>
            {
                Err(RpcError::NoLeader)
            }
            // Only the leader has counted the time since the last tick.
            Call::Read(Query::Lease(LeaseQuery::TimeToLive { .. }, _)) => {
                self.require_leadership(&status())
            }
            _ => Ok(()),
        }
    }

    fn flow(&self, waiter: &RequestId, command: &[u8]) -> Option<u64> {
        flows::of_write(waiter, command)
    }

    fn extra_bytes(&self, waiter: &RequestId) -> u64 {
        waiter.max_copied_bytes.into()
    }

    fn complete(&self, query: &mut Query, status: &dyn Fn() -> NodeStatus) {
        match query {
            Query::Range(_)
            | Query::Transaction(_)
            | Query::Renewal(_)
            | Query::Time
            | Query::Backup(_)
            | Query::Log(_)
            | Query::Admin(_)
            | Query::Trace(..)
            | Query::CaughtUp
            | Query::Leaderless
            | Query::Auth(..)
            | Query::Screen(_)
            | Query::Screened(_)
            | Query::Denied(_) => {}
            Query::Status(known) => {
                *known = Some(Box::new(responses::status(&status(), &self.addresses)));
            }
            Query::Redirect(error) => {
                *error = self.require_leadership(&status()).err().unwrap_or(RpcError::NoLeader);
            }
            Query::Digests(difference) => *difference = self.divergence.difference(),
            Query::Inspect(_, state) => {
                let members = Arc::clone(&self.records);
                let is_corrupt = self.divergence.corrupt_at().is_some();
                *state = Some(Box::new(ReplicaState { status: status(), members, is_corrupt }));
            }
            Query::Health(health) => {
                let raft = status().raft;
                let others = raft.cluster.members().filter(|id| *id != self.own);
                let level = |id| self.peer_levels.get(&id).filter(|_| !is_silent(id, &raft));
                health.member_levels = others.map(|id| (id.get(), level(id).copied())).collect();
            }
            Query::Lease(_, time) => *time = self.ticks.time_millis(),
        }
    }

    fn traced(&self, query: &mut Query, index: Index, stages: Vec<WriteStage>) {
        *query = Query::Trace(index, stages);
    }

    fn log_retention(&self) -> Option<LogRetention> {
        // The limit of the size stays, so a stalled archiver costs no more than a lagging node.
        let unarchived = self.archived.map_or(0, |index| self.last_index.saturating_sub(index));
        self.log_retention.map(|it| LogRetention { entries: it.entries.max(unarchived), ..it })
    }

    fn extra_log_bytes(&self) -> Option<u64> {
        self.extra_log_bytes
    }

    fn notice(&mut self, notice: Notice) {
        match notice {
            Notice::Difference(difference) => self.divergence.learn(difference),
            Notice::CompleteState(is_complete) => self.has_complete_state = is_complete,
            Notice::Members(records) => {
                self.addresses.follow(&records);
                self.records = records;
                self.changes.note_records();
            }
            Notice::AppliedTerm(term) => self.changes.learn_applied_term(term),
            Notice::AppliedIndex(index) => {
                self.changes.learn_applied_index(index);
                self.corrupt_alarm.learn_applied_index(index);
            }
            Notice::Clock(clock) => self.ticks.learn(clock),
            Notice::ExcessHistory(oldest) => self.excess = oldest,
            Notice::TokenKey(key) => self.token_key = key,
            Notice::Alarm(command) => self.alarm = command,
            Notice::PrefixStates(command) => self.prefix_states = command,
            Notice::Quotas(quotas) => self.screening.quotas = quotas,
            Notice::ScarceLeases(are_scarce) => self.screening.are_leases_scarce = are_scarce,
            Notice::CorruptAlarm { is_raised, applied } => {
                self.corrupt_alarm.learn(is_raised, applied);
            }
            Notice::LogRetention(retention) => self.log_retention = Some(retention),
            Notice::ExtraLog(bytes) => self.extra_log_bytes = bytes,
            Notice::Archived(index) => self.archived = index,
            Notice::ReadyLearners(ready) => self.changes.learn_ready_learners(ready),
            Notice::ReceivingLearner(id) => self.changes.restart_copy_timeout(id),
        }
    }

    fn connected(&mut self, peer: NodeId, address: Option<String>) {
        if let Some(address) = address {
            self.addresses.learn(peer.get(), address);
        }
    }

    fn introduced(&mut self, peer: NodeId, feature_level: u32) {
        self.peer_levels.insert(peer, feature_level);
        if let Some(commands) = &mut self.commands {
            commands.learn_level(peer, feature_level);
        }
    }

    #[inline]
    fn heard_from(&mut self, peer: NodeId) {
        if let Some(commands) = &mut self.commands {
            commands.confirm(peer);
        }
    }

    fn cluster_changed(&mut self, cluster: ClusterVersion) {
        self.feature_level = cluster.feature_level;
        if let Some(commands) = &mut self.commands {
            commands.learn_version(cluster);
        }
    }

    fn founds(&mut self) {
        if let Some(commands) = &mut self.commands {
            commands.found();
        }
    }

    fn role_changed(&mut self, change: RoleChange) {
        self.changes.learn_term(change.term);
        self.screening.is_leader = change.role == RoleKind::Leader;
        self.corrupt_alarm.learn_role(change.role == RoleKind::Leader);
    }

    fn leads(&mut self) {
        self.ticks.lead();
        self.changes.lead();
        if let Some(commands) = &mut self.commands {
            commands.lead();
        }
    }

    fn due_command(&mut self, now: Time, members: &ClusterConfig) -> Option<Command> {
        self.commands.as_ref()?;

        let mut tick = if self.may_remove_data() && !self.is_below_floor() {
            self.ticks.due(now)
        } else {
            self.ticks.skip(now);
            None
        };

        // A thaw needs a current state: on an outdated one, a later freeze could pass for thawed.
        if tick.is_none() && self.changes.is_current() && !self.is_below_floor() {
            tick = self.ticks.thaw(now);
        }
        self.own_command(now, members, tick)
    }

    fn lags(&mut self) {
        // Lease holders send their next renewal only after the response, which is delayed now.
        self.ticks.pause();
    }

    fn due_command_when_full(&mut self, now: Time, members: &ClusterConfig) -> Option<Command> {
        // Until the freeze, renewals are rejected, so no time may pass for the leases.
        self.ticks.pause();
        let freeze = if self.is_below_floor() { None } else { self.ticks.freeze(now) };
        self.own_command(now, members, freeze)
    }

    fn classify(&self, command: &[u8]) -> CommandClass {
        full_disk::classify(command)
    }

    fn command_before_transfer(&mut self, now: Time) -> Option<Command> {
        let tick = self.may_remove_data().then(|| self.ticks.flush(now)).flatten()?;
        let mut bytes = Vec::new();
        tick.encode(&mut bytes).ok()?;
        Some(bytes.into())
    }

    fn writes_proposed(&mut self, last: Index, stored: Index) {
        self.last_index = last.get();
        self.changes.follow_log(last, stored);
        self.corrupt_alarm.follow_log(last);
        self.corrupt_alarm.learn_applied_index(stored);
    }

    fn writes_committed(&mut self, last: Index, has_queued_writes: bool) {
        self.ticks.follow_log(Index::new(self.last_index), last, has_queued_writes);
    }

    fn redirect_after(&self, query: &Query, timeout: Duration) -> Duration {
        // An inspection, such as a readiness probe, is about this node's own state.
        if matches!(query, Query::Inspect(..)) { timeout } else { Duration::ZERO }
    }

    fn due_change(&mut self, now: Time, members: &ClusterConfig) -> Option<ConfigChange> {
        self.changes.due(now, self.own, &self.records, members)
    }

    fn trusts_state(&self) -> bool {
        self.divergence.corrupt_at().is_none()
    }

    fn must_transfer_leadership(&mut self, now: Time) -> bool {
        // A transfer in progress would make the core reject the removal.
        if self.changes.must_remove_itself(now) {
            return false;
        }

        if self.records.is_removed(self.own.get()) && now >= self.next_transfer_at {
            self.next_transfer_at = now + TRANSFER_PAUSE;
            return true;
        }
        self.divergence.must_transfer_leadership(now)
    }
}

//! The node: its state, its one entry point [`Raft::step`], and the work that ends every step.
//!
//! A step looks at one input and lets the modules named after the paper's sections work on it
//! (`election`, `replication`, `reads`). Whatever the input was, the step ends the same way
//! ([`Raft::finish_step`]): committed entries and ready reads are emitted, and everything that must
//! become durable is issued as one write.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use crate::api::{
    Action, DropReason, Event, HardState, Input, LogRead, Outcome, ReadPurpose, Rejection,
    RoleChange, Write,
};
use crate::apply::ApplyRead;
use crate::backoff::Backoff;
use crate::boot::{Boot, BootError};
use crate::config::{ClusterConfig, Config};
use crate::entry::Entries;
use crate::held::HeldMessages;
use crate::log::Log;
use crate::message::{Body, Message};
use crate::proposals::Proposals;
use crate::reads::FollowerReads;
use crate::recovery::Recovery;
use crate::role::{Follower, Role};
use crate::rollback::TermInquiry;
use crate::snapshot::{PendingSnapshot, Snapshot};
use crate::timer::{ElectionTimer, longest_timeout};
use crate::transfer::Transfer;
use crate::types::{Index, NodeId, PersistId, Position, Term, Ticket, Time};

/// One member of a Raft cluster, as a state machine without I/O.
///
/// See the crate's documentation for how to drive it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
pub struct Raft {
    pub(crate) config: Config,
    pub(crate) now: Time,

    pub(crate) hard_state: HardState,
    pub(crate) log: Log,
    pub(crate) role: Role,
    pub(crate) commit: Index,
    /// The last index that was emitted in an [`Action::Apply`].
    pub(crate) applying: Index,

    pub(crate) election_timer: ElectionTimer,
    pub(crate) backoff: Backoff,
    /// Since when a new term or vote has been waiting for the disk.
    pub(crate) term_write_since: Option<Time>,
    /// Whether this node has given up a pre-vote in this term in favour of another node's.
    pub(crate) has_withdrawn: bool,
    /// Whether an election timeout has expired in this term, and no leader was heard since.
    pub(crate) has_timed_out: bool,

    pub(crate) proposals: Proposals,
    /// Confirmed reads, sorted by index. Each resolves once `applying` reaches its index.
    pub(crate) ready_reads: VecDeque<(Index, Ticket)>,
    /// How many requests with an id this node has sent since it started.
    requests: u64,

    pub(crate) held: HeldMessages,
    pub(crate) writes: Writes,

    pub(crate) apply_read: ApplyRead,
    /// Whether the driver has [paused](Raft::pause_apply) the state machine.
    pub(crate) is_apply_paused: bool,
    /// The followers for which entries are being read back. This is not part of the leader's role,
    /// because a read can outlast the leadership.
    pub(crate) reading_for: BTreeSet<NodeId>,

    /// The role, term and leader that the driver was last told.
    announced: RoleChange,
    /// Whether the role, the term or the leader may differ from `announced`.
    pub(crate) has_role_changed: bool,
    /// The membership that the driver was last told.
    announced_cluster: Arc<ClusterConfig>,

    pub(crate) transfer: Option<Transfer>,
    /// When a leader was last heard of: votes are withheld for a while after that, whatever
    /// happens to terms and roles meanwhile.
    pub(crate) leader_heard_at: Option<Time>,
    /// The latest leader that was suspected to have died, with its term.
    pub(crate) suspected: Option<(Term, NodeId)>,

    /// The snapshot that the driver was told to install.
    pub(crate) installing: Option<Snapshot>,
    /// The snapshots in flight to followers, which can also outlast the leadership.
    pub(crate) sending_snapshots: BTreeMap<NodeId, PendingSnapshot>,

    pub(crate) recovery: Recovery,
    pub(crate) inquiry: TermInquiry,
    pub(crate) dropped_messages: u64,
}

/// The low bits of a request id count the requests since the node started, the bits above count its
/// starts.
const REQUEST_BITS: u32 = 44;

/// How many bytes of entries stay cached although this node no longer needs them. If the node is
/// elected next, its followers may be slightly behind. A much larger tail would evict hot data
/// from the CPU caches.
const RETAINED_CACHE_BYTES: usize = 64 << 10;

/// Tracks which writes were issued, and which are durable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Writes {
    /// The latest write that was issued.
    last: PersistId,
    /// The latest write that is durable.
    durable: PersistId,
    /// The latest write that changed the [`HardState`].
    hard_state: PersistId,
    /// Whether the [`HardState`] has changed since that write.
    is_hard_state_new: bool,
}

impl Writes {
    /// The id of the write that the current step issues if it changes anything.
    pub(crate) fn upcoming(&self) -> PersistId {
        self.last.next()
    }

    /// The write after which the current term and vote are durable; `None` if they are.
    pub(crate) fn hard_state_pending(&self) -> Option<PersistId> {
        if self.is_hard_state_new {
            Some(self.upcoming())
        } else {
            Some(self.hard_state).filter(|id| *id > self.durable)
        }
    }

    /// Renumbers the writes relative to the latest durable one, and returns that write's old id.
    pub(crate) fn count_from_durable(&mut self) -> PersistId {
        let durable = self.durable;
        for id in [&mut self.last, &mut self.durable, &mut self.hard_state] {
            *id = id.counted_from(durable);
        }
        durable
    }
}

impl Raft {
    /// Creates a node from the state on its disk, at its first start or after a restart.
    ///
    /// Call [`Raft::step`] with [`Input::Wake`] right afterwards to get the first actions.
    ///
    /// # Errors
    ///
    /// If `config` is invalid, this node is new and not an initial member, or `boot` is
    /// inconsistent.
    pub fn restore(config: Config, boot: Boot, now: Time) -> Result<Self, BootError> {
        config.validate()?;
        boot.check(config.id)?;

        let hard_state = boot.hard_state.started_again();
        let role = Role::Follower(Follower::default());
        let announced =
            RoleChange { role: role.kind(), term: hard_state.term, leader: role.leader(config.id) };

        // The stored commit index is only a hint, and may lag behind the state machine.
        let applying = boot.applied.index;
        let hint = boot.commit;
        let log = Log::restore(boot);
        let commit = hint.min(log.last().index).max(applying);

        let mut raft = Self {
            now,
            hard_state,
            commit,
            applying,
            election_timer: ElectionTimer::due_at(now, &config),
            backoff: Backoff::default(),
            term_write_since: None,
            has_withdrawn: false,
            has_timed_out: false,
            role,
            proposals: Proposals::default(),
            ready_reads: VecDeque::new(),
            requests: 0,
            held: HeldMessages::default(),
            writes: Writes { is_hard_state_new: true, ..Writes::default() },
            apply_read: ApplyRead::Idle,
            is_apply_paused: false,
            reading_for: BTreeSet::new(),
            announced,
            has_role_changed: false,
            announced_cluster: Arc::clone(log.cluster()),
            log,
            transfer: None,
            // This node may have promised a leader its lease right before it stopped.
            leader_heard_at: config.lease_drift.is_some().then_some(now),
            suspected: None,
            installing: None,
            sending_snapshots: BTreeMap::new(),
            recovery: Recovery::begin(&hard_state),
            dropped_messages: 0,
            inquiry: TermInquiry::default(),
            config,
        };

        // The only voter has no leader to wait for, so its timer stays due immediately.
        if !raft.is_only_voter() {
            raft.reset_election_timer();
        }
        Ok(raft)
    }

    /// Handles one input and appends the resulting actions to `out`. It cannot fail: invalid input
    /// is dropped.
    ///
    /// If `now` is earlier than a previous value, the previous value is used.
    pub fn step(&mut self, now: Time, input: Input, out: &mut Vec<Action>) {
        self.now = self.now.max(now);

        match input {
            Input::Wake => self.on_wake(out),
            Input::Message(message) => self.on_message(message, out),
            Input::Propose(proposals) => self.on_propose(proposals, out),
            Input::ProposeOne(ticket, command) => self.on_propose_one(ticket, command, out),
            Input::ChangeConfig(ticket, change) => self.on_change_config(ticket, &change, out),
            Input::TransferLeadership(ticket, to) => self.on_transfer(ticket, to, out),
            Input::Campaign => self.on_campaign(out),
            Input::Read(ticket, mode) => self.on_read(ticket, mode, out),
            Input::Persisted(id) => self.on_persisted(id, out),
            Input::LogRead(read) => self.on_log_read(read, out),
            Input::Unreachable(peer) => self.on_unreachable(peer),
            Input::Compact { upto, keep } => self.on_compact(upto, keep, out),
            Input::SnapshotSent { to, arrived } => self.on_snapshot_sent(to, arrived, out),
            Input::SnapshotInstalled(is_done) => self.on_snapshot_installed(is_done, out),
        }

        self.finish_step(out);
    }

    /// Returns a write without entries, which stores the commit index. Treat the write like an
    /// [`Action::Persist`] that follows the actions of the last step.
    ///
    /// Calling this method is optional. Every write has the commit index, but no write follows the
    /// last entries before a pause. A restarted node then applies those entries only when a leader
    /// confirms them.
    ///
    /// Nothing waits for this write, so a leader does not step down if only this write stalls.
    /// Returns `None` if the next step writes anyway, as the first step after a restart may.
    #[must_use]
    pub fn persist_commit(&mut self) -> Option<Write> {
        if self.writes.is_hard_state_new || self.log.has_unwritten() {
            return None;
        }

        let id = self.writes.upcoming();
        self.writes.last = id;

        let hard_state = self.hard_state;
        let commit = self.commit.min(self.log.written());
        Some(Write { id, hard_state, commit, reset: None, entries: Entries::empty() })
    }

    /// Returns the deadline for the next [`Input::Wake`].
    pub fn deadline(&self) -> Time {
        if self.writes.is_hard_state_new || self.log.has_unwritten() {
            return self.now;
        }

        let role_deadline = match &self.role {
            Role::Leader(leader) => leader.heartbeat_at,
            Role::Follower(follower) => match follower.reads.asked_at() {
                Some(asked_at) => self.election_at().min(asked_at + self.read_timeout()),
                None => self.election_at(),
            },
            Role::PreCandidate(_) | Role::Candidate(_) => self.election_at(),
        };
        let retry = match self.apply_read {
            ApplyRead::RetryAt(at) => Some(at),
            ApplyRead::Idle | ApplyRead::InFlight => None,
        };

        [retry, self.transfer_deadline()].into_iter().flatten().fold(role_deadline, Time::min)
    }

    /// Returns when the election timer expires, or `None` at a leader. This is for display: a
    /// driver waits for the [deadline](Self::deadline), which includes the other timers.
    pub fn election_deadline(&self) -> Option<Time> {
        (!matches!(self.role, Role::Leader(_))).then(|| self.election_at())
    }

    /// Returns the configuration.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns how long this node waits for a step that needs a disk, such as a transfer of
    /// leadership. On fast hardware, that is [`Config::election_timeout_max`]. The timeout is
    /// longer after repeated elections, and at a leader whose commits are slow.
    pub fn progress_timeout(&self) -> Duration {
        let allowance = match &self.role {
            Role::Leader(leader) => leader.commit_time.allowance(),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => Duration::ZERO,
        };
        self.silence_timeout().saturating_add(allowance)
    }

    /// Changes [`Config::campaign_delay`], which may change the [deadline](Self::deadline).
    pub fn set_campaign_delay(&mut self, delay: Duration) {
        self.config.campaign_delay = delay;
    }

    /// Pauses or resumes [`Action::Apply`], as backpressure from a slow state machine. Meanwhile
    /// entries are replicated and committed as usual, and reads wait. Entries that exceed the cache
    /// are read back later. After resuming, any input continues, such as [`Input::Wake`].
    pub fn pause_apply(&mut self, is_paused: bool) {
        self.is_apply_paused = is_paused;
    }

    /// Returns the membership according to the latest configuration in the log.
    pub fn cluster(&self) -> &ClusterConfig {
        self.log.cluster()
    }

    /// Returns the current term.
    pub fn term(&self) -> Term {
        self.hard_state.term
    }

    /// The position of the last entry known to be committed.
    pub(crate) fn committed(&self) -> Position {
        let term = self.log.term_at(self.commit);
        Position::new(term.unwrap_or(self.log.start().term), self.commit)
    }

    pub(crate) fn is_only_voter(&self) -> bool {
        let cluster = self.log.cluster();
        let mut voters = cluster.voters.iter().chain(cluster.outgoing.iter().flatten());
        cluster.is_voter(self.config.id) && voters.all(|id| *id == self.config.id)
    }

    /// When a node that does not lead starts an election, if it hears of no leader until then.
    pub(crate) fn election_at(&self) -> Time {
        self.election_timer.due(&self.config)
    }

    pub(crate) fn reset_election_timer(&mut self) {
        let extension = self.backoff.silence_extension(&self.config);
        self.election_timer.set(self.now, extension);
    }

    /// How long a peer may be silent: the maximum election timeout, with its back-off.
    pub(crate) fn silence_timeout(&self) -> Duration {
        longest_timeout(&self.config, self.backoff.silence_extension(&self.config))
    }

    /// How long this node waits for the response to a request before it retries.
    pub(crate) fn read_timeout(&self) -> Duration {
        2 * self.config.heartbeat_interval
    }

    /// Records in the hard state that this node runs on an older copy of its disk.
    pub(crate) fn begin_recovery_from_rollback(&mut self) {
        self.hard_state.recovering = true;
        self.hard_state.set_rolled_back(true);
        self.writes.is_hard_state_new = true;
    }

    /// Records in the hard state that this node has recovered its lost entries.
    pub(crate) fn end_recovery(&mut self) {
        self.hard_state.recovering = false;
        self.hard_state.set_rolled_back(false);
        self.inquiry = TermInquiry::default();
        self.writes.is_hard_state_new = true;
    }

    /// Returns a request id that this node has never used, in this run or an earlier one.
    pub(crate) fn next_request_id(&mut self) -> u64 {
        self.requests += 1;
        (self.hard_state.boots << REQUEST_BITS) | self.requests
    }

    /// Sets the term and the vote, and schedules their write. Nothing else changes either.
    pub(crate) fn set_hard_state(&mut self, term: Term, vote: Option<NodeId>) {
        self.term_write_since = Some(self.now);
        if term != self.hard_state.term {
            self.has_withdrawn = false;
            self.has_timed_out = false;
            // The messages that still wait for the disk would arrive in a term that is over.
            self.held.forget_ended_term();
        }

        self.hard_state = HardState { term, vote, ..self.hard_state };
        self.has_role_changed = true;
        self.writes.is_hard_state_new = true;
    }

    /// Becomes a follower of `leader`, and enters `term` if that is higher (paper §5.1, "Rules for
    /// Servers").
    pub(crate) fn become_follower(
        &mut self,
        term: Term,
        leader: Option<NodeId>,
        out: &mut Vec<Action>,
    ) {
        if term > self.term() {
            self.set_hard_state(term, None);
        }
        if leader.is_some() {
            self.leader_heard_at = Some(self.now);
        }

        let follower = Follower { leader, reads: FollowerReads::default() };
        let was_follower = matches!(self.role, Role::Follower(_));
        self.change_role(Role::Follower(follower), leader, out);
        if !was_follower {
            self.reset_election_timer();
        }
    }

    /// Switches to `role`. The old role's campaign ends, and its pending reads are rejected.
    pub(crate) fn change_role(
        &mut self,
        role: Role,
        leader: Option<NodeId>,
        out: &mut Vec<Action>,
    ) {
        self.held.forget_campaign();
        self.has_role_changed = true;

        let why = Rejection::NotLeader { leader };
        let old_role = core::mem::replace(&mut self.role, role);
        for ticket in old_role.into_local_reads() {
            out.push(Action::Resolved(ticket, Outcome::Rejected(why)));
        }
    }

    /// Sends a message in the current term, as soon as the hard state is durable.
    pub(crate) fn send(&mut self, to: NodeId, body: Body, out: &mut Vec<Action>) {
        self.send_in_term(self.term(), to, body, out);
    }

    /// Like [`Raft::send`], with an explicit term: a pre-vote names a term that nobody has entered.
    pub(crate) fn send_in_term(
        &mut self,
        term: Term,
        to: NodeId,
        body: Body,
        out: &mut Vec<Action>,
    ) {
        let message = Message { from: self.config.id, to, term, body };
        match self.writes.hard_state_pending() {
            Some(until) => self.held.hold_cold(until, message),
            None => out.push(Action::Send(message)),
        }
    }

    /// Acknowledges the entries up to `matched` to the leader, as soon as they are durable.
    pub(crate) fn acknowledge(&mut self, leader: NodeId, matched: Index, out: &mut Vec<Action>) {
        // This node may have elected a later leader, so it must not help this one to commit.
        let matched = if self.doubts_term() { matched.min(self.commit) } else { matched };

        let entries_write = if self.log.is_written(matched) {
            self.log.write_covering(matched)
        } else {
            // The entries came in one message and form one chunk, so the next write has them all.
            Some(self.writes.upcoming())
        };

        let body = Body::Appended { matched };
        let message = Message { from: self.config.id, to: leader, term: self.term(), body };
        match entries_write.max(self.writes.hard_state_pending()) {
            Some(until) => self.held.hold(until, message),
            None => out.push(Action::Send(message)),
        }
    }

    pub(crate) fn drop_message(&mut self, from: NodeId, why: DropReason, out: &mut Vec<Action>) {
        self.dropped_messages += 1;
        out.push(Action::Trace(Event::MessageDropped { from, reason: why }));
    }

    /// Continues everything that waited for the writes up to `id`.
    fn on_persisted(&mut self, id: PersistId, out: &mut Vec<Action>) {
        // Ignore an id that was already reported, or never issued.
        if id <= self.writes.durable || id > self.writes.last {
            return;
        }

        self.writes.durable = id;
        self.log.persisted(id, self.now);
        while let Some(message) = self.held.release(id) {
            out.push(Action::Send(message));
        }

        if id >= self.writes.hard_state
            && let Some(since) = self.term_write_since.take()
        {
            self.await_election_result(self.now.since(since));
        }

        // A node counts towards a quorum only with its durable entries and its durable vote.
        match &self.role {
            Role::Leader(_) => self.try_commit(out),
            Role::Candidate(candidate) if candidate.vote_write <= id => self.count_own_vote(out),
            Role::Candidate(_) | Role::PreCandidate(_) | Role::Follower(_) => {}
        }
    }

    fn on_log_read(&mut self, read: LogRead, out: &mut Vec<Action>) {
        // While the disk was read, a new leader may have replaced the entries.
        let is_usable = self.log.agrees_with(&read.entries);

        match read.purpose {
            ReadPurpose::Apply => {
                self.apply_read = ApplyRead::Idle;
                let is_next = is_usable && read.entries[0].at.index == self.applying.next();
                if is_next && self.takes_entries() {
                    self.apply_entries(read.entries.ending_before(self.appliable().next()), out);
                } else if self.log.first_cached() > self.applying.next() {
                    // An immediate retry would probably fail again.
                    let retry_at = self.now + self.config.heartbeat_interval;
                    self.apply_read = ApplyRead::RetryAt(retry_at);
                }
            }
            ReadPurpose::Replicate(peer) => {
                self.reading_for.remove(&peer);
                let entries = if is_usable { read.entries } else { Entries::default() };
                self.on_read_for_peer(peer, read.first, entries, out);
            }
        }
    }

    /// Does the work that any input may have made due.
    fn finish_step(&mut self, out: &mut Vec<Action>) {
        self.settle_config(out);
        self.settle_transfer(out);
        self.settle_recovery(out);

        self.apply_committed(out);
        while let Some((index, ticket)) =
            self.ready_reads.pop_front_if(|(index, _)| *index <= self.applying)
        {
            out.push(Action::Resolved(ticket, Outcome::ReadAt(index)));
        }

        // Last of all, so that one write holds everything that this step has changed.
        self.persist(out);
        self.announce(out);
        self.trim_cache();
    }

    /// Evicts the entries that are no longer needed, except for a short tail. Above the limit, it
    /// also evicts committed entries that a follower or the state machine still lacks.
    fn trim_cache(&mut self) {
        let limit_bytes = self.config.limits.max_cached_bytes;
        let retained_bytes = RETAINED_CACHE_BYTES.min(limit_bytes);

        if self.log.cached_bytes() > retained_bytes {
            // Evict a little extra, so that the next steps need not evict again.
            let target_bytes = retained_bytes - retained_bytes / 16;
            let needed_after = match &self.role {
                Role::Leader(leader) => leader.matched_by_all().min(self.applying),
                Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => self.applying,
            };
            self.log.evict(target_bytes, needed_after);
        }

        if self.log.cached_bytes() > limit_bytes {
            self.log.evict(limit_bytes, self.commit);
        }
    }

    /// Issues the writes for everything that has changed. That is one write, unless the step has
    /// appended several chunks.
    fn persist(&mut self, out: &mut Vec<Action>) {
        while self.writes.is_hard_state_new || self.log.has_unwritten() {
            self.issue_write(out);
        }
    }

    fn issue_write(&mut self, out: &mut Vec<Action>) {
        let id = self.writes.upcoming();
        self.writes.last = id;
        if self.writes.is_hard_state_new {
            self.writes.hard_state = id;
            self.writes.is_hard_state_new = false;
        }

        let reset = self.log.take_reset();
        let entries = self.log.take_unwritten(id, self.now);
        let hard_state = self.hard_state;
        let commit = self.commit.min(self.log.written());
        out.push(Action::Persist(Write { id, hard_state, commit, reset, entries }));
    }

    /// Tells the driver about any change of the role, the term, the leader or the membership.
    fn announce(&mut self, out: &mut Vec<Action>) {
        let may_have_changed = core::mem::take(&mut self.has_role_changed);
        if may_have_changed && self.announced != self.role_and_leader() {
            self.announced = self.role_and_leader();
            out.push(Action::RoleChanged(self.announced));
        }

        if self.announced_cluster != *self.log.cluster() {
            self.announced_cluster = Arc::clone(self.log.cluster());
            out.push(Action::ConfigChanged(Arc::clone(&self.announced_cluster)));
        }
    }

    fn role_and_leader(&self) -> RoleChange {
        let leader = self.role.leader(self.config.id);
        RoleChange { role: self.role.kind(), term: self.term(), leader }
    }

    /// Whether the driver knows the current role, term, leader and membership.
    pub(crate) fn has_announced_all(&self) -> bool {
        self.announced == self.role_and_leader() && self.announced_cluster == *self.log.cluster()
    }
}

//! One replica: consensus and the requests waiting for it, without I/O.
//!
//! An [`Event`] is anything that happens to a server; an [`Effect`] is anything that it does. The
//! event loop executes effects on real threads and sockets, a simulator on simulated ones. Both run
//! the code in this module.
//!
//! The loop handles events in iterations. During an iteration writes are only collected; at its
//! end, [`Replica::end_iteration`] proposes all of them together. So a busy server pays for one log
//! write and one message per iteration, not per request.
//!
//! Guarantees to clients:
//! 1. The apply thread responds to a write with its result, after it has applied the write.
//! 2. A write that is rejected, overwritten or never proposed is reported as *not applied*.
//! 3. A write is reported as *unknown* if its outcome is still open when the request times out, an
//!    election timeout after this node lost leadership (unless the server is stopping), or when a
//!    stopping server gives up. No other request is.
//! 4. A linearizable read is queued for the apply thread behind every entry that it must see. A
//!    read that times out in the queue fails and is not executed.
//! 5. Every request gets exactly one response, even during shutdown: no request is pending when
//!    [`Effect::Stop`] is returned.
//! 6. A leader transfers leadership before it stops, if there is another voter.
//!
//! [`disk_health`] describes what changes with a full or a slow disk, `apply_backlog` with a slow
//! state machine, and `step_aside` on a node that should not lead. `full_disk` has the way out of a
//! full disk, and `state_repair` the way out of a damaged state.
//!
//! Reading order: `event` has the input and output; this file runs an iteration; `requests` handles
//! requests, `write_queue` their order, and `member_change` membership changes; `transfer`
//! transfers leadership; `application` has the program's own part. `log_retention` and `catch_up`
//! decide how much of the log is kept, and `snapshot_speed` how fast a snapshot is sent. When
//! writes pause, `commit_notices` tells the followers the commit index, and `commit_record` stores
//! it.

mod application;
mod apply_backlog;
mod catch_up;
mod commit_notices;
mod commit_record;
pub mod disk_health;
mod event;
mod first_election;
mod first_read;
mod full_disk;
pub mod full_disk_budget;
mod full_peers;
pub mod log_retention;
mod member_change;
mod pending;
mod queue_pace;
mod removal_check;
mod requests;
mod slow_disk;
mod slow_writes;
mod snapshot_speed;
mod state_repair;
mod step_aside;
mod ticket_map;
mod trace;
mod transfer;
mod write_queue;

use std::collections::VecDeque;
use std::time::Duration;

use raft_core::{
    Action, Command, Counters, DropReason, Entries, Event as TraceEvent, Index, Input, LogRead,
    Message, NodeId, Payload, Position, Raft, ReadPurpose, RoleChange, RoleKind, SendSnapshot,
    Ticket, Time,
};

pub use application::{Application, ClusterVersion, CommandClass, RequestError};
use apply_backlog::ApplyBacklog;
pub use apply_backlog::ApplyLimits;
pub(crate) use catch_up::Pace;
use catch_up::{Budget, CatchUp};
use commit_notices::{ConfirmedRound, NoticeTimer};
use commit_record::CommitRecord;
use disk_health::DiskHealth;
pub use disk_health::{DiskNotice, DiskState};
pub use event::{ApplyWork, Call, Deadline, Effect, Event, NodeStatus, PendingQuery, Request};
use first_election::FirstElection;
use first_read::FirstRead;
pub use full_disk_budget::FullDiskBudget;
use full_peers::FullPeers;
pub use log_retention::LogRetention;
use log_retention::LogSize;
pub use member_change::{MemberChange, replacement};
use pending::PendingRequests;
use removal_check::RemovalCheck;
pub use removal_check::{check_majority_without, is_running};
use slow_disk::SlowDisk;
pub use slow_writes::SlowWrite;
use slow_writes::SlowWrites;
use state_repair::StateRepair;
use step_aside::StepAside;
pub use trace::{StageEvent, WriteStage};
use trace::{Traces, Waiting};
use transfer::{Transfers, successor};
use write_queue::WriteQueue;

/// How long a stopping server waits for requests in progress.
const STOP_TIMEOUT: Duration = Duration::from_millis(1500);

/// The ticket for the transfer of leadership by a server that stops. Tickets of requests count up
/// from 1.
const TRANSFER_OF_STOPPING: Ticket = Ticket::new(u64::MAX);

/// The ticket for a transfer of leadership because the disk is full. Its outcome is ignored: a
/// change of role shows it.
const TRANSFER_OF_FULL: Ticket = Ticket::new(u64::MAX - 1);

/// The ticket for a transfer of leadership that the application asks for. Its outcome is ignored:
/// the application asks again until it succeeds.
const TRANSFER_OF_APPLICATION: Ticket = Ticket::new(u64::MAX - 2);

/// The ticket for commands that the application of the leader proposes without a client. Their
/// outcome is ignored: the state shows it.
const OWN_COMMAND: Ticket = Ticket::new(u64::MAX - 3);

/// The ticket for changes of the members that the application of the leader asks for. Their outcome
/// is ignored: the members show it.
const OWN_CHANGE: Ticket = Ticket::new(u64::MAX - 4);

/// The ticket for the read that shows that this node has caught up.
const FIRST_READ: Ticket = Ticket::new(u64::MAX - 5);

/// One replica. See the module's documentation.
#[derive(Debug)]
pub struct Replica<A: Application> {
    raft: Raft,
    application: A,

    pending: PendingRequests<A::Waiter, A::Query>,
    write_queue: WriteQueue<A::Waiter>,
    /// The writes of this iteration.
    proposals: Vec<(Ticket, Command)>,
    /// Committed writes of this node's clients that the core has not yet returned for applying.
    committed: VecDeque<(Index, A::Waiter)>,
    /// The request that has begun a joint configuration, and that entry once it is committed.
    joint_change: Option<(Ticket, Option<Index>)>,

    /// Also the time that a write has to find its outcome after this node has lost leadership.
    election_timeout_max: Duration,
    was_leader: bool,
    /// The log was empty at the start, and has only got the empty entries of new leaders since.
    is_blank: bool,

    keep: LogRetention,
    log_size: LogSize,
    /// The state up to this index is durable.
    stored: Index,
    commit_record: CommitRecord,
    catch_up: CatchUp,
    /// The core has accepted the snapshot that has arrived last.
    is_snapshot_accepted: bool,

    stop_by: Option<Time>,
    notice_timer: NoticeTimer,
    confirmed_round: ConfirmedRound,
    transfers: Transfers,
    backlog: ApplyBacklog,
    step_aside: StepAside,
    repair: StateRepair,
    /// The campaign delay with which the core was configured.
    campaign_delay: Duration,

    first_read: Option<FirstRead<A>>,
    traces: Traces<A::Waiter, A::Query>,
    slow_writes: SlowWrites,

    disk: DiskHealth,
    slow_disk: SlowDisk,
    full_peers: FullPeers,
    removals: RemovalCheck,
    /// When the log is compacted next while the disk is full.
    next_compaction: Time,

    /// `None` after the first vote, or once a leader is known.
    first_election: Option<FirstElection>,
    /// The leader whose log conflicts with committed entries.
    contradicted_by: Option<NodeId>,

    actions: Vec<Action>,
    counters: Counters,
    /// The number of terms with a known leader.
    leaders_seen: u64,
    /// The last of those terms.
    last_led_term: u64,
    /// Since when the node has known no leader, after it knew one.
    leader_lost_at: Option<Time>,
}

impl<A: Application> Replica<A> {
    /// Creates a replica around `raft`, whose maximum election timeout is `election_timeout_max`.
    /// `keep` says how much of the log is retained for slow nodes.
    pub fn new(
        raft: Raft,
        application: A,
        election_timeout_max: Duration,
        keep: LogRetention,
    ) -> Self {
        let status = raft.status();
        Self {
            is_blank: status.last.index == Index::ZERO && !status.recovering,
            campaign_delay: raft.config().campaign_delay,
            removals: RemovalCheck::new(raft.config().heartbeat_interval),
            raft,
            application,
            pending: PendingRequests::default(),
            write_queue: WriteQueue::default(),
            proposals: Vec::new(),
            committed: VecDeque::new(),
            joint_change: None,
            election_timeout_max,
            was_leader: false,
            keep,
            log_size: LogSize::default(),
            stored: Index::ZERO,
            commit_record: CommitRecord::default(),
            catch_up: CatchUp::default(),
            is_snapshot_accepted: false,
            stop_by: None,
            notice_timer: NoticeTimer::default(),
            confirmed_round: ConfirmedRound::default(),
            transfers: Transfers::default(),
            backlog: ApplyBacklog::new(election_timeout_max),
            step_aside: StepAside::default(),
            repair: StateRepair::default(),
            first_read: None,
            traces: Traces::new(election_timeout_max),
            slow_writes: SlowWrites::new(election_timeout_max),
            disk: DiskHealth::new(election_timeout_max, FullDiskBudget::default()),
            slow_disk: SlowDisk::default(),
            full_peers: FullPeers::new(election_timeout_max),
            next_compaction: Time::ZERO,
            first_election: None,
            contradicted_by: None,
            actions: Vec::new(),
            counters: Counters::default(),
            leaders_seen: 0,
            last_led_term: 0,
            leader_lost_at: None,
        }
    }

    /// Lets the node campaign before its election timeout when the whole cluster is starting: see
    /// `FirstElection`.
    #[must_use]
    pub fn electing_at_start(mut self, heartbeat_interval: Duration) -> Self {
        let own = self.raft.status().id;
        self.first_election = Some(FirstElection::new(own, heartbeat_interval));
        self
    }

    /// Sets how many commands the node accepts on a full disk. Meant for simulators, whose disks
    /// are small.
    pub fn set_full_disk_budget(&mut self, budget: FullDiskBudget) {
        self.disk = DiskHealth::new(self.election_timeout_max, budget);
    }

    /// Notes the records that the log had at startup: the last index and the size of each.
    pub(crate) fn note_records(&mut self, records: impl Iterator<Item = (Index, u64)>) {
        for (last, bytes) in records {
            self.log_size.add_bytes(last, bytes);
        }
    }

    /// Returns the deadline for the next [`Event::Wake`].
    pub fn deadline(&self) -> Time {
        let transfer = self.disk.deadline(self.may_transfer_for_space());
        let election = self.first_election.as_ref().and_then(FirstElection::deadline);
        let own = [
            self.pending.next_check(),
            self.stop_by,
            transfer,
            election,
            self.repair.deadline(),
            self.write_queue.deadline(),
            self.notice_timer.deadline(),
            self.commit_record.deadline(),
        ];
        own.into_iter().flatten().fold(self.raft.deadline(), Time::min)
    }

    /// Returns the consensus core.
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// Handles one event.
    pub fn handle(&mut self, now: Time, event: Event<A>, effects: &mut Vec<Effect<A>>) {
        match event {
            Event::Wake => self.on_wake(now, effects),
            Event::Message(message) if self.declines(now, &message) => {
                self.decline_transfer(&message, effects);
            }
            Event::Message(message) if StateRepair::is_message(&message) => {
                self.on_repair_message(now, &message, effects);
            }
            Event::Message(message) if FullPeers::is_report(&message) => {
                self.full_peers.on_report(now, &message, &self.raft);
            }
            Event::Message(message) if !self.application.admits_message(&message, &self.raft) => {}
            Event::Message(message) => {
                self.catch_up.on_message(now, &message);
                self.on_message(now, message, effects);
            }
            Event::Connected { peer, client_address } => {
                self.on_connected(now, peer, client_address);
            }
            Event::Introduced { peer, feature_level } => {
                self.application.introduced(peer, feature_level);
            }
            Event::ClusterChanged(cluster) => {
                self.application.cluster_changed(cluster);
                effects.push(Effect::FollowCluster(cluster));
            }
            Event::PeersChanged(peers) => effects.push(Effect::FollowPeers(peers)),
            Event::Unreachable(peer) => {
                if let Some(election) = &mut self.first_election {
                    election.on_unreachable(peer, self.raft.cluster());
                }
                self.step(now, Input::Unreachable(peer), effects);
            }
            Event::Persisted(id) => {
                effects.extend(self.disk.on_persisted(now, id).map(Effect::Disk));
                self.slow_disk.on_persisted(now, id);
                self.step(now, Input::Persisted(id), effects);
            }
            Event::LogRoom(room) => effects.extend(self.disk.on_log_room(room).map(Effect::Disk)),
            Event::SnapshotHasNoRoom => {
                self.disk.on_snapshot_without_space(now);
                effects.push(Effect::FreeLogRoom);
            }
            Event::StateRoom(waits) => {
                effects.extend(waits.then_some(Effect::FreeLogRoom));
                effects.extend(self.disk.on_state_room(waits).map(Effect::Disk));
            }
            Event::LogRead(read) => self.on_log_read(now, read, effects),
            Event::Stored(upto) => {
                self.stored = upto;
                self.disk.on_stored(upto);
                self.compact(now, effects);
            }
            Event::SnapshotSent { to, .. } if self.end_copy(now, to) => {}
            Event::SnapshotSent { to, arrived } => self.on_snapshot_sent(now, to, arrived, effects),
            Event::Notice(notice) => self.application.notice(notice),
            Event::SnapshotArrived(message) if StateRepair::is_message(&message) => {
                self.on_copy_arrived(message, effects);
            }
            Event::SnapshotArrived(message) => self.on_snapshot_arrived(now, message, effects),
            Event::SnapshotInstalled(upto) => self.on_snapshot_installed(now, upto, effects),
            Event::Requests(requests) => {
                for request in requests {
                    self.on_arrival(now, request, effects);
                }
            }
            Event::Stop => {
                self.stop_by = self.stop_by.or(Some(now + STOP_TIMEOUT));
                self.transfers.on_stop();
            }
        }
    }

    /// Reports that the process of `peer` has probably died: see [`Raft::suspect`].
    pub fn suspect(&mut self, now: Time, peer: NodeId) {
        self.raft.suspect(now, peer);
    }

    /// Reports that a message from `peer` is still arriving: see [`Raft::note_arriving`].
    pub fn note_arriving(&mut self, now: Time, peer: NodeId, effects: &mut Vec<Effect<A>>) {
        effects.extend(self.raft.note_arriving(now, peer).map(Effect::Send));
    }

    /// Ends an iteration: proposes the collected writes, transfers leadership if this node should
    /// not lead, and checks whether a stopping server is done.
    pub fn end_iteration(&mut self, now: Time, effects: &mut Vec<Effect<A>>) {
        if self.disk.is_full() || self.full_peers.is_active() {
            self.review_full_disks(now, effects);
        }

        // Propose what this iteration has collected.
        self.release_writes(now, effects);
        self.propose(now, effects);
        self.application.writes_proposed(self.raft.last().index, self.stored);
        self.application.writes_committed(self.raft.handed_out(), self.write_queue.has_waiting());
        if self.is_active_leader()
            && let Some(change) = self.application.due_change(now, self.raft.cluster())
            && self.may_make(&change)
        {
            self.step(now, Input::ChangeConfig(OWN_CHANGE, change), effects);
        }

        self.removals.observe(now, self.raft.last().index);
        self.announce_commit(now, effects);
        self.advance_first_read(now, effects);

        // Transfer leadership on request, or if this node should not lead.
        self.advance_transfers(now, effects);
        self.compare_disks(now, effects);
        if self.must_step_aside() {
            self.step_aside(now, effects);
        }
        if let Some(target) =
            self.disk.transfer_target(now, self.may_transfer_for_space(), || self.raft.status())
        {
            effects.push(Effect::Disk(DiskNotice::TransfersLeadership(target)));
            self.step(now, Input::TransferLeadership(TRANSFER_OF_FULL, target), effects);
        }

        if self.catch_up.is_review_due(now) {
            self.review_catch_up(now, effects);
        }
        if !self.traces.is_empty() {
            self.follow_traces(now, effects);
        }
        if self.slow_writes.is_following() {
            let slow_write = self.slow_writes.observe(now, &self.raft.status());
            effects.extend(slow_write.map(Effect::SlowWrite));
        }

        self.stop_if_done(now, effects);
    }

    /// Completes a shutdown once nothing is pending, or its time is up.
    fn stop_if_done(&mut self, now: Time, effects: &mut Vec<Effect<A>>) {
        let is_idle = self.pending.is_empty()
            && self.traces.is_empty()
            && self.committed.is_empty()
            && !self.transfers.delays_stop();
        if self.stop_by.is_some_and(|by| is_idle || now >= by) {
            self.give_up_all(now, effects);
            effects.push(Effect::Stop);
        }
    }

    /// Notes how far the traced writes are, and responds to those that are everywhere.
    #[cold]
    fn follow_traces(&mut self, now: Time, effects: &mut Vec<Effect<A>>) {
        let complete = self.traces.observe(now, &self.raft.status());
        for (Waiting { waiter, mut query, deadline }, index, stages) in complete {
            self.application.traced(&mut query, index, stages);
            self.query(now, waiter, query, deadline, effects);
        }
    }

    /// Adds the commands that the application proposes by itself, in front of the clients' writes.
    fn add_own_commands(&mut self, now: Time) {
        // These commands wait while writes are rejected. But writes that were accepted earlier in
        // this iteration may depend on them.
        if !self.was_leader || self.stop_by.is_some() && self.proposals.is_empty() {
            return;
        }
        if self.lacks_space() && self.proposals.is_empty() {
            return self.add_own_commands_without_space(now);
        }

        if self.backlog.keeps_waiting(now) {
            self.application.lags();
        }
        while let Some(command) = self.application.due_command(now, self.raft.cluster()) {
            self.proposals.insert(0, (OWN_COMMAND, command));
        }
    }

    /// Proposes the collected writes.
    fn propose(&mut self, now: Time, effects: &mut Vec<Effect<A>>) {
        self.add_own_commands(now);
        self.write_queue.on_proposed();

        let input = match self.proposals.pop() {
            None => return,
            // A single command needs no list, and the empty one keeps its memory for later.
            Some((ticket, command)) if self.proposals.is_empty() => {
                Input::ProposeOne(ticket, command)
            }
            Some(last) => {
                self.proposals.push(last);
                Input::Propose(std::mem::take(&mut self.proposals))
            }
        };
        self.step(now, input, effects);
    }

    /// Returns true if the node leads and is not stopping.
    fn is_active_leader(&self) -> bool {
        self.was_leader && self.stop_by.is_none()
    }

    /// Returns true if this node leads, and a successor with free space could accept writes.
    fn may_transfer_for_space(&self) -> bool {
        self.is_active_leader() && self.full_peers.blocker().is_none()
    }

    /// Fails all waiting requests, whose outcome this node will not learn.
    fn give_up_all(&mut self, now: Time, effects: &mut Vec<Effect<A>>) {
        for (waiter, error) in self.pending.take_all(now) {
            self.fail(waiter, error, effects);
        }
        for waiter in self.write_queue.take_all() {
            self.fail(waiter, RequestError::ShuttingDown, effects);
        }
        for Waiting { waiter, .. } in self.traces.take_all() {
            let error = RequestError::TimedOut { waited: STOP_TIMEOUT, may_be_applied: true };
            self.fail(waiter, error, effects);
        }
        for (_, waiter) in std::mem::take(&mut self.committed) {
            // The write is committed, but this node stops before it has the result.
            let error = RequestError::TimedOut { waited: STOP_TIMEOUT, may_be_applied: true };
            self.fail(waiter, error, effects);
        }
    }

    pub(crate) fn contradicted_by(&self) -> Option<NodeId> {
        self.contradicted_by
    }

    /// Ends a node after a fatal problem. Returns a failure for every request, including those in
    /// `effects`, which must not be executed.
    #[cold]
    pub(crate) fn abandon(
        &mut self,
        now: Time,
        mut effects: Vec<Effect<A>>,
    ) -> Vec<(A::Waiter, A::Error)> {
        self.give_up_all(now, &mut effects);

        let mut failures = Vec::new();
        for effect in effects {
            match effect {
                Effect::Fail(waiter, error) => failures.push((waiter, error)),
                Effect::Apply(ApplyWork::Entries { waiters, .. }) => {
                    let unknown = || self.application.explain(RequestError::LeadershipLost);
                    failures.extend(waiters.into_iter().map(|(_, waiter)| (waiter, unknown())));
                }
                Effect::Apply(ApplyWork::Query(PendingQuery { waiter, .. })) => {
                    failures.push((waiter, self.application.explain(RequestError::ShuttingDown)));
                }
                _ => {}
            }
        }
        failures
    }

    /// Passes a Raft message to the core, as far as the state of the disk allows.
    fn on_message(&mut self, now: Time, message: Message, effects: &mut Vec<Effect<A>>) {
        self.application.heard_from(message.from);
        self.observe_first_election(now, &message);

        // The core responds with the first entries, unless they are compacted by then.
        let has_lost_entries = matches!(message.body, raft_core::Body::Recover { .. });
        if has_lost_entries && self.application.needs_snapshots() {
            self.compact(now, effects);
        }

        let classify = |command: &[u8]| self.application.classify(command);
        if let Some(message) = self.disk.admit(message, &classify) {
            self.step(now, Input::Message(message), effects);
        }
    }

    fn on_log_read(&mut self, now: Time, read: LogRead, effects: &mut Vec<Effect<A>>) {
        // The log gives up old entries that it cannot read. Unless the core does the same, it asks
        // for them again and again, instead of sending a snapshot.
        if read.entries.is_empty() && read.first <= self.stored {
            self.step(now, Input::Compact { upto: read.first, keep: 0 }, effects);
        }

        self.step(now, Input::LogRead(read), effects);
    }

    fn on_connected(&mut self, now: Time, peer: NodeId, client_address: Option<String>) {
        self.application.connected(peer, client_address);
        self.repair.on_connected(peer);
        if let Some(election) = &mut self.first_election {
            election.on_connected(now, peer, self.raft.cluster());
        }
    }

    fn on_wake(&mut self, now: Time, effects: &mut Vec<Effect<A>>) {
        if self.was_leader
            && self.pending.next_check().is_some_and(|at| at <= now)
            && let Some(begun) = self.pending.oldest_write()
        {
            self.slow_writes.consider(now, begun, || self.raft.status());
        }

        let elsewhere = || self.raft.status().leader.filter(|_| !self.was_leader);
        for (waiter, error) in self.pending.take_expired(now, elsewhere) {
            self.fail(waiter, error, effects);
        }

        self.step(now, Input::Wake, effects);
        self.request_state(now, effects);
        self.record_commit(now, effects);

        if self.first_election.as_mut().is_some_and(|election| election.take_due(now))
            && !self.disk.is_full()
            && !self.avoids_leadership()
        {
            self.step(now, Input::Campaign, effects);
        }
    }

    /// Passes an input to the core, and turns its actions into effects.
    fn step(&mut self, now: Time, input: Input, effects: &mut Vec<Effect<A>>) {
        let mut actions = std::mem::take(&mut self.actions);
        self.raft.step(now, input, &mut actions);

        for action in actions.drain(..) {
            if matches!(&action, Action::Send(message) if !self.confirmed_round.admit(message)) {
                continue;
            }

            self.counters.count(&action);
            match action {
                Action::Send(message) => {
                    self.catch_up.on_message(now, &message);
                    effects.push(Effect::Send(message));
                }
                Action::Persist(write) => {
                    let classify = |command: &[u8]| self.application.classify(command);
                    self.disk.on_persist(now, &write, self.raft.term(), &classify);
                    if self.was_leader {
                        self.slow_disk.on_persist(now, &write);
                        self.write_queue.on_persist(now, &write.entries);
                    }

                    self.commit_record.on_persist();
                    self.log_size.add(&write.entries);
                    self.is_blank = self.is_blank
                        && write.reset.is_none()
                        && write.entries.iter().all(|entry| entry.payload == Payload::Noop);
                    effects.push(Effect::Persist(write));
                }
                Action::Apply(entries) => {
                    self.commit_record.on_apply(now);
                    self.backlog.on_submit(now, &entries);
                    self.write_queue.on_handed_out(now, self.raft.handed_out());
                    if self.joint_change.is_some() {
                        self.finish_joint_change(&entries);
                    }

                    let waiters = self.take_waiters(&entries);
                    effects.push(Effect::Apply(ApplyWork::Entries { entries, waiters }));
                }
                Action::ReadLog(read) => effects.push(match read.purpose {
                    ReadPurpose::Apply => Effect::Apply(ApplyWork::ReadLog(read)),
                    ReadPurpose::Replicate(_) => Effect::ReadLog(read),
                }),
                Action::Resolved(TRANSFER_OF_STOPPING, outcome) => {
                    self.transfers.on_stop_transfer_resolved(&outcome);
                }
                Action::Resolved(FIRST_READ, outcome) => {
                    self.on_first_read_resolved(now, &outcome, effects);
                }
                Action::Resolved(ticket, outcome) => {
                    self.on_resolved(now, ticket, outcome, effects);
                }
                Action::RoleChanged(change) => self.on_role_changed(now, change, effects),
                // The application learns of the new members when their entry is applied.
                Action::ConfigChanged(_) => {}
                Action::Compact(upto) => {
                    effects.push(Effect::Compact(upto));
                    // Otherwise the log would keep the segments for reuse.
                    effects.extend(self.disk.is_full().then_some(Effect::FreeLogRoom));
                }
                Action::SendSnapshot(request) => self.send_snapshot(now, request, effects),
                Action::InstallSnapshot(snapshot) => {
                    self.is_snapshot_accepted = true;
                    effects.push(Effect::Apply(ApplyWork::InstallSnapshot(snapshot)));
                }
                Action::Trace(event) => {
                    match event {
                        TraceEvent::DiskStalled { .. } => {
                            effects.push(Effect::Disk(self.disk.on_stalled(now)));
                        }
                        TraceEvent::MessageDropped {
                            from,
                            reason: DropReason::ConflictsWithCommitted,
                        } => self.contradicted_by = Some(from),
                        _ => {}
                    }
                    effects.push(Effect::Trace(event));
                }
            }
        }

        self.actions = actions;
    }

    /// Compacts the log up to the stored state, except for entries that other nodes may still need.
    fn compact(&mut self, now: Time, effects: &mut Vec<Effect<A>>) {
        // A follower that was silent for an election timeout counts as disconnected. `since` stops
        // at zero, so this is also correct right after the start.
        let recently = Time::ZERO + now.since(Time::ZERO + self.election_timeout_max);
        let upto = self.catch_up.keep_after().map_or(self.stored, |kept| kept.min(self.stored));

        let (mut retention, tail_bytes) = self.retention();
        let status = self.raft.status();
        if let Some(bytes) = self.application.extra_log_bytes() {
            let extra_entries = self.log_size.entries_in_last(bytes, status.commit);
            retention.entries = retention.entries.max(extra_entries);
        }

        let input = retention.compact(upto, tail_bytes, &self.log_size, &status, recently);
        self.step(now, input, effects);
        if self.application.needs_snapshots() {
            self.step(now, Input::Compact { upto: upto.min(Index::new(1)), keep: 0 }, effects);
        }
    }

    /// Returns the retention in force, and the maximum size of the entries that are always kept.
    fn retention(&self) -> (LogRetention, u64) {
        let usual = self.application.log_retention().unwrap_or(self.keep);
        if self.disk.is_full() {
            usual.on_full_disk(self.disk.log_room())
        } else {
            (usual, usual.bytes)
        }
    }

    fn budget(&self) -> Budget {
        Budget { retention: self.retention().0, is_disk_full: self.disk.is_full() }
    }

    #[cold]
    fn send_snapshot(&mut self, now: Time, request: SendSnapshot, effects: &mut Vec<Effect<A>>) {
        if !self.repair.forbids_snapshot(request.to)
            && self.catch_up.begin(now, &request, &self.log_size)
        {
            effects.push(Effect::Apply(ApplyWork::SendSnapshot(request)));
        } else {
            // The core expects an outcome for each request, and asks again while it needs to.
            self.step(now, Input::SnapshotSent { to: request.to, arrived: None }, effects);
        }
    }

    /// Returns the members that are being sent a snapshot.
    pub(crate) fn snapshot_receivers(&self) -> impl Iterator<Item = NodeId> {
        self.catch_up.receivers()
    }

    /// Notes how much of the snapshot for `to` was sent, and returns how it continues.
    pub(crate) fn pace_snapshot(&mut self, now: Time, to: NodeId, sent_bytes: u64) -> Option<Pace> {
        self.catch_up.pace(now, to, sent_bytes, &self.raft, &self.log_size, self.budget())
    }

    fn on_snapshot_sent(
        &mut self,
        now: Time,
        to: NodeId,
        arrived: Option<Position>,
        effects: &mut Vec<Effect<A>>,
    ) {
        self.catch_up.end(to, arrived.map(|at| at.index), &self.log_size);
        self.step(now, Input::SnapshotSent { to, arrived }, effects);
        // The core compacts nothing during a transfer, and after a failure the next one is near.
        self.compact(now, effects);
    }

    #[cold]
    fn review_catch_up(&mut self, now: Time, effects: &mut Vec<Effect<A>>) {
        let peers = self.raft.status().peers;
        let budget = self.budget();
        if self.catch_up.review(now, &peers, self.stored, &self.log_size, budget) {
            // No further state may be stored for a long time, least of all on a full disk.
            self.compact(now, effects);
        }
    }

    /// Offers the snapshot that has arrived to the core, and discards it if the core does not need
    /// it.
    fn on_snapshot_arrived(&mut self, now: Time, message: Message, effects: &mut Vec<Effect<A>>) {
        self.disk.on_snapshot_stored();
        self.is_snapshot_accepted = false;
        self.step(now, Input::Message(message), effects);
        if !self.is_snapshot_accepted {
            effects.push(Effect::DiscardSnapshot);
        }
    }

    /// Continues with the state of a snapshot. Writes of this node's clients, from when it still
    /// led, are part of that state, but this node does not know their results.
    fn on_snapshot_installed(
        &mut self,
        now: Time,
        upto: Option<Index>,
        effects: &mut Vec<Effect<A>>,
    ) {
        self.repair.on_installed(upto.is_some());
        self.step(now, Input::SnapshotInstalled(upto.is_some()), effects);

        let upto = upto.unwrap_or(Index::ZERO);
        let count = self.committed.partition_point(|(index, _)| *index <= upto);
        let later = self.committed.split_off(count);
        for (_, waiter) in std::mem::replace(&mut self.committed, later) {
            self.fail(waiter, RequestError::LeadershipLost, effects);
        }
    }

    fn take_waiters(&mut self, entries: &Entries) -> Vec<(Index, A::Waiter)> {
        let Some(last) = entries.last_position() else { return Vec::new() };
        let count = self.committed.partition_point(|(index, _)| *index <= last.index);
        self.committed.drain(..count).collect()
    }

    fn on_role_changed(&mut self, now: Time, change: RoleChange, effects: &mut Vec<Effect<A>>) {
        let leads = change.role == RoleKind::Leader;
        if self.was_leader && !leads {
            // A stopping node waits for the outcomes of its writes until its own deadline.
            self.pending.leadership_lost(self.stop_by.unwrap_or(now + self.election_timeout_max));
            effects.push(Effect::Apply(ApplyWork::CancelSnapshots));
        }
        if leads && !self.was_leader {
            if self.is_blank {
                self.application.founds();
            }
            self.application.leads();
        }
        self.was_leader = leads;

        self.transfers.on_role_changed();
        self.step_aside.on_role_changed();
        self.slow_disk.on_role_changed();
        self.removals.on_role_changed(self.raft.last().index);
        self.write_queue.on_role_changed();
        self.application.role_changed(change);
        if let Some(read) = &mut self.first_read {
            read.on_role_changed(change);
        }

        if change.leader.is_some() || change.role == RoleKind::Candidate {
            // From here on, election timeouts decide.
            self.first_election = None;
        }
        if change.leader.is_some() && change.term.get() > self.last_led_term {
            self.leaders_seen += 1;
            self.last_led_term = change.term.get();
        }
        let has_lost_leader = change.leader.is_none() && self.leaders_seen > 0;
        self.leader_lost_at = has_lost_leader.then(|| self.leader_lost_at.unwrap_or(now));

        effects.push(Effect::RoleChanged(change));
    }
}

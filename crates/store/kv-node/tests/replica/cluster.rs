//! Replicas on one thread, with disks and connections that a test controls.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use kv_node::apply::version;
use kv_node::members::Members;
use kv_node::replica::{
    ApplyWork, Call, ClusterCommands, Effect, Event, KvApplication, MemberAddresses, Notice,
    PendingQuery, Query, Replica, Request, RequestId,
};
use kv_proto::admin::Alarm;
use kv_proto::{
    BackupPiece, ClusterCommand, Command, Consistency, Difference, FEATURE_LEVEL, Header,
    LeaseCommand, Limits, MemberCommand, MemberRecords, Put, Range, Revision, RpcError, RpcReply,
    Write,
};
use kv_store::{Clock, ClusterState, Position, Store};
use raft_core::{
    Body, Boot, Config, Index, LogRead, Message, NodeId, Payload, PersistId, Raft, ReadLog,
    RoleKind, Time,
};
use raft_driver::replica::{DiskNotice, LogRetention};
use raft_storage::{MemoryLog, Room};

const TIMEOUT: Duration = Duration::from_secs(5);

const ELECTION_TIMEOUT_MAX: Duration = Duration::from_millis(300);

pub(crate) const COMMIT_RECORD_DELAY: Duration = Duration::from_secs(2);

/// The time between two heartbeats, and between the first campaigns of two nodes that start
/// together.
pub(crate) const HEARTBEAT: Duration = Duration::from_millis(50);

pub(crate) const KEEP: LogRetention = LogRetention { entries: 100, bytes: 1 << 20 };

pub(crate) struct Cluster {
    now: Time,
    nodes: BTreeMap<u64, Node>,
    /// Messages in transit, in the order of sending.
    network: VecDeque<Message>,
    /// The messages that were sent, while a test records them.
    recorded: Option<Vec<Message>>,
    cut_off: BTreeSet<u64>,
    are_entries_lost: bool,
    /// The votes that are delayed, while votes are delayed.
    late_votes: Option<Vec<Message>>,
}

struct Node {
    replica: Replica,
    store: Store,
    log: MemoryLog,
    /// Writes that become durable when the test releases the disk.
    held: Option<Vec<PersistId>>,
    /// How long a sync takes, and when the running one makes which write durable.
    sync_time: Duration,
    sync: Option<(Time, PersistId)>,
    /// The last write for the next sync.
    unsynced: Option<PersistId>,
    log_writes: usize,
    applied_requests: Vec<u64>,
    /// How often the log was ordered to free disk space.
    log_rooms_freed: usize,
    /// The index up to which the log was compacted.
    cut: Option<Index>,
    answers: BTreeMap<u64, Result<Answer, RpcError>>,
    has_stopped: bool,
    notices: Vec<DiskNotice>,
    slow_writes: Vec<String>,
}

#[derive(Clone, Debug)]
pub(crate) struct Answer {
    pub(crate) header: Header,
    pub(crate) reply: RpcReply,
}

impl Cluster {
    pub(crate) fn new(size: u64) -> Self {
        let members = members(size);
        let nodes = (1..=size).map(|id| (id, Node::new(id, &members))).collect();
        let mut cluster = Self {
            now: Time::ZERO,
            nodes,
            network: VecDeque::new(),
            recorded: None,
            cut_off: BTreeSet::new(),
            are_entries_lost: false,
            late_votes: None,
        };

        for id in 1..=size {
            for other in 1..=size {
                cluster.connect(id, other);
            }
        }
        cluster
    }

    pub(crate) fn connect(&mut self, id: u64, other: u64) {
        let client_address = Some(format!("node-{other}:9080"));
        self.event(id, Event::Connected { peer: NodeId::new(other), client_address });
    }

    pub(crate) fn disconnect(&mut self, id: u64, other: u64) {
        self.event(id, Event::Unreachable(NodeId::new(other)));
    }

    /// Restarts a node with its log, and without connections.
    pub(crate) fn restart(&mut self, id: u64) {
        let now = self.now;
        let members = members(self.nodes.len() as u64);
        self.node(id).start_again(id, &members, now);
    }

    /// Gives a node that has not run yet a release with these feature levels. Its state is at level
    /// 0, and has no timeline.
    pub(crate) fn install(&mut self, id: u64, levels: RangeInclusive<u32>) {
        let members = members(self.nodes.len() as u64);
        let own = NodeId::new(id);
        let raft = Raft::restore(Config::new(own), Boot::new(members.to_config()), self.now);

        let begin = ClusterCommand::BeginTimeline { id, revision: Revision::FRESH };
        let commands = ClusterCommands::new(own, ClusterState::default(), begin).supporting(levels);
        let addresses = MemberAddresses::new(&members, id, format!("node-{id}:9080"));
        let application = KvApplication::new(own, addresses).commanding(commands);
        self.node(id).replica =
            Replica::new(raft.unwrap(), application, ELECTION_TIMEOUT_MAX, KEEP);

        for other in self.ids() {
            self.connect(id, other);
        }
    }

    /// Tells all other nodes the highest feature level of a node.
    pub(crate) fn announce(&mut self, id: u64, feature_level: u32) {
        for other in self.ids().into_iter().filter(|other| *other != id) {
            self.event(other, Event::Introduced { peer: NodeId::new(id), feature_level });
        }
    }

    pub(crate) fn with_leader(leader: u64) -> Self {
        Self::new(3).led_by(leader)
    }

    pub(crate) fn led_by(mut self, leader: u64) -> Self {
        let others: Vec<u64> = self.nodes.keys().copied().filter(|id| *id != leader).collect();
        // The others get no wakeups until this node has won its election.
        while self.role(leader) != RoleKind::Leader {
            self.now = self.nodes[&leader].replica.deadline().max(self.now);
            self.event(leader, Event::Wake);
            self.settle();
        }

        self.pass(Duration::from_millis(100));
        assert!(others.iter().all(|id| self.role(*id) == RoleKind::Follower));
        self
    }

    /// Reports to a node that it has applied its log up to `index`.
    pub(crate) fn applied(&mut self, node: u64, index: u64) {
        self.event(node, Event::Notice(Notice::AppliedIndex(Index::new(index))));
    }

    /// Reports to a node that its state up to `index` is durable.
    pub(crate) fn stored(&mut self, node: u64, index: u64) {
        self.event(node, Event::Stored(Index::new(index)));
    }

    /// Returns the index up to which the log of a node was compacted.
    pub(crate) fn cut(&self, node: u64) -> Option<u64> {
        self.nodes[&node].cut.map(Index::get)
    }

    /// Changes leases for a client that ignores the response, without ending the iteration.
    pub(crate) fn change_leases_later(&mut self, node: u64, request: u64, command: LeaseCommand) {
        self.request(node, request, TIMEOUT, Call::Write(enclose(&Write::Lease(command)).into()));
    }

    /// Sends a log command, and delivers what follows from it.
    pub(crate) fn write(&mut self, node: u64, request: u64, command: Vec<u8>) {
        self.request(node, request, TIMEOUT, Call::Write(command.into()));
        self.settle();
    }

    pub(crate) fn remove(&mut self, node: u64, request: u64, id: u64) {
        self.change_members_later(node, request, MemberCommand::Remove { id });
        self.turn(node);
    }

    /// Requests a change without ending the iteration.
    pub(crate) fn change_members_later(&mut self, node: u64, request: u64, change: MemberCommand) {
        let mut command = Vec::new();
        ClusterCommand::Members(change).encode(&mut command).unwrap();
        self.request(node, request, TIMEOUT, Call::Write(command.into()));
    }

    /// Reports to a node that its state has recorded the removal of member `id`.
    pub(crate) fn learn_removal(&mut self, node: u64, id: u64) {
        let mut records = MemberRecords::default();
        records.apply(MemberCommand::Remove { id }).unwrap();
        self.event(node, Event::Notice(Notice::Members(records.into())));
        self.turn(node);
    }

    pub(crate) fn voters(&self, node: u64) -> Vec<u64> {
        self.nodes[&node].replica.raft().cluster().voters.iter().map(|id| id.get()).collect()
    }

    /// Traces a put for a client that ignores the response, without ending the iteration.
    pub(crate) fn trace_later(&mut self, node: u64, request: u64) {
        let call = Call::Trace(encode("traced", ""), Query::Trace(Index::ZERO, Vec::new()));
        self.request(node, request, TIMEOUT, call);
    }

    pub(crate) fn store(&self, node: u64) -> &Store {
        &self.nodes[&node].store
    }

    pub(crate) fn clock(&self, node: u64) -> Clock {
        self.nodes[&node].store.clock()
    }

    pub(crate) fn put(&mut self, node: u64, request: u64, key: &str, value: &str) {
        self.put_later(node, request, key, value);
        self.turn(node);
    }

    /// Puts `key` = `value`, for a client that waits this long.
    pub(crate) fn put_within(&mut self, node: u64, request: u64, timeout: Duration) {
        self.request(node, request, timeout, Call::Write(encode("key", "value")));
        self.turn(node);
    }

    /// As [`Cluster::put`], without ending the iteration.
    pub(crate) fn put_later(&mut self, node: u64, request: u64, key: &str, value: &str) {
        self.request(node, request, TIMEOUT, Call::Write(encode(key, value)));
    }

    /// Puts a value of this size for a connection, without ending the iteration.
    pub(crate) fn put_from(&mut self, node: u64, connection: u64, request: u64, bytes: usize) {
        let waiter = RequestId { connection, request, ..RequestId::default() };
        let call = Call::Write(encode("large", &"x".repeat(bytes)));
        self.event(node, Event::Requests(vec![Request { waiter, timeout: TIMEOUT, call }]));
    }

    /// Returns the requests whose entries a node has applied, in that order.
    pub(crate) fn applied_requests(&self, node: u64) -> &[u64] {
        &self.nodes[&node].applied_requests
    }

    pub(crate) fn get(&mut self, node: u64, request: u64, key: &str, consistency: Consistency) {
        let mut range = Range::key(key);
        range.options.consistency = consistency;
        self.request(node, request, TIMEOUT, Query::Range(range.into()).into_call());
        self.turn(node);
    }

    pub(crate) fn status(&mut self, node: u64, request: u64) {
        self.request(node, request, TIMEOUT, Query::Status(None).into_call());
        self.turn(node);
    }

    /// Requests a transfer of leadership, whose success is answered with the status.
    pub(crate) fn transfer(&mut self, node: u64, request: u64, to: u64) {
        let call = Call::TransferLeadership(Some(NodeId::new(to)), Query::Status(None));
        self.request(node, request, TIMEOUT, call);
        self.turn(node);
    }

    pub(crate) fn stop(&mut self, node: u64) {
        self.event(node, Event::Stop);
        self.turn(node);
    }

    /// Reports to `node` that its state differs from that of all others.
    pub(crate) fn differs(&mut self, node: u64, is_outvoted: bool) {
        let others = self.ids().into_iter().filter(|id| *id != node).collect();
        let difference = Difference { index: 64, others, is_outvoted };
        self.event(node, Event::Notice(Notice::Difference(Some(difference))));
        self.turn(node);
    }

    pub(crate) fn ask_time(&mut self, node: u64, request: u64) {
        self.request(node, request, TIMEOUT, Query::Time.into_call());
        self.turn(node);
    }

    fn request(&mut self, node: u64, request: u64, timeout: Duration, call: Call) {
        let request_id = RequestId { connection: 1, request, ..RequestId::default() };
        self.event(node, Event::Requests(vec![Request { waiter: request_id, timeout, call }]));
    }

    /// Lets time pass until a request has its response, and returns how much.
    pub(crate) fn wait_for_answer(&mut self, node: u64, request: u64) -> Duration {
        let began = self.now;
        self.turn(node);

        while !self.has_answered(node, request) {
            assert!(self.now.since(began) < 2 * TIMEOUT, "request {request} was not answered");
            self.pass(Duration::from_millis(1));
        }
        self.now.since(began)
    }

    pub(crate) fn has_answered(&self, node: u64, request: u64) -> bool {
        self.nodes[&node].answers.contains_key(&request)
    }

    /// Returns the response to a request, which must exist.
    pub(crate) fn answer(&self, node: u64, request: u64) -> Result<Answer, RpcError> {
        let answer = self.nodes[&node].answers.get(&request);
        answer.unwrap_or_else(|| panic!("request {request} was not answered")).clone()
    }

    pub(crate) fn error(&self, node: u64, request: u64) -> RpcError {
        self.answer(node, request).expect_err("it should have failed")
    }

    pub(crate) fn found(&self, node: u64, request: u64) -> Option<Vec<u8>> {
        match self.answer(node, request).expect("it was answered").reply {
            RpcReply::Range(range) => range.kvs.first().map(|kv| kv.value.to_vec()),
            other => panic!("another kind of reply: {other:?}"),
        }
    }

    pub(crate) fn value(&self, node: u64, key: &str) -> Option<Vec<u8>> {
        let range = self.nodes[&node].store.range(&Range::key(key)).unwrap();
        range.kvs.first().map(|kv| kv.value.to_vec())
    }

    /// Returns how often the log of a node was ordered to free disk space.
    pub(crate) fn log_rooms_freed(&self, node: u64) -> usize {
        self.nodes[&node].log_rooms_freed
    }

    pub(crate) fn log_writes(&self, node: u64) -> usize {
        self.nodes[&node].log_writes
    }

    pub(crate) fn has_stopped(&self, node: u64) -> bool {
        self.nodes[&node].has_stopped
    }

    /// Stops the disk of a node: no write becomes durable.
    pub(crate) fn hold_disk(&mut self, node: u64) {
        self.node(node).held = Some(Vec::new());
    }

    pub(crate) fn release_disk(&mut self, node: u64) {
        for id in self.node(node).held.take().unwrap_or_default() {
            self.event(node, Event::Persisted(id));
        }
        self.turn(node);
    }

    pub(crate) fn set_sync_time(&mut self, node: u64, millis: u64) {
        self.node(node).sync_time = Duration::from_millis(millis);
    }

    /// Completes the sync of a node if it is due, and begins the next one.
    fn sync(&mut self, id: u64) {
        let now = self.now;
        if let Some((_, write)) = self.node(id).sync.take_if(|(due, _)| *due <= now) {
            self.event(id, Event::Persisted(write));
            self.turn(id);
        }

        let node = self.node(id);
        if node.sync.is_none() {
            node.sync = node.unsynced.take().map(|write| (now + node.sync_time, write));
        }
    }

    /// Sets the free space for the log of a node.
    pub(crate) fn set_room(&mut self, node: u64, room: Room) {
        self.event(node, Event::LogRoom(room));
        self.turn(node);
    }

    /// Sets whether the state file of a node waits for free space.
    pub(crate) fn set_state_waits(&mut self, node: u64, waits: bool) {
        self.event(node, Event::StateRoom(waits));
        self.turn(node);
    }

    /// Returns the new messages of a node about its disk.
    pub(crate) fn take_notices(&mut self, node: u64) -> Vec<DiskNotice> {
        std::mem::take(&mut self.node(node).notices)
    }

    /// Returns the lines about slow writes since the last call.
    pub(crate) fn take_slow_writes(&mut self, node: u64) -> Vec<String> {
        std::mem::take(&mut self.node(node).slow_writes)
    }

    pub(crate) fn term(&self, node: u64) -> u64 {
        self.nodes[&node].replica.raft().term().get()
    }

    pub(crate) fn cut_off(&mut self, node: u64) {
        self.cut_off.insert(node);
    }

    pub(crate) fn heal(&mut self, node: u64) {
        self.cut_off.remove(&node);
    }

    /// Lets time pass until another node than `old` leads, and returns it.
    pub(crate) fn wait_for_other_leader(&mut self, old: u64) -> u64 {
        for _ in 0..1000 {
            self.pass(Duration::from_millis(10));
            let others = self.nodes.keys().copied().filter(|id| *id != old);
            if let Some(leader) = others.into_iter().find(|id| self.role(*id) == RoleKind::Leader) {
                return leader;
            }
        }
        panic!("no other leader in ten seconds");
    }

    /// Lets time pass in small steps.
    pub(crate) fn pass(&mut self, span: Duration) {
        let end = self.now + span;
        while self.now < end {
            self.now = self.now + Duration::from_millis(1);
            for id in self.ids() {
                self.sync(id);
                if self.now >= self.nodes[&id].replica.deadline() {
                    self.event(id, Event::Wake);
                    self.turn(id);
                }
            }
        }
    }

    /// Ends the iteration of a node, and lets all nodes handle the consequences.
    pub(crate) fn turn(&mut self, node: u64) {
        let mut effects = Vec::new();
        let now = self.now;
        self.node(node).replica.end_iteration(now, &mut effects);
        self.execute(node, effects);
        self.settle();
    }

    /// Returns the messages that `action` causes from and to a node.
    pub(crate) fn messages_of(&mut self, node: u64, action: impl FnOnce(&mut Self)) -> Vec<Body> {
        self.recorded = Some(Vec::new());
        action(self);

        let sent = self.recorded.take().into_iter().flatten();
        sent.filter(|it| it.from.get() == node || it.to.get() == node).map(|it| it.body).collect()
    }

    pub(crate) fn lose_entries(&mut self) {
        self.are_entries_lost = true;
    }

    pub(crate) fn stop_losing_entries(&mut self) {
        self.are_entries_lost = false;
    }

    pub(crate) fn delay_votes(&mut self) {
        self.late_votes = Some(Vec::new());
    }

    /// Delivers the delayed votes, without ending the iteration of their candidate.
    pub(crate) fn deliver_votes(&mut self) {
        for vote in self.late_votes.take().expect("votes are delayed") {
            self.event(vote.to.get(), Event::Message(vote));
        }
    }

    pub(crate) fn settle(&mut self) {
        while let Some(message) = self.network.pop_front() {
            let from = message.from.get();
            let to = message.to.get();
            let has_entries =
                matches!(&message.body, Body::Append { entries, .. } if !entries.is_empty());
            if self.are_entries_lost && has_entries {
                continue;
            }
            if self.cut_off.contains(&from) || self.cut_off.contains(&to) {
                continue;
            }
            if let (Some(late), Body::VoteReply { .. }) = (&mut self.late_votes, &message.body) {
                late.push(message);
                continue;
            }

            self.event(to, Event::Message(message));
            let mut effects = Vec::new();
            let now = self.now;
            self.node(to).replica.end_iteration(now, &mut effects);
            self.execute(to, effects);
        }
    }

    pub(crate) fn event(&mut self, node: u64, event: Event) {
        let mut effects = Vec::new();
        let now = self.now;
        self.node(node).replica.handle(now, event, &mut effects);
        self.execute(node, effects);
    }

    fn execute(&mut self, id: u64, effects: Vec<Effect>) {
        for effect in effects {
            let node = self.node(id);
            match effect {
                Effect::Send(message) => {
                    if let Some(recorded) = &mut self.recorded {
                        recorded.push(message.clone());
                    }
                    self.network.push_back(message);
                }

                Effect::Persist(write) => {
                    node.log_writes += 1;
                    node.log.append(std::slice::from_ref(&write)).expect("it follows");
                    match &mut node.held {
                        Some(held) => held.push(write.id),
                        None if !node.sync_time.is_zero() => node.unsynced = Some(write.id),
                        None => self.event(id, Event::Persisted(write.id)),
                    }
                }
                Effect::ReadLog(read) | Effect::Apply(ApplyWork::ReadLog(read)) => {
                    let read = node.read_log(&read);
                    self.event(id, Event::LogRead(read));
                }
                Effect::Compact(upto) => node.cut = Some(upto),
                Effect::FreeLogRoom => node.log_rooms_freed += 1,

                Effect::Apply(work) => {
                    let before = node.store.clock();
                    let was_raised = node.store.alarms().has(Alarm::Corrupt);
                    let earlier_version = version(&node.store);
                    node.apply(work);

                    let version = version(&node.store);
                    let clock = node.store.clock();
                    let term = node.store.position().term;
                    let is_raised = node.store.alarms().has(Alarm::Corrupt);
                    let applied = Index::new(node.store.applied_index());
                    if version != earlier_version {
                        self.event(id, Event::ClusterChanged(version));
                    }
                    if is_raised != was_raised {
                        self.event(id, Event::Notice(Notice::CorruptAlarm { is_raised, applied }));
                    }
                    self.event(id, Event::Notice(Notice::AppliedTerm(term)));
                    if clock != before {
                        self.event(id, Event::Notice(Notice::Clock(clock)));
                    }
                }
                Effect::Fail(request_id, error) => node.answered(request_id, Err(error)),

                Effect::RoleChanged(_)
                | Effect::Trace(_)
                | Effect::DiscardSnapshot
                | Effect::FollowCluster(_)
                | Effect::FollowPeers(_) => {}
                Effect::Disk(notice) => node.notices.push(notice),
                Effect::SlowWrite(write) => node.slow_writes.push(write.to_string()),
                Effect::Stop => node.has_stopped = true,
            }
        }
    }

    /// Returns the leader among the running nodes.
    pub(crate) fn leader(&self) -> Option<u64> {
        let leads = |id: &u64| self.role(*id) == RoleKind::Leader && !self.has_stopped(*id);
        self.ids().into_iter().find(leads)
    }

    pub(crate) fn role(&self, node: u64) -> RoleKind {
        self.nodes[&node].replica.raft().status().role
    }

    fn ids(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    fn node(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).expect("a node of the cluster")
    }
}

impl Node {
    fn new(id: u64, members: &Members) -> Self {
        let boot = Boot::new(members.to_config());
        let raft = Raft::restore(Config::new(NodeId::new(id)), boot, Time::ZERO).unwrap();
        let application = application(id, members);
        Self {
            replica: Replica::new(raft, application, ELECTION_TIMEOUT_MAX, KEEP)
                .recording_commits_after(COMMIT_RECORD_DELAY),
            store: Store::new(Limits::default()),
            log: MemoryLog::new(),
            held: None,
            sync_time: Duration::ZERO,
            sync: None,
            unsynced: None,
            log_writes: 0,
            applied_requests: Vec::new(),
            log_rooms_freed: 0,
            cut: None,
            answers: BTreeMap::new(),
            has_stopped: false,
            notices: Vec::new(),
            slow_writes: Vec::new(),
        }
    }

    fn start_again(&mut self, id: u64, members: &Members, now: Time) {
        let boot = self.log.recovered().boot(members.to_config(), raft_core::Position::ORIGIN);
        let raft = Raft::restore(Config::new(NodeId::new(id)), boot, now).unwrap();
        let application = application(id, members);
        let replica = Replica::new(raft, application, ELECTION_TIMEOUT_MAX, KEEP);
        self.replica = replica.electing_at_start(HEARTBEAT);
        self.store = Store::new(Limits::default());
    }

    fn read_log(&mut self, wanted: &ReadLog) -> LogRead {
        let ReadLog { purpose, first, last, max_bytes } = *wanted;
        let entries = self.log.read(first, last, max_bytes).expect("nothing was cut off");
        LogRead { purpose, first, entries }
    }

    fn apply(&mut self, work: ApplyWork) {
        match work {
            ApplyWork::Entries { entries, waiters } => {
                let mut waiters: BTreeMap<_, _> = waiters.into_iter().collect();
                for entry in entries.iter() {
                    let at = Position { term: entry.at.term.get(), index: entry.at.index.get() };
                    let Payload::Command(command) = &entry.payload else {
                        self.store.skip(at).expect("it has no disk");
                        continue;
                    };

                    let applied = self.store.apply(at, command).expect("it has no disk");
                    let waiter = waiters.remove(&entry.at.index);
                    self.applied_requests.extend(waiter.map(|it| it.request));
                    if let Some(request_id) = waiter {
                        let header = Header { revision: applied.revision, ..Header::default() };
                        let answer = applied.result.map(|reply| Answer { header, reply });
                        self.answered(request_id, answer);
                    }
                }
                assert!(waiters.is_empty(), "somebody waits for an entry that is not there");
            }
            ApplyWork::Query(query) => self.answer(query),
            ApplyWork::ReadLog(_) => panic!("it is for the log"),
            ApplyWork::CancelSnapshots => {}
            ApplyWork::SendSnapshot(_) | ApplyWork::InstallSnapshot(_) => {
                panic!("nobody is so far behind")
            }
        }
    }

    fn answer(&mut self, query: PendingQuery) {
        let mut header = Header::default();
        let reply = match query.query {
            Query::Range(query) => {
                header.revision = self.store.revision();
                self.store.range(&query.range).map(RpcReply::Range)
            }
            Query::Status(status) => {
                let mut status = status.expect("the replica has completed it");
                status.node.applied_index = self.store.applied_index();
                Ok(RpcReply::Status(*status))
            }
            Query::Backup(_) => {
                let bytes = Arc::from([]);
                Ok(RpcReply::Backup(BackupPiece { bytes, is_last: true, done: 0, total: 0 }))
            }
            Query::Renewal(ids) => {
                self.store.renew_frozen(&ids).map(RpcReply::Lease).ok_or(RpcError::Overwritten)
            }
            Query::Time => Ok(RpcReply::Time(Some(self.store.clock().now))),
            Query::Redirect(error) => Err(error),
            Query::Trace(..) => return,
            Query::Transaction(_)
            | Query::Log(_)
            | Query::Lease(..)
            | Query::Auth(..)
            | Query::Denied(_)
            | Query::Screen(_)
            | Query::Screened(_)
            | Query::Digests(_)
            | Query::Admin(_)
            | Query::Health(_)
            | Query::CaughtUp
            | Query::Leaderless
            | Query::Inspect(..) => {
                panic!("nobody asks for this here")
            }
        };

        self.answered(query.waiter, reply.map(|reply| Answer { header, reply }));
    }

    fn answered(&mut self, request_id: RequestId, answer: Result<Answer, RpcError>) {
        let before = self.answers.insert(request_id.request, answer);
        assert!(before.is_none(), "request {} was answered twice", request_id.request);
    }
}

/// Returns the part of a node whose cluster has the latest feature level already, so that the log
/// has no entry for that.
fn application(id: u64, members: &Members) -> KvApplication {
    let addresses = MemberAddresses::new(members, id, format!("node-{id}:9080"));
    let cluster = ClusterState { feature_level: FEATURE_LEVEL, ..ClusterState::default() };
    let unused = ClusterCommand::RaiseFeatureLevel(0);
    KvApplication::new(NodeId::new(id), addresses)
        .with_state(Arc::default(), FEATURE_LEVEL)
        .commanding(ClusterCommands::new(NodeId::new(id), cluster, unused))
}

fn members(size: u64) -> Members {
    let list: Vec<String> = (1..=size).map(|id| format!("{id}=node-{id}:8080")).collect();
    list.join(",").parse().unwrap()
}

/// Returns the log command of a write.
pub(crate) fn enclose(write: &Write<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut command = Vec::new();
    write.encode(&mut bytes).and_then(|()| write.enclose(&bytes, &mut command)).unwrap();
    command
}

/// Returns the log command of an operator or a leader.
pub(crate) fn enclose_own(command: &ClusterCommand) -> Vec<u8> {
    let mut bytes = Vec::new();
    command.encode(&mut bytes).unwrap();
    bytes
}

fn encode(key: &str, value: &str) -> raft_core::Command {
    let mut bytes = Vec::new();
    Command::Put(Put::new(key.as_bytes(), value.as_bytes())).encode(&mut bytes).unwrap();
    bytes.into()
}

//! [`Recorder`]: records what a node does in each iteration of its event loop, so that the page can
//! draw it. `web/explain.js` turns a step into sentences.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use kv_proto::{ClusterCommand, Command, LogCommand, Operation, Write};
use raft_core::{
    Body, Entries, Event, Index, Message, NodeId, Payload, Raft, RoleKind, Time, VoteAnswer,
};
use raft_driver::replica::{ApplyWork, Effect};
use raft_driver::{Application, Observer};
use serde_json::{Map, Value, json};

/// The steps that a node keeps. All of them fit in one response.
const MAX_STEPS: usize = 150;

/// The entries at the end of the log that a step shows.
const SHOWN_ENTRIES: u8 = 12;

/// The messages of each direction that a step shows. Only a cluster under load has more.
const SHOWN_MESSAGES: usize = 8;

const MAX_LABEL_CHARS: usize = 40;

/// The latest steps of a node, each with its time in microseconds since 1970.
#[derive(Clone, Debug, Default)]
pub struct Steps(Arc<Mutex<VecDeque<(u64, String)>>>);

impl Steps {
    /// Returns the steps after a time, as a JSON array.
    pub fn after(&self, micros: u64) -> String {
        let steps = lock(&self.0);
        let later = steps.iter().filter(|(at, _)| *at > micros).map(|(_, step)| step.as_str());
        format!("[{}]", later.collect::<Vec<_>>().join(","))
    }
}

/// The nodes whose Raft messages a node of a demo drops.
#[derive(Clone, Debug, Default)]
pub struct Partition(Arc<Mutex<BTreeSet<u64>>>);

impl Partition {
    /// Drops the messages of these nodes from now on, and of no others.
    pub fn set(&self, nodes: BTreeSet<u64>) {
        *lock(&self.0) = nodes;
    }
}

/// Observes the event loop of a node.
#[derive(Debug, Default)]
pub struct Recorder {
    /// `None` if the node is too fast to watch.
    steps: Option<Steps>,
    partition: Partition,
    /// The messages of the current iteration.
    received: Vec<Value>,
    dropped: Vec<Value>,
    /// What the latest entries do, by index.
    labels: BTreeMap<Index, String>,
    /// The time of the last step in microseconds since 1970; 0 before the first step.
    last_at: u64,
    last_state: Value,
    /// The election timer at the end of the previous iteration. A leader has none.
    timer: Option<Timer>,
}

/// A running election timer.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Timer {
    due: Time,
    /// The timeout with which the timer started.
    length: Duration,
    /// The leader whose closed port has shortened the timer.
    suspected: Option<NodeId>,
}

impl Timer {
    fn of(raft: &Raft, now: Time, previous: Option<Self>) -> Option<Self> {
        let due = raft.election_deadline()?;
        let suspected = raft.suspected_leader();

        // A timer keeps its original length while it runs, even if a suspicion shortens it.
        let running = previous.filter(|it| it.due == due || suspected.is_some());
        let length = running.map_or(due.since(now), |it| it.length);
        Some(Self { due, length, suspected })
    }

    fn describe(self) -> Value {
        json!({
            "lengthMillis": self.length.as_secs_f64() * 1e3,
            "suspected": self.suspected.map(|id| id.get().to_string()),
        })
    }
}

/// Says why a node with this timer asks for pre-votes. Raft reports every cause as a timeout.
fn election_cause(timer: Option<Timer>, now: Time) -> &'static str {
    match timer.filter(|it| it.due <= now) {
        Some(Timer { suspected: Some(_), .. }) => "fast-failover",
        Some(_) => "timer",
        None => "start",
    }
}

impl Recorder {
    /// Creates a recorder, which also enforces a partition.
    pub fn new(steps: Option<Steps>, partition: Partition) -> Self {
        Self { steps, partition, ..Self::default() }
    }

    fn label(&mut self, entries: &Entries) {
        for entry in entries.iter().rev().take(SHOWN_ENTRIES.into()) {
            self.labels.insert(entry.at.index, label(&entry.payload));
        }
    }

    fn state(&mut self, raft: &Raft) -> Value {
        let status = raft.status();

        let start = status.start.index.get();
        let last = status.last.index.get();
        let first = start.max(last.saturating_sub(SHOWN_ENTRIES.into())) + 1;
        self.labels.retain(|index, _| (first..=last).contains(&index.get()));

        let log = (first..=last).map(Index::new).map(|index| {
            let term = raft.term_at(index).map(raft_core::Term::get);
            json!({ "index": index.get(), "term": term, "label": self.labels.get(&index) })
        });
        let matched =
            status.peers.iter().map(|it| (it.id.get().to_string(), it.matched.get().into()));

        json!({
            "role": match status.role {
                RoleKind::Leader => "leader",
                RoleKind::Candidate => "candidate",
                RoleKind::PreCandidate => "pre-candidate",
                RoleKind::Follower => "follower",
            },
            "term": status.term.get(),
            "vote": status.vote.map(|id| id.get().to_string()),
            "leader": status.leader.map(|id| id.get().to_string()),
            "voters": status.cluster.voters.len(),
            "commit": status.commit.get(),
            "last": last,
            "log": log.collect::<Value>(),
            "matched": matched.collect::<Map<_, _>>(),
        })
    }
}

impl<A: Application> Observer<A> for Recorder {
    fn receive(&mut self, message: &Message) -> bool {
        let is_delivered = !lock(&self.partition.0).contains(&message.from.get());
        let messages = if is_delivered { &mut self.received } else { &mut self.dropped };
        if self.steps.is_some() && messages.len() < SHOWN_MESSAGES {
            messages.push(describe(message));
        }
        is_delivered
    }

    fn end_iteration(&mut self, now: Time, raft: &Raft, effects: &[Effect<A>]) {
        let Some(steps) = self.steps.clone() else { return };

        let mut sent = Vec::new();
        let mut events = Vec::new();
        for effect in effects {
            match effect {
                Effect::Send(message) if sent.len() < SHOWN_MESSAGES => {
                    sent.push(describe(message));
                }
                Effect::Trace(Event::ElectionTimeout { .. }) => {
                    let cause = election_cause(self.timer, now);
                    events.push(json!({ "kind": "timeout", "cause": cause }));
                }
                Effect::Trace(event) => events.extend(decision(event)),
                // After a restart, the node applies entries that it did not write in this run.
                Effect::Persist(raft_core::Write { entries, .. })
                | Effect::Apply(ApplyWork::Entries { entries, .. }) => self.label(entries),
                _ => {}
            }
        }

        let received = mem::take(&mut self.received);
        let dropped = mem::take(&mut self.dropped);
        let state = self.state(raft);
        let previous_timer = self.timer;
        self.timer = Timer::of(raft, now, previous_timer);

        let is_quiet = [&sent, &events, &received, &dropped].iter().all(|it| it.is_empty());
        if is_quiet && state == self.last_state && self.timer == previous_timer {
            return;
        }

        // The time also identifies a step, across restarts, so it must rise.
        let micros = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros();
        let at = u64::try_from(micros).unwrap_or_default().max(self.last_at + 1);
        let step = json!({
            "at": at,
            "isFirst": self.last_at == 0,
            "received": received,
            "dropped": dropped,
            "sent": sent,
            "events": events,
            "state": state,
            "timerMillis": self.timer.map_or(0.0, |it| it.due.since(now).as_secs_f64() * 1e3),
            "timer": self.timer.map(Timer::describe),
        });
        self.last_at = at;
        self.last_state = state;

        let mut steps = lock(&steps.0);
        if steps.len() == MAX_STEPS {
            steps.pop_front();
        }
        steps.push_back((at, step.to_string()));
    }
}

fn describe(Message { from, to, term, body }: &Message) -> Value {
    let mut message = match body {
        Body::PreVote { .. } => json!({ "kind": "pre-vote" }),
        Body::PreVoteReply { granted } => json!({ "kind": "pre-vote-reply", "ok": granted }),
        Body::Vote { .. } | Body::TransferVote { .. } => json!({ "kind": "vote" }),
        Body::VoteReply { granted } => json!({ "kind": "vote-reply", "ok": granted }),
        Body::Append { prev, entries, .. } => {
            json!({ "kind": "append", "index": prev.index.get(), "count": entries.len() })
        }
        Body::Appended { matched } => {
            json!({ "kind": "append-reply", "ok": true, "index": matched.get() })
        }
        // The follower is still receiving a large append, and rejects nothing.
        Body::AppendRejected { prev, .. } if prev.get() == 0 => {
            json!({ "kind": "heartbeat-reply" })
        }
        Body::AppendRejected { prev, .. } => {
            json!({ "kind": "append-reply", "ok": false, "index": prev.get() })
        }
        Body::Heartbeat { .. } => json!({ "kind": "heartbeat" }),
        Body::HeartbeatReply { .. } => json!({ "kind": "heartbeat-reply" }),
        Body::ReadIndex { .. } | Body::ReadIndexReply { .. } => json!({ "kind": "read" }),
        Body::Snapshot(_)
        | Body::TimeoutNow { .. }
        | Body::Recover { .. }
        | Body::RecoverReply { .. } => {
            json!({ "kind": "other" })
        }
    };

    message["from"] = from.get().to_string().into();
    message["to"] = to.get().to_string().into();
    message["term"] = term.get().into();
    message
}

/// Describes an event whose reason the messages and the state do not show.
fn decision(event: &Event) -> Option<Value> {
    Some(match event {
        Event::Campaign { .. } => json!({ "kind": "campaign" }),
        Event::Elected { .. } => json!({ "kind": "elected" }),
        Event::QuorumLost { .. } => json!({ "kind": "quorum-lost" }),
        Event::AskedToLead { by } => json!({ "kind": "transfer", "node": by.get().to_string() }),
        Event::Truncated { from } => json!({ "kind": "truncated", "index": from.get() }),
        Event::SnapshotInstalled { at } => json!({ "kind": "snapshot", "index": at.index.get() }),
        Event::VoteAsked { candidate, pre, answer, .. } => json!({
            "kind": if *pre { "pre-vote" } else { "vote" },
            "node": candidate.get().to_string(),
            "verdict": match answer {
                VoteAnswer::Granted => "granted",
                VoteAnswer::LogBehind => "log-behind",
                VoteAnswer::AlreadyVoted => "already-voted",
                VoteAnswer::LeaderAlive => "leader-alive",
                VoteAnswer::OldTerm => "old-term",
                VoteAnswer::Recovering => "recovering",
            },
        }),
        _ => return None,
    })
}

/// Says in a few words what an entry does. Values and secrets stay out.
fn label(payload: &Payload) -> String {
    let command = match payload {
        Payload::Noop => return "no-op".into(),
        Payload::Config(_) => return "members".into(),
        Payload::Command(command) => LogCommand::decode(command),
    };

    let (verb, key): (_, &[u8]) = match &command {
        Ok(LogCommand::Write(write) | LogCommand::Identified(_, write)) => match write {
            Write::Command(Command::Put(put)) => ("put", put.key),
            Write::Command(Command::Delete(delete)) => ("delete", delete.key),
            Write::Command(Command::Compact(_)) => ("compact", b""),
            Write::Transaction(transaction) => match &*transaction.then {
                [Operation::Put(put)] => ("put", put.key),
                [Operation::Delete(delete)] => ("delete", delete.key),
                _ => ("transaction", b""),
            },
            Write::Lease(_) => ("lease", b""),
            Write::Import(_) => ("import", b""),
        },
        Ok(LogCommand::Cluster(command)) => return cluster_label(command).into(),
        _ => ("other", b""),
    };

    let key: String = String::from_utf8_lossy(key).chars().take(MAX_LABEL_CHARS).collect();
    if key.is_empty() { verb.into() } else { format!("{verb} {key}") }
}

fn cluster_label(command: &ClusterCommand) -> &'static str {
    match command {
        ClusterCommand::Tick { .. } | ClusterCommand::FreezeLeases | ClusterCommand::ThawLeases => {
            "clock"
        }
        ClusterCommand::RaiseFeatureLevel(_) => "feature level",
        ClusterCommand::BeginTimeline { .. } | ClusterCommand::NameTimeline { .. } => "cluster id",
        ClusterCommand::Members(_)
        | ClusterCommand::Describe(..)
        | ClusterCommand::LimitMemory { .. } => "member details",
        ClusterCommand::Settings(_) => "settings",
        ClusterCommand::Auth(_) => "users",
        ClusterCommand::Standby(_) => "standby",
        ClusterCommand::Alarm(_) => "alarm",
        ClusterCommand::Quota(_) | ClusterCommand::PrefixStates(_) => "quota",
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

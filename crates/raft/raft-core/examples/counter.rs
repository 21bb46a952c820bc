//! A replicated counter: three nodes on three threads, with channels for a network.
//!
//! `cargo run -p raft-core --example counter` counts to 5, kills the leader, counts on to 10 with
//! the two nodes that are left, and asks each of them what it holds: nothing is lost.
//!
//! Everything that a program needs around `raft-core` is here: a thread that waits for the next
//! message, client or deadline, and one `match` that does what the core says. Only the disk is
//! a vector, so a node that dies is gone: `raft-node` has files and sockets instead.

use std::collections::{BTreeMap, VecDeque};
use std::error::Error;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use raft_core::{
    Action, Boot, BootError, ClusterConfig, Config, Entry, Input, LogRead, Message, NodeId,
    Outcome, Payload, Raft, ReadLog, ReadMode, Ticket, Time,
};

/// What the thread of a node waits for.
enum Event {
    /// A message from another node.
    Message(Message),
    /// A client's proposal or read, with the channel on which the client waits for the count.
    Request(Ticket, Input, Sender<u64>),
    /// The node crashes, without notifying anybody.
    Kill,
}

/// The event queue of every node.
type Nodes = BTreeMap<NodeId, SyncSender<Event>>;

/// The state machine, which changes only by applying log entries.
#[derive(Default)]
struct Counter {
    count: u64,
    /// The last request that was counted. A retry may put a request into the log twice.
    last_request: u64,
}

impl Counter {
    fn apply(&mut self, request: u64) {
        if request > self.last_request {
            self.last_request = request;
            self.count += 1;
        }
    }
}

struct Node {
    raft: Raft,
    started_at: Instant,
    events: Receiver<Event>,
    nodes: Nodes,
    /// The "disk". The entry at index 1 is the first.
    log: Vec<Entry>,
    counter: Counter,
    /// The clients that wait for a response. Dropping a sender tells its client to retry.
    clients: BTreeMap<Ticket, Sender<u64>>,
}

impl Node {
    fn now(&self) -> Time {
        Time::ZERO + self.started_at.elapsed()
    }

    fn run(mut self) {
        loop {
            // `Wake` is required at the deadline and harmless before, so every turn begins with it.
            self.step(Input::Wake);

            let timeout = self.raft.deadline().since(self.now());
            match self.events.recv_timeout(timeout) {
                Ok(Event::Message(message)) => self.step(Input::Message(message)),
                Ok(Event::Request(ticket, input, client)) => {
                    self.clients.insert(ticket, client);
                    self.step(input);
                }
                Err(RecvTimeoutError::Timeout) => {}
                Ok(Event::Kill) | Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Passes one input to the core, executes its actions, and passes their responses back.
    fn step(&mut self, input: Input) {
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            let mut actions = Vec::new();
            self.raft.step(self.now(), input, &mut actions);

            for action in actions {
                if let Some(response) = self.execute(action) {
                    inputs.push_back(response);
                }
            }
        }
    }

    /// Executes one action. Returns the response for the core, if the action has one.
    fn execute(&mut self, action: Action) -> Option<Input> {
        match action {
            Action::Send(message) => {
                // Raft tolerates lost messages, so a full or closed queue is no error.
                let _ = self.nodes[&message.to].try_send(Event::Message(message));
            }
            Action::Persist(write) => {
                if let Some(first) = write.entries.first() {
                    let kept = |entry: &Entry| entry.at.index < first.at.index;
                    self.log.truncate(self.log.partition_point(kept));
                    self.log.extend_from_slice(&write.entries);
                }

                // A real driver responds after the sync, which may run on another thread.
                return Some(Input::Persisted(write.id));
            }
            Action::ReadLog(ReadLog { purpose, first, last, .. }) => {
                let wanted = |entry: &&Entry| (first..=last).contains(&entry.at.index);
                let entries = self.log.iter().filter(wanted).cloned().collect();
                return Some(Input::LogRead(LogRead { purpose, first, entries }));
            }
            Action::Apply(entries) => entries.iter().for_each(|entry| self.apply(entry)),
            Action::Resolved(ticket, Outcome::ReadAt(_)) => self.respond(ticket),
            // The client gets its response when the entry is applied.
            Action::Resolved(_, Outcome::Committed(_)) => {}
            // The request failed, for example because this node does not lead.
            Action::Resolved(ticket, _) => drop(self.clients.remove(&ticket)),
            // This example has no diagnostics, membership changes or snapshots.
            _ => {}
        }
        None
    }

    fn apply(&mut self, entry: &Entry) {
        let Payload::Command(command) = &entry.payload else { return };
        let request = u64::from_le_bytes(command[..].try_into().expect("we wrote 8 bytes"));

        self.counter.apply(request);
        self.respond(Ticket::new(request));
    }

    fn respond(&mut self, ticket: Ticket) {
        if let Some(client) = self.clients.remove(&ticket) {
            // The client may have timed out.
            let _ = client.send(self.counter.count);
        }
    }
}

fn start_cluster() -> Result<Nodes, BootError> {
    let channels = [1, 2, 3].map(|id| (NodeId::new(id), sync_channel(1000)));
    let nodes: Nodes = channels.iter().map(|(id, (sender, _))| (*id, sender.clone())).collect();

    for (id, (_, events)) in channels {
        let boot = Boot::new(ClusterConfig::of_voters(nodes.keys().copied()));
        let raft = Raft::restore(Config::new(id), boot, Time::ZERO)?;
        let node = Node {
            raft,
            started_at: Instant::now(),
            events,
            nodes: nodes.clone(),
            log: Vec::new(),
            counter: Counter::default(),
            clients: BTreeMap::new(),
        };
        thread::spawn(move || node.run());
    }
    Ok(nodes)
}

/// Sends a request to the nodes in turn until one responds. Returns that node, and the count.
fn ask(nodes: &Nodes, ticket: Ticket, input: &Input) -> Option<(NodeId, u64)> {
    for (id, node) in nodes.iter().cycle().take(1000) {
        let (client, response) = channel();
        if node.send(Event::Request(ticket, input.clone(), client)).is_err() {
            continue;
        }

        match response.recv_timeout(Duration::from_secs(1)) {
            Ok(count) => return Some((*id, count)),
            Err(_) => thread::sleep(Duration::from_millis(10)),
        }
    }
    None
}

/// Increments the counter once per request. Returns the node that responded to the last one.
fn count(nodes: &Nodes, requests: impl Iterator<Item = u64>) -> Option<NodeId> {
    let mut leader = None;
    for request in requests {
        let ticket = Ticket::new(request);
        let command = request.to_le_bytes().as_slice().into();
        let response = ask(nodes, ticket, &Input::ProposeOne(ticket, command));

        if let Some((id, count)) = response {
            println!("{id} counts to {count}");
            assert_eq!(count, request, "nothing is lost, and nothing counts twice");
        }
        leader = response.map(|(id, _)| id);
    }
    leader
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut nodes = start_cluster()?;
    let leader = count(&nodes, 1..=5).ok_or("no node counts")?;

    println!("{leader} leads, and is killed");
    let victim = nodes.remove(&leader).ok_or("it is gone already")?;
    victim.send(Event::Kill)?;
    count(&nodes, 6..=10).ok_or("the two that are left do not count")?;

    // A confirmed read is linearizable on a follower too.
    for (id, node) in nodes {
        let only = Nodes::from([(id, node)]);
        let ticket = Ticket::new(11);
        let read = Input::Read(ticket, ReadMode::Confirmed);
        let (_, count) = ask(&only, ticket, &read).ok_or("it does not answer")?;

        println!("{id} reads {count}");
        assert_eq!(count, 10, "a read sees all that was counted, on whatever node");
    }
    Ok(())
}

#[test]
fn nothing_is_lost_when_the_leader_is_killed() -> Result<(), Box<dyn Error>> {
    main()
}

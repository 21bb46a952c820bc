//! Finds new connections for lost ones, on a thread of its own: finding a leader means waiting, and
//! the other connections of a driver must not wait with it.
//!
//! 1. A [`LostConnection`] stays here until its slot gets a new connection, or the search ends. Its
//!    driver sends nothing on that slot meanwhile. There are never more of them than the plan has
//!    connections.
//! 2. A new connection goes to the leader of the same cluster, or to any of its reachable nodes if
//!    the plan targets all nodes. A leader change therefore costs the requests in flight, and not
//!    one more error for each node that is tried.
//! 3. Two searches are a pause apart: 20 ms at first, doubled up to 200 ms while none succeeds. A
//!    connection that is lost before its first response does not count as a success.
//! 4. The search ends when no slot has had a connection for the timeout of the plan.

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use kv_client::kv_proto::Role;
use kv_client::{Client, Connection, Deadline, Error};
use mio::Waker;

use crate::bench::nodes::Targets;
use crate::bench::plan::Plan;
use crate::failure::Failure;

const SHORTEST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_millis(200);

/// Time limit for one node to report its status or to complete a handshake.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);

/// A slot that needs a new connection.
#[derive(Debug)]
pub(crate) struct LostConnection {
    /// The driver, and the number of its slot.
    pub(crate) driver: usize,
    pub(crate) slot: usize,
    /// Address of the lost connection.
    pub(crate) from: String,
    /// Address of the leader, if the node named it.
    pub(crate) leader: Option<String>,
    /// Whether any request succeeded on the connection.
    pub(crate) has_succeeded: bool,
}

/// A new connection, and the number of its slot.
pub(crate) type FoundConnection = (usize, Connection);

/// Delivers new connections to a driver.
pub(crate) struct DriverHandle<'a> {
    pub(crate) found: Sender<FoundConnection>,
    pub(crate) waker: &'a Waker,
}

pub(crate) struct Reconnector<'a> {
    plan: &'a Plan,
    client: Client,
    lost: Receiver<LostConnection>,
    drivers: Vec<DriverHandle<'a>>,
    waiting: Vec<LostConnection>,
    /// Address of the last leader.
    last_leader: Option<String>,
    pause: Duration,
    /// Since when all slots have been without a connection.
    all_lost_since: Option<Instant>,
}

impl<'a> Reconnector<'a> {
    pub(crate) fn new(
        plan: &'a Plan,
        lost: Receiver<LostConnection>,
        drivers: Vec<DriverHandle<'a>>,
    ) -> Result<Self, Failure> {
        let timeout = plan.timeout.min(NODE_TIMEOUT);
        Ok(Self {
            plan,
            client: Client::with_config(&plan.endpoints, plan.config.with_timeout(timeout))?,
            lost,
            drivers,
            waiting: Vec::new(),
            last_leader: None,
            pause: Duration::ZERO,
            all_lost_since: None,
        })
    }

    /// Runs until all drivers have ended. If it gives up earlier, it closes their channels and
    /// returns the reason.
    pub(crate) fn run(mut self) -> Option<String> {
        while self.collect() {
            if let Err(reason) = self.reconnect()
                && self.has_timed_out()
            {
                self.close();
                let waited = self.plan.timeout;
                return Some(format!("could not reconnect within {waited:?} ({reason})"));
            }
        }
        None
    }

    /// Closes the channels, which tells the drivers that no more connections follow.
    fn close(&mut self) {
        for DriverHandle { found, waker } in self.drivers.drain(..) {
            drop(found);
            let _ = waker.wake();
        }
    }

    /// Waits for lost connections, and for the end of the pause. Returns `false` when all drivers
    /// have ended.
    fn collect(&mut self) -> bool {
        if self.waiting.is_empty() {
            match self.lost.recv() {
                Ok(lost) => self.enqueue(lost),
                Err(_) => return false,
            }
        }

        // All connections to a dead leader break at the same time. Collecting them first makes one
        // search enough.
        let until = Instant::now() + self.pause;
        loop {
            match self.lost.recv_timeout(until.saturating_duration_since(Instant::now())) {
                Ok(lost) => self.enqueue(lost),
                Err(RecvTimeoutError::Timeout) => return true,
                Err(RecvTimeoutError::Disconnected) => return false,
            }
        }
    }

    fn enqueue(&mut self, lost: LostConnection) {
        if lost.has_succeeded {
            self.pause = Duration::ZERO;
        }
        self.waiting.push(lost);
    }

    /// Searches for nodes once, and fills as many slots as possible.
    fn reconnect(&mut self) -> Result<(), String> {
        self.pause = (self.pause * 2).clamp(SHORTEST_PAUSE, LONGEST_PAUSE);

        let addresses = self.addresses()?;
        for address in addresses.iter().cycle() {
            let Some(lost) = self.waiting.pop() else { break };
            match self.open(address) {
                Ok(connection) => {
                    self.all_lost_since = None;
                    let driver = &self.drivers[lost.driver];
                    // Both calls can fail. A driver that has ended needs no connection, and one
                    // that cannot be woken finds it at its next regular check.
                    let _ = driver.found.send((lost.slot, connection));
                    let _ = driver.waker.wake();
                }
                Err(reason) => {
                    self.last_leader = None;
                    self.waiting.push(lost);
                    return Err(reason);
                }
            }
        }
        Ok(())
    }

    fn open(&self, address: &str) -> Result<Connection, String> {
        let deadline = Deadline::after(self.client.options().timeout);
        match Connection::open_with(address, &self.plan.config, &deadline) {
            Ok(connection) if connection.welcome().cluster_id == self.plan.cluster_id => {
                Ok(connection)
            }
            Ok(_) => Err(format!("{address} now belongs to another cluster")),
            Err(error) => Err(format!("{address}: {error}")),
        }
    }

    /// Returns the addresses to connect to, at least one.
    fn addresses(&mut self) -> Result<Vec<String>, String> {
        if self.plan.targets == Targets::All {
            return self.find_nodes();
        }

        // The last leader remains valid unless a connection to that node was lost.
        let last_leader = self
            .last_leader
            .take()
            .filter(|leader| self.waiting.iter().all(|lost| lost.from != *leader));
        let hint = self.waiting.iter().rev().find_map(|lost| lost.leader.clone());

        let leader = match (last_leader, hint) {
            (Some(leader), _) => vec![leader],
            (None, Some(hint)) if self.leads(&hint) => vec![hint],
            (None, _) => self.find_nodes()?,
        };
        self.last_leader = leader.first().cloned();
        Ok(leader)
    }

    /// Returns whether the node at `address` reports that it leads.
    fn leads(&self, address: &str) -> bool {
        self.client.status(address).is_ok_and(|response| {
            let is_ours = response.header.cluster_id == self.plan.cluster_id;
            is_ours && response.reply.node.role == Role::Leader
        })
    }

    /// Requests the status of all nodes and returns the addresses to use.
    fn find_nodes(&mut self) -> Result<Vec<String>, String> {
        let cluster = self.client.cluster_status().map_err(|error| match error {
            Error::Unavailable { address, reason, .. } => format!("{address}: {reason}"),
            other => other.to_string(),
        })?;

        if cluster.cluster_id != self.plan.cluster_id {
            return Err("the nodes now belong to another cluster".into());
        }
        self.plan.targets.addresses(&cluster).map_err(|failure| failure.to_string())
    }

    /// Returns whether all slots have been without a connection for the timeout of the plan.
    fn has_timed_out(&mut self) -> bool {
        if self.waiting.len() < self.plan.connections as usize {
            self.all_lost_since = None;
            return false;
        }

        self.all_lost_since.get_or_insert_with(Instant::now).elapsed() >= self.plan.timeout
    }
}

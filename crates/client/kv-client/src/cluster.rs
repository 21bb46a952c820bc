//! Queries to a particular node, and the status of all nodes, including unreachable ones.
//!
//! A *timeline* is an ID that tells separately created clusters apart, even with the same members.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use kv_proto::admin::Health;
use kv_proto::audit::{AuditFilter, AuditPage, AuditQuery};
use kv_proto::auth::{AuthCall, AuthReply};
use kv_proto::standby::{Notes, StandbyNode};
use kv_proto::{
    AdminCall, AdminReply, Difference, DigestsReply, ExitCode, Header, Member, NodeStatus, Rpc,
    RpcError, RpcReply, StatusReply,
};
use log::warn;

use crate::answer::{Answer, WRONG_REPLY};
use crate::auth::auth;
use crate::client::Client;
use crate::connection::{Connection, ConnectionError, Connector};
use crate::deadline::Deadline;
use crate::error::{Error, Reason};
use crate::pin::{ClusterPin, Mismatch};

/// How often a search of the audit log begins again, because the log has changed.
const MAX_AUDIT_RESTARTS: u32 = 5;

/// A node that is silent for this long counts as unreachable.
const NODE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Status of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterStatus {
    /// The cluster ID.
    pub cluster_id: u64,
    /// All configured nodes, ordered by ID.
    pub nodes: Vec<NodeRow>,
}

/// Status of a configured node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRow {
    /// The node's ID and addresses.
    pub member: Member,
    /// The status that the node reported, or the reason why it is missing.
    pub status: Result<NodeStatus, Reason>,
    /// How the node's state diverges from that of other nodes, if it has detected a divergence.
    pub difference: Option<Difference>,
}

impl NodeRow {
    /// Returns true if a node of another cluster or timeline responds at this member's address.
    pub fn is_of_other_cluster(&self) -> bool {
        let cause = self.status.as_ref().err().and_then(Reason::cause);
        matches!(cause, Some(ConnectionError::OtherCluster(_)))
    }

    /// Returns what the node waits for, if it is running but has not started to serve.
    pub fn waiting_reason(&self) -> Option<&str> {
        self.status.as_ref().err()?.waits_for()
    }
}

impl Client {
    /// Returns the status of the node at `address`, even if it belongs to another cluster. A node
    /// of a cluster other than the one that this client has reached gets no password or token.
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`], or [`Error::Server`] if the node rejects the request.
    pub fn status(&self, address: &str) -> Result<Answer<StatusReply>, Error> {
        self.at_node(address, Duration::MAX, status)
    }

    /// Returns whether the node at `address` belongs to another cluster or timeline. Needs no
    /// login. A client that has not reached a cluster yet adopts that of the node.
    ///
    /// # Errors
    ///
    /// Same as [`status`](Self::status).
    pub fn is_other_cluster(&self, address: &str) -> Result<bool, Error> {
        let deadline = Deadline::after(self.options().timeout);
        let greeted = self.connector().greet(address, &deadline);
        let node = greeted.map_err(|error| error.at(address, deadline.allowed()))?;

        let admitted = self.connector().pin.admit(node.welcome().cluster_id, node.timeline());
        Ok(matches!(admitted, Err(Mismatch::OtherCluster | Mismatch::OtherTimeline)))
    }

    /// Returns the state digests of the node at `address`.
    ///
    /// # Errors
    ///
    /// Same as [`status`](Self::status).
    pub fn digests(&self, address: &str) -> Result<Answer<DigestsReply>, Error> {
        self.at_node(address, Duration::MAX, digests)
    }

    /// Returns the health of the node at `address`, even if it belongs to another cluster.
    ///
    /// # Errors
    ///
    /// Same as [`status`](Self::status).
    pub fn health(&self, address: &str) -> Result<Answer<Health>, Error> {
        self.at_node(address, Duration::MAX, |node, deadline| {
            match admin(node, AdminCall::Health, deadline)? {
                (header, AdminReply::Health(health)) => Ok(Answer { header, reply: health }),
                _ => Err(wrong_reply()),
            }
        })
    }

    /// Returns the revision that the node at `address` had at the time `ago`, or one that is up to
    /// a second older. It is `None` if the node has no record of that time. A node that
    /// lagged then had an older revision than its cluster, so ask a majority and take the highest.
    ///
    /// # Errors
    ///
    /// Same as [`status`](Self::status).
    pub fn revision_ago(
        &self,
        address: &str,
        ago: Duration,
    ) -> Result<Option<kv_proto::Revision>, Error> {
        let millis = ago.as_millis().try_into().unwrap_or(u64::MAX);
        self.at_node(address, Duration::MAX, |node, deadline| {
            match admin(node, AdminCall::RevisionAgo { millis }, deadline)? {
                (_, AdminReply::RevisionAgo(revision)) => Ok(revision),
                _ => Err(wrong_reply()),
            }
        })
    }

    /// Returns how long ago the node at `address` applied each revision, to about a second. An age
    /// is `None` if the node has no record of it. A node that lagged reports too low an age.
    ///
    /// # Errors
    ///
    /// Same as [`status`](Self::status).
    pub fn revision_ages(
        &self,
        address: &str,
        revisions: &[kv_proto::Revision],
    ) -> Result<Vec<Option<Duration>>, Error> {
        self.at_node(address, Duration::MAX, |node, deadline| {
            let mut ages = Vec::new();
            for &revision in revisions {
                let call = AdminCall::RevisionAge { revision };
                let (_, AdminReply::RevisionAge { millis }) = admin(node, call, deadline)? else {
                    return Err(wrong_reply());
                };
                ages.push(millis.map(Duration::from_millis));
            }
            Ok(ages)
        })
    }

    /// Searches the audit log of the node at `address` for the newest `limit` records. Reading may
    /// take long, so the client's timeout applies to each part of the log.
    ///
    /// # Errors
    ///
    /// Same as [`status`](Self::status). [`AuditFilter`] names the required permissions.
    pub fn audit(
        &self,
        address: &str,
        filter: &AuditFilter,
        limit: u32,
    ) -> Result<AuditPage, Error> {
        self.at_node(address, Duration::MAX, |node, _| {
            let mut all = AuditPage::default();
            let mut query = AuditQuery::new(filter.clone(), limit);
            let mut restarts = 0;
            loop {
                let call = Rpc::Auth(Box::new(AuthCall::Audit(query.clone())));
                let response = match node.call(call, &Deadline::after(self.options().timeout)) {
                    // The node has merged records of another member, which invalidates the cursor.
                    Err(ConnectionError::Refused(RpcError::InvalidArgument { .. }))
                        if query.after.is_some() && restarts < MAX_AUDIT_RESTARTS =>
                    {
                        restarts += 1;
                        all = AuditPage::default();
                        query = AuditQuery::new(filter.clone(), limit);
                        continue;
                    }
                    response => response?,
                };
                let Some(AuthReply::Audit(page)) = auth(response.reply) else {
                    return Err(wrong_reply());
                };

                let count = page.lines.len().try_into().unwrap_or(u32::MAX);
                query.limit = query.limit.saturating_sub(count);
                query.after = page.next;

                all.lines.extend(page.lines);
                all.oldest_index = page.oldest_index.or(all.oldest_index);
                all.recorded_index = page.recorded_index;
                all.next = page.next;

                if query.limit == 0 || page.next.is_none() {
                    return Ok(all);
                }
            }
        })
    }

    /// Returns how long the node at `address` took to write and sync a log entry, if the entry is
    /// recent. [`trace_put`](Self::trace_put) returns the index.
    ///
    /// # Errors
    ///
    /// Same as [`status`](Self::status).
    pub fn sync_time(&self, address: &str, index: u64) -> Result<Option<Duration>, Error> {
        self.at_node(address, NODE_TIMEOUT, |node, deadline| {
            match admin(node, AdminCall::SyncTime { index }, deadline)? {
                (_, AdminReply::SyncTime { micros }) => Ok(micros.map(Duration::from_micros)),
                _ => Err(wrong_reply()),
            }
        })
    }

    /// Adds `notes` to those of the node at `address`, and returns them with its listeners. The
    /// default notes change nothing.
    ///
    /// # Errors
    ///
    /// Same as [`status`](Self::status).
    pub fn standby_node(&self, address: &str, notes: Notes) -> Result<Answer<StandbyNode>, Error> {
        self.at_node(address, Duration::MAX, |node, deadline| {
            match admin(node, AdminCall::StandbyNode(notes), deadline)? {
                (header, AdminReply::StandbyNode(report)) => Ok(Answer { header, reply: *report }),
                _ => Err(wrong_reply()),
            }
        })
    }

    /// Runs `call` on a new connection to one node, without retries.
    fn at_node<T>(
        &self,
        address: &str,
        max_timeout: Duration,
        call: impl FnOnce(&mut Connection, &Deadline) -> Result<T, ConnectionError>,
    ) -> Result<T, Error> {
        let deadline = Deadline::after(self.options().timeout.min(max_timeout));
        self.connector()
            .greet(address, &deadline)
            .and_then(|connection| self.connector().visit(connection, &deadline, call))
            .map_err(|error| error.at(address, deadline.allowed()))
    }

    /// Returns the status of every configured node. Queries all known addresses in parallel, then
    /// any newly discovered ones, so that unreachable nodes add little delay.
    ///
    /// Nodes of another cluster or timeline have no status, and get no password or token. A client
    /// that has not reached a cluster yet adopts the most common one.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Unavailable`] if no node responds.
    pub fn cluster_status(&mut self) -> Result<ClusterStatus, Error> {
        let deadline = Deadline::after(self.options().timeout);
        let mut survey = Survey::default();
        let mut asked = 0;

        // The second round queries the nodes that the first round has discovered.
        for _ in 0..2 {
            let new = self.endpoints().all()[asked..].to_vec();
            asked += new.len();
            survey.ask_all(self.connector(), &new, &deadline);

            for address in survey.members.values().filter_map(|m| m.client_address.as_ref()) {
                self.session.endpoints.learn(address);
            }
        }

        survey.finish(&deadline)
    }
}

/// Merges the reports of single nodes into a [`ClusterStatus`].
#[derive(Default)]
struct Survey {
    cluster_id: Option<u64>,
    timeline: Option<u64>,
    members: BTreeMap<u64, Member>,
    /// The highest applied index of any node, and the members that this node lists.
    latest: Option<(u64, Vec<u64>)>,
    /// The status of each node that has responded, by node ID.
    alive: BTreeMap<u64, (NodeStatus, Option<Difference>)>,
    /// Why an address has yielded no status.
    silent: BTreeMap<String, Reason>,
    /// Why a node has rejected this client's credentials.
    denial: Option<RpcError>,
}

impl Survey {
    /// Asks the nodes at these addresses. All handshakes come first, because they decide which
    /// nodes may get the credentials.
    fn ask_all(&mut self, connector: &Connector, addresses: &[String], deadline: &Deadline) {
        let for_handshakes = deadline.with_max_silence(NODE_TIMEOUT);
        let greeted = in_parallel(addresses, |address| connector.greet(address, &for_handshakes));
        self.choose_cluster(&connector.pin, &greeted);

        let mut asked = Vec::new();
        let mut connections = Vec::new();
        for (address, connection) in addresses.iter().zip(greeted) {
            if let Some(mismatch) = connection.as_ref().ok().and_then(|node| self.mismatch(node)) {
                self.silent.insert(address.clone(), ConnectionError::from(mismatch).into());
            } else {
                asked.push(address);
                connections.push(connection);
            }
        }

        // A silent node may have used up the deadline, which must not fail those that responded.
        let for_requests = Deadline::after(deadline.allowed()).with_max_silence(NODE_TIMEOUT);
        let reports = in_parallel(connections, |node| connector.visit(node?, &for_requests, ask));
        for (address, report) in asked.into_iter().zip(reports) {
            self.record(address, report);
        }
    }

    /// Decides which cluster and timeline the result describes, unless an earlier round has.
    fn choose_cluster(&mut self, pin: &ClusterPin, nodes: &[Result<Connection, ConnectionError>]) {
        let nodes = nodes.iter().flatten();
        let ids: Vec<u64> = nodes.clone().map(|node| node.welcome().cluster_id).collect();
        let pinned = pin.cluster_id().filter(|id| ids.contains(id));
        self.cluster_id = self.cluster_id.or(pinned).or(most_common(&ids));
        let Some(cluster_id) = self.cluster_id else { return };

        let own = nodes.filter(|node| node.welcome().cluster_id == cluster_id);
        let timelines: Vec<u64> = own.filter_map(Connection::timeline).collect();
        let pinned = pin.timeline().filter(|_| pin.cluster_id() == Some(cluster_id));
        self.timeline = self.timeline.or(pinned).or(most_common(&timelines));

        if self.timeline.is_some() {
            // The status of a cluster with another id is reported too, and changes no pin.
            let _ = pin.admit(cluster_id, self.timeline);
        }
    }

    /// Returns why a node is left out of the result, and warns of another cluster ID.
    fn mismatch(&self, node: &Connection) -> Option<Mismatch> {
        let expected = self.cluster_id?;
        let found = node.welcome().cluster_id;
        if found != expected {
            warn!(
                "ignoring the node at {}: it belongs to cluster {found:x}, but the others belong \
                 to {expected:x}",
                node.address()
            );
            return Some(Mismatch::OtherCluster);
        }

        let timeline = node.timeline()?;
        (Some(timeline) != self.timeline).then_some(Mismatch::OtherTimeline)
    }

    fn record(&mut self, address: &str, report: Result<NodeReport, ConnectionError>) {
        let NodeReport { reply, difference } = match report {
            Ok(report) => report,
            Err(error) => {
                self.silent.insert(address.into(), error.clone().into());
                if let ConnectionError::Refused(error) = error
                    && ExitCode::of(&error) == ExitCode::NotPermitted
                {
                    self.denial = Some(error);
                }
                return;
            }
        };

        let applied = reply.node.applied_index;
        if self.latest.as_ref().is_none_or(|(latest, _)| applied > *latest) {
            let listed = reply.members.iter().chain([&reply.node.member]);
            self.latest = Some((applied, listed.map(|member| member.id).collect()));
        }

        for member in reply.members {
            let known = self.members.entry(member.id).or_insert_with(|| member.clone());
            // A node learns the client addresses of the others from their messages, so one report
            // can lack an address that another one has.
            known.client_address = known.client_address.take().or(member.client_address);
        }
        self.members.entry(reply.node.member.id).or_insert_with(|| reply.node.member.clone());
        self.alive.insert(reply.node.member.id, (reply.node, difference));
    }

    fn finish(mut self, deadline: &Deadline) -> Result<ClusterStatus, Error> {
        let Some(cluster_id) = self.cluster_id.filter(|_| !self.alive.is_empty()) else {
            if let Some(denial) = self.denial {
                return Err(Error::Server(denial));
            }
            // A waiting node explains more than a silent one, and may be waiting for that one.
            let best = self.silent.into_iter().min_by_key(|(_, why)| why.waits_for().is_none());
            let (address, reason) = best.unwrap_or_default();
            let reason = reason.with_hint();
            let waited = deadline.allowed().min(NODE_TIMEOUT);
            return Err(Error::Unavailable { waited, address, reason });
        };

        // A node that is behind lists members that have left, and a removed one lists itself.
        let (_, current) = self.latest.unwrap_or_default();
        self.members.retain(|id, _| current.contains(id));

        let mut nodes = Vec::new();
        for member in self.members.into_values() {
            if let Some((status, difference)) = self.alive.remove(&member.id) {
                nodes.push(NodeRow { member, status: Ok(status), difference });
                continue;
            }

            let address = member.client_address.as_ref();
            let reason = match address.and_then(|address| self.silent.get(address)) {
                Some(reason) => reason.clone(),
                None => "its client address is unknown".to_owned().into(),
            };
            nodes.push(NodeRow { member, status: Err(reason), difference: None });
        }
        Ok(ClusterStatus { cluster_id, nodes })
    }
}

/// Returns the most common ID, or the first one in a tie.
fn most_common(ids: &[u64]) -> Option<u64> {
    let count = |id: &u64| ids.iter().filter(|other| *other == id).count();
    // `max_by_key` returns the last maximum.
    ids.iter().copied().rev().max_by_key(count)
}

/// Runs `call` with a thread for each node. [`Endpoints`] limits their number.
///
/// [`Endpoints`]: crate::endpoints::Endpoints
fn in_parallel<N: Send, T: Send>(
    nodes: impl IntoIterator<Item = N>,
    call: impl Fn(N) -> Result<T, ConnectionError> + Sync,
) -> Vec<Result<T, ConnectionError>> {
    let call = &call;
    thread::scope(|scope| {
        let threads: Vec<_> =
            nodes.into_iter().map(|node| scope.spawn(move || call(node))).collect();

        let panicked = |_| Err(ConnectionError::Lost("the thread panicked".into()));
        threads.into_iter().map(|thread| thread.join().unwrap_or_else(panicked)).collect()
    })
}

/// What a node says about itself.
struct NodeReport {
    reply: StatusReply,
    /// The difference to the state of other nodes.
    difference: Option<Difference>,
}

fn ask(connection: &mut Connection, deadline: &Deadline) -> Result<NodeReport, ConnectionError> {
    let reply = status(connection, deadline)?.reply;

    let difference = match digests(connection, deadline) {
        Ok(response) => response.reply.difference,
        // Only root may read the digests, but other users still get the status.
        Err(ConnectionError::Refused(error)) if ExitCode::of(&error) == ExitCode::NotPermitted => {
            None
        }
        Err(error) => return Err(error),
    };

    Ok(NodeReport { reply, difference })
}

fn digests(
    connection: &mut Connection,
    deadline: &Deadline,
) -> Result<Answer<DigestsReply>, ConnectionError> {
    match connection.call(Rpc::Digests, deadline)? {
        Answer { header, reply: RpcReply::Digests(reply) } => Ok(Answer { header, reply }),
        _ => Err(wrong_reply()),
    }
}

fn admin(
    connection: &mut Connection,
    call: AdminCall,
    deadline: &Deadline,
) -> Result<(Header, AdminReply), ConnectionError> {
    match connection.call(Rpc::Admin(call), deadline)? {
        Answer { header, reply: RpcReply::Admin(reply) } => Ok((header, *reply)),
        _ => Err(wrong_reply()),
    }
}

fn status(
    node: &mut Connection,
    deadline: &Deadline,
) -> Result<Answer<StatusReply>, ConnectionError> {
    match node.call(Rpc::Status, deadline)? {
        Answer { header, reply: RpcReply::Status(reply) } => Ok(Answer { header, reply }),
        _ => Err(wrong_reply()),
    }
}

fn wrong_reply() -> ConnectionError {
    ConnectionError::Foreign(WRONG_REPLY.into())
}

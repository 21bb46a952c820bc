//! The simulated clients, and the life cycle of each request. `verdicts` checks the responses.
//!
//! The *ledger* is the reference model against which the simulation checks nodes and responses.

use std::time::Duration;

use kv_node::reply::Reply;
use kv_proto::auth::AuthReply;
use kv_proto::{AdminReply, Caller, Consistency, Revision, RpcError, RpcReply, RpcResult};
use kv_store::Applied;
use raft_core::{NodeId, Time};

use super::driver_mutations::DriverMutation;
use super::entrance::{CONNECTION, Relayed, Route};
use super::plan::Plan;
use super::read::{Read, Selection};
use super::request::ClientRequest;
use super::schedule::ScheduledEvent;
use super::users::{Sender, UserChange};
use super::world::World;
use crate::node::index_of;
use crate::rng::Rng;
use crate::violation::{Checked, Violation, check};

/// How long a client keeps waiting after the timeout of its request.
const GRACE: Duration = Duration::from_secs(1);

/// All clients, and every request that they have sent.
#[derive(Debug)]
pub(super) struct Clients {
    rng: Rng,
    asked: Vec<Asked>,
    /// Where each client believes the leader to be.
    leaders: Vec<Option<usize>>,
    /// The next page of each client's list, with the request for the last one.
    lists: Vec<Option<(Read, usize)>>,
}

/// A request that was sent, with the circumstances that its response is checked against.
#[derive(Clone, Debug)]
pub(super) struct Asked {
    pub(super) number: usize,
    pub(super) what: ClientRequest,
    pub(super) user: u8,
    pub(super) sender: Sender,
    /// The number of the state of the permissions when the request was sent.
    pub(super) rights: usize,
    /// The revision of its node at that time.
    pub(super) base: Revision,
    /// The feature level that its node had to know at that time.
    pub(super) level: u32,
    /// The client that waits for the response, if any.
    client: Option<usize>,
    /// The index and the incarnation of the node that handles the request.
    pub(super) at: usize,
    pub(super) start: u64,
    relayed: Option<Relayed>,
    /// The step at which the node must have begun to keep its revision, if it continues a list.
    pub(super) pinned_since: Option<u64>,
    /// The step at which the request was sent.
    pub(super) invoked: u64,
    /// The time at which the request was sent.
    pub(super) since: Time,
    pub(super) timeout: Duration,
    fate: Fate,
}

/// The request that a client has chosen to send next.
struct NextRequest {
    /// The index of the node.
    at: usize,
    user: u8,
    what: ClientRequest,
    /// See [`Asked::pinned_since`].
    pinned_since: Option<u64>,
}

/// What has become of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// There is no response yet.
    Open,
    /// The request has succeeded.
    Answered,
    /// The store has executed the request, and returned an error.
    Failed,
    /// The request was rejected: it has not taken effect, and never will.
    Refused,
    /// The server has reported an unknown outcome, or has crashed.
    Unknown,
}

impl Clients {
    pub(super) fn new(plan: &Plan) -> Self {
        let leaders = vec![None; plan.workload.clients];
        let lists = vec![None; plan.workload.clients];
        Self { rng: Rng::new(plan.seed, "clients"), asked: Vec::new(), leaders, lists }
    }

    pub(super) fn count(&self) -> usize {
        self.leaders.len()
    }

    pub(super) fn request_count(&self) -> usize {
        self.asked.len()
    }

    pub(super) fn fate(&self, number: usize) -> Fate {
        self.asked[number].fate
    }

    pub(super) fn timeout(&self, number: usize) -> Duration {
        self.asked[number].timeout
    }

    pub(super) fn open_count(&self) -> usize {
        self.asked.iter().filter(|asked| asked.fate == Fate::Open).count()
    }

    pub(super) fn relay(&mut self, number: usize, relayed: Relayed) {
        self.asked[number].relayed = Some(relayed);
    }
}

impl World {
    /// Schedules a client's next request, after its think time.
    pub(super) fn think(&mut self, client: usize) {
        let think = self.clients.rng.around(self.plan.workload.think);
        self.schedule_after(think, ScheduledEvent::Ask(client));
    }

    /// Lets a client choose and send its next request.
    pub(super) fn ask(&mut self, client: usize) -> Checked {
        if self.recovery.as_ref().is_some_and(|recovery| !recovery.is_loaded()) {
            return Ok(());
        }

        let NextRequest { at, user, what, pinned_since } = self.next_request(client);
        let Some((caller, sender)) = self.identify(at, user)? else {
            self.clients.leaders[client] = None;
            self.think(client);
            return Ok(());
        };

        let timeout = self.plan.workload.timeout;
        let number = self.open(at, (user, sender), what, timeout);
        self.clients.asked[number].client = Some(client);
        self.clients.asked[number].pinned_since = pinned_since;
        self.schedule_after(timeout + GRACE, ScheduledEvent::ClientTimeout(number));

        // Only the node that has served a page keeps the rest of its list.
        let is_page =
            matches!(what, ClientRequest::Read(Read { selection: Selection::Page(_), .. }));
        let is_forwarded =
            !is_page && self.clients.rng.chance(self.plan.workload.forwarded_per_mille);
        let route = if is_forwarded { Route::Forwarded } else { Route::Direct };
        self.send_as(at, caller, number, route)
    }

    /// Continues the client's paginated list, or draws a new request.
    fn next_request(&mut self, client: usize) -> NextRequest {
        if let Some((page, last)) = self.clients.lists[client].take() {
            let Asked { at: node_index, start, user, invoked, .. } = self.clients.asked[last];
            let pinned_since = self.nodes[node_index].runs(start).then_some(invoked);
            return NextRequest {
                at: node_index,
                user,
                what: ClientRequest::Read(page),
                pinned_since,
            };
        }

        let workload = &self.plan.workload;
        let rng = &mut self.clients.rng;
        let any_node = rng.place(self.nodes.len());
        let uses_known_leader = rng.chance(900 - workload.forwarded_per_mille);
        let node_index =
            self.clients.leaders[client].filter(|_| uses_known_leader).unwrap_or(any_node);

        let what = workload.request(rng, self.ledger.copy().revision());
        let is_identified = rng.chance(workload.identified_per_mille);
        let user = self.users.any();
        let what = match self.due_login(user).unwrap_or(what) {
            ClientRequest::Write(change) if is_identified => self.sessions.request(client, change),
            other => other,
        };
        NextRequest { at: node_index, user: what.owner().unwrap_or(user), what, pinned_since: None }
    }

    /// Sends a request to a node, as root or as the owner of the write. Returns the number of the
    /// request, unless the node is down.
    pub(super) fn request_from(
        &mut self,
        node_index: usize,
        what: ClientRequest,
        timeout: Duration,
    ) -> Result<Option<usize>, Violation> {
        if self.nodes[node_index].serving().is_none() {
            return Ok(None);
        }

        let user = what.owner().unwrap_or(0);
        let (caller, sender) = match what {
            ClientRequest::Users(UserChange::Keyring(change)) if change.is_for_nodes() => {
                (Caller::Local, None)
            }
            _ => self.logged_in(user),
        };

        let number = self.open(node_index, (user, sender), what, timeout);
        self.send_as(node_index, caller, number, Route::Direct)?;
        Ok(Some(number))
    }

    /// Records a new request, and returns its number.
    fn open(
        &mut self,
        node_index: usize,
        (user, sender): (u8, Sender),
        what: ClientRequest,
        timeout: Duration,
    ) -> usize {
        let number = self.clients.asked.len();
        let call = what.call(number as u64, &self.mirrors);
        self.ledger.open(number, what, call, sender, self.now);

        self.clients.asked.push(Asked {
            number,
            what,
            user,
            sender,
            rights: self.ledger.rights().number(),
            base: self.revision_of(node_index),
            level: self.level_known_at(node_index),
            client: None,
            at: node_index,
            start: self.nodes[node_index].starts,
            relayed: None,
            pinned_since: None,
            invoked: self.steps,
            since: self.now,
            timeout,
            fate: Fate::Open,
        });

        self.note(|| format!("#{number} asks node {} for {what:?} as {sender:?}", node_index + 1));
        number
    }

    /// Returns the feature level that a node must know of. Only the current leader has to know the
    /// cluster's: clients retry what another node rejects for its outdated one.
    fn level_known_at(&self, node_index: usize) -> u32 {
        let committed = self.ledger.copy().position().term;
        let non_leader = self.nodes[node_index]
            .serving()
            .filter(|process| !process.leads || process.replica.raft().term().get() < committed);

        let store = non_leader.map_or(self.ledger.copy(), |process| process.applier.store());
        store.cluster().feature_level
    }

    pub(super) fn revision_of(&self, node_index: usize) -> Revision {
        self.nodes[node_index]
            .process
            .as_ref()
            .map_or(Revision::ZERO, |it| it.applier.store().revision())
    }

    fn send_as(
        &mut self,
        node_index: usize,
        caller: Caller,
        number: usize,
        route: Route,
    ) -> Checked {
        let mut what = self.clients.asked[number].what;
        if self.plan.has(DriverMutation::StaleRead)
            && let ClientRequest::Read(read) = &mut what
        {
            read.consistency = Consistency::Stale;
        }
        self.send_request(node_index, caller, number, what, route)
    }

    /// Lets a client stop waiting. Its request may still get a response.
    pub(super) fn time_out(&mut self, number: usize) {
        if let Some(client) = self.clients.asked[number].client.take() {
            self.tally.reach("answers not waited for");
            self.clients.leaders[client] = None;
            self.think(client);
        }
    }

    /// Checks a node's response, and passes it to the client.
    pub(super) fn handle_response(
        &mut self,
        node_index: usize,
        Reply { request_id, result }: Reply,
    ) -> Checked {
        if request_id.connection != CONNECTION {
            return Ok(());
        }

        let number = usize::try_from(request_id.request).unwrap_or(usize::MAX);
        self.note(|| format!("#{number} node {} answers {}", node_index + 1, brief(&result)));

        let asked = self.clients.asked.get(number).cloned();
        let asked = asked
            .filter(|asked| asked.at == node_index && asked.start == self.nodes[node_index].starts);
        let asked = asked.ok_or_else(|| Violation {
            rule: "an answer belongs to a request",
            detail: format!("node {} answers #{number}", node_index + 1),
        })?;
        check(asked.fate == Fate::Open, "a request is answered once", || {
            format!("#{number} is answered with {result:?}, and was {:?}", asked.fate)
        })?;

        // After a redirect, the request is forwarded, or the client tries that leader next.
        let mut hint = None;
        if let Err(RpcError::NotLeader { leader, client_address }) = &result {
            self.check_redirect(*leader, client_address.as_ref())?;
            let to = index_of(NodeId::new(*leader));
            let is_reachable = self.nodes[to].serving().is_some()
                && self.network.delivers((node_index, to), self.now);
            if let Some(relayed) = asked.relayed.as_ref().filter(|_| is_reachable) {
                self.tally.reach("requests forwarded");
                let moved = &mut self.clients.asked[number];
                moved.at = to;
                moved.start = self.nodes[to].starts;
                moved.relayed = None;
                return self.forward((node_index, to), number, relayed);
            }
            hint = Some(to);
        }

        let revision = result.as_ref().map_or(Revision::ZERO, |(header, _)| header.revision);
        let response = Applied { revision, result: result.map(|(_, reply)| reply) };
        let fate = self.check_response(&asked, &response)?;
        self.ledger.close(number, fate)?;
        self.learn(&asked, response);
        self.clients.asked[number].fate = fate;

        if let Some(client) = self.clients.asked[number].client.take() {
            // A client stays with a node whose store has executed its request.
            let works = matches!(fate, Fate::Answered | Fate::Failed);
            self.clients.leaders[client] = hint.or(works.then_some(node_index));
            self.think(client);
        }
        Ok(())
    }

    /// Updates the client's session, login and list from a response.
    fn learn(&mut self, asked: &Asked, Applied { revision, result }: Applied) {
        if let ClientRequest::Identified(write) | ClientRequest::Outcome(write) = asked.what {
            self.sessions.observe(&write.identity, &result);
        }

        match (asked.what, result, asked.client) {
            (_, Err(error), _) if error.needs_login() => {
                self.users.log_out(asked.user, asked.sender);
            }
            (ClientRequest::Login { user, password }, Ok(RpcReply::Admin(reply)), _) => {
                if let AdminReply::Auth(AuthReply::LoggedIn { token, principal }) = *reply {
                    self.users.log_in(asked, (user, password), (token, principal), self.now);
                }
            }
            (ClientRequest::Time, Ok(RpcReply::Time(time)), Some(client)) => {
                self.sessions.learn_time(client, time);
            }
            (ClientRequest::Read(read), Ok(RpcReply::Range(reply)), Some(client)) => {
                let page = read.next_page(revision, &reply);
                self.clients.lists[client] = page.map(|page| (page, asked.number));
            }
            _ => {}
        }
    }

    /// Checks that a server has responded to every request before it shut down. Logins are exempt,
    /// because waiting for their throttle would delay the shutdown.
    pub(super) fn check_no_request_open(&mut self, node_index: usize) -> Checked {
        let start = self.nodes[node_index].starts;
        let asked =
            self.clients.asked.iter().filter(|it| !matches!(it.what, ClientRequest::Login { .. }));
        let open =
            asked.filter(|it| it.at == node_index && it.start == start && it.fate == Fate::Open);
        let open: Vec<_> = open.map(|asked| asked.number).collect();
        check(open.is_empty(), "a server that stops has answered everybody", || {
            format!("node {} has not answered {open:?}", node_index + 1)
        })
    }

    /// Marks the outcomes of the pending requests of a process that has exited as unknown.
    pub(super) fn forget_requests(&mut self, node_index: usize, start: u64) -> Checked {
        let mut free = Vec::new();
        for asked in &mut self.clients.asked {
            if asked.at == node_index && asked.start == start && asked.fate == Fate::Open {
                asked.fate = Fate::Unknown;
                self.ledger.close(asked.number, Fate::Unknown)?;
                free.extend(asked.client.take());
            }
        }

        for client in free {
            self.clients.leaders[client] = None;
            self.think(client);
        }
        Ok(())
    }
}

/// Describes a result in one short line of the trace.
fn brief(result: &RpcResult) -> String {
    match result {
        Ok((header, reply)) => {
            let mut words = format!("{reply:?}");
            words.truncate(words.floor_char_boundary(120));
            format!("at revision {}: {words}", header.revision)
        }
        Err(error) => format!("{error:?}"),
    }
}

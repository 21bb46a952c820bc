//! [`Survey`]: what a node has heard from the nodes that it has asked, and from those that call it.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::NodeId;

use crate::cluster::clusters;
use crate::decision::Contents;
use crate::former_members::FormerMembers;
use crate::intent::Intent;
use crate::marks::{Marks, Resolution};
use crate::roster::Roster;

/// Callers choose the addresses that they announce, so their number needs a limit.
const MAX_CALLERS: usize = 64;

/// The outcome of an inquiry at one address.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Response {
    /// A node runs there.
    Running(Roster),
    /// A node with an empty data directory, which knows of no cluster.
    New {
        /// Its id.
        id: NodeId,
        /// The cluster that it would found.
        cluster_id: u64,
        /// The hash of its token, or else of its list of founders.
        token: Option<u64>,
    },
    /// A node that is suspended, or has lost its data directory and insists on its cluster.
    Former,
    /// A node that is opening its data directory.
    Starting,
    /// A node that cannot be asked, because its TLS settings do not match those of this one.
    Secured,
    /// The connection was refused, failed, or timed out.
    Silence,
    /// A node that has lost its data directory, and does not insist on a particular cluster.
    Emptied,
}

impl Response {
    /// Returns what a node that does not run yet tells others.
    pub fn before_start(intent: &Intent, contents: Contents, marks: &Marks) -> Self {
        match contents {
            // Empty founders must not count it as new, and elect a leader without its data.
            Contents::Empty if intent.is_restored => Self::Starting,
            Contents::Empty if !intent.rejoins && marks.former.is_none() => {
                if intent.is_held_by_record(marks) {
                    return Self::Emptied;
                }
                let token = intent.founding_token();
                Self::New { id: intent.id, cluster_id: intent.cluster_id, token }
            }
            Contents::Empty if may_forget(intent, marks) => Self::Emptied,
            Contents::Empty | Contents::Superseded { .. } | Contents::SupersededByRecovery => {
                Self::Former
            }
            Contents::Log { .. } | Contents::Convertible => Self::Starting,
        }
    }
}

/// Returns false if the operator wants the node to rejoin, or wants to be asked.
pub(crate) fn may_forget(intent: &Intent, marks: &Marks) -> bool {
    intent.may_rejoin && !intent.rejoins && marks.resolution != Some(Resolution::Rejoin)
}

/// A node that has tried to connect to this one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Caller {
    /// The address that it has announced. Empty if its network has no discovery.
    pub address: String,
    /// The member that it expects here. `None` if a restored cluster is looking for its members.
    pub to: Option<NodeId>,
    /// False if its log is known to be empty.
    pub has_entries: bool,
    /// The caller uses TLS, and this node does not. Then only its IP address is known.
    pub is_secured: bool,
}

impl Caller {
    /// Creates a caller.
    pub fn new(address: impl Into<String>, to: Option<NodeId>, has_entries: bool) -> Self {
        Self { address: address.into(), to, has_entries, is_secured: false }
    }

    /// Creates a caller that has begun a TLS handshake with a node that has no certificate.
    pub fn secured(ip: impl Into<String>) -> Self {
        Self { is_secured: true, ..Self::new(ip, None, true) }
    }
}

/// The evidence for a decision. It is collected in rounds: ask all [`addresses`](Self::addresses),
/// then [`record`](Self::record) their responses.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// The responses of the last round.
    pub(crate) current: BTreeMap<String, Response>,
    /// The last sign of an existing cluster at each address. Only another response from there
    /// replaces it: silence is not permission.
    pub(crate) evidence: BTreeMap<String, Response>,
    pub(crate) callers: BTreeMap<String, Caller>,
    pub(crate) has_listened: bool,
}

impl Survey {
    /// Returns the addresses to ask in the next round.
    pub fn addresses(&self, intent: &Intent, marks: &Marks) -> BTreeSet<String> {
        let mut addresses: BTreeSet<&String> = intent.listed.values().collect();
        addresses.extend(self.callers.keys());
        addresses.extend(self.evidence.keys());
        addresses.extend(marks.former.iter().map(|former| &former.source));
        addresses.extend(marks.members_of_former().into_iter().flat_map(FormerMembers::addresses));

        // The flags name the members of long ago. One that has joined since may have the highest
        // term, or be the only one that has met this node.
        let clusters = clusters(intent, marks, self, None);
        // The node's own other addresses are asked too: another process may run there with its id.
        for cluster in clusters.iter().filter(|cluster| cluster.own_member().is_some()) {
            addresses.extend(cluster.source.peers.iter().flat_map(|peer| &peer.addresses));
        }

        let is_other = |it: &&String| !it.is_empty() && Some(*it) != intent.address.as_ref();
        addresses.into_iter().filter(is_other).cloned().collect()
    }

    /// Records the responses of one round.
    pub fn record(&mut self, responses: impl IntoIterator<Item = (String, Response)>) {
        self.current = responses.into_iter().collect();

        for (address, response) in &self.current {
            let is_evidence = match response {
                Response::Silence | Response::Starting => continue,
                Response::Running(roster) => roster.has_history(),
                Response::Former | Response::Emptied | Response::Secured => true,
                Response::New { .. } => false,
            };
            if is_evidence {
                self.evidence.insert(address.clone(), response.clone());
            } else {
                self.evidence.remove(address);
            }

            // A node's response says more than its call. If another process has the address by now,
            // the call must not count against this node for ever.
            if let Some(caller) = self.callers.get_mut(address) {
                caller.has_entries = false;
            }
        }
    }

    /// Records a call.
    pub fn note_caller(&mut self, caller: Caller) {
        if self.callers.len() < MAX_CALLERS || self.callers.contains_key(&caller.address) {
            self.callers.insert(caller.address.clone(), caller);
        }
    }

    /// Records that any running member has had the time to call this node.
    pub fn finish_listening(&mut self) {
        self.has_listened = true;
    }

    /// Returns the response at each address, or the last evidence if it is silent now. The flag is
    /// true for a response of the last round.
    pub(crate) fn latest(&self) -> impl Iterator<Item = (&String, &Response, bool)> {
        let has_responded =
            |address: &String| self.current.get(address).is_some_and(|it| *it != Response::Silence);
        let current = self.current.iter().filter(move |(address, _)| has_responded(address));
        let earlier = self.evidence.iter().filter(move |(address, _)| !has_responded(address));
        current.map(|(at, it)| (at, it, true)).chain(earlier.map(|(at, it)| (at, it, false)))
    }
}

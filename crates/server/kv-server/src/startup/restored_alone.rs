//! The first start of a restored node, which must not become a second cluster.
//!
//! Members that are restored with different lists become separate clusters, and a node that lists
//! only itself needs no vote to serve. `kv-server restore`, and the conversion of what `etcdutl`
//! has restored, therefore leave a [record](RestoredAlone). Until the node removes it, the node
//! waits while one of these rules applies, unless the operator confirms the start:
//!
//! 1. The node is its cluster's only member, and a further node in its flags has not reported that
//!    it is empty. Such flags are correct if the others will join, as in the Helm chart.
//! 2. A node in the flags, a member of the restore or of the snapshot, or a caller serves a cluster
//!    without this node. That *rival* must then report that it is empty or a member, even after a
//!    restart of either node.
//! 3. The node is the only member, and one of those nodes is starting, or still serves the old
//!    cluster. Several members need no such rule: their majority leaves none for the old cluster.
//!
//! The Raft port responds meanwhile, so of two concurrent starts, at least one notices the other.
//!
//! What this does not do: it finds no node that the flags, the snapshot and the callers all omit,
//! and it stops no node that serves already.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use std::{io, thread};

use addresses::Address;
use kv_data_dir::names::RESTORED_ALONE;
use kv_data_dir::restored_alone::RestoredAlone;
use kv_node::members::Members;
use raft_driver::lifecycle::Markers;
use raft_lifecycle::{Response, Roster};
use raft_net_tcp::{Reception, RequestsError, inquire_all};
use raft_storage::Tree;

use super::takeover::layout;
use super::{RaftPort, StartError, Waiting};
use crate::config::Settings;

/// The pause between two rounds of inquiries.
const ROUND_PAUSE: Duration = Duration::from_millis(200);

/// The minimum timeout of each step of an inquiry, so that a slow node is not taken for absent.
const MIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Callers choose the addresses that they announce, so their number needs a limit.
const MAX_NODES: usize = 64;

/// What an inquiry shows about another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Finding {
    /// It is empty, suspended, or in this node's cluster.
    Harmless,
    Silent,
    /// It has data, but no majority.
    NotServing,
    /// It is opening its data, or has another CA.
    Starting,
    /// It serves a cluster that has a member at this node's address.
    ServesWithThisNode,
    ServesWithoutThisNode,
}

/// Returns when a start cannot split the cluster. `own_address` is the one in the flags: a restore
/// without flags records another one.
pub(super) fn check(
    settings: &Settings,
    own_address: &Address,
    port: RaftPort,
    waiting: &mut Waiting<'_>,
) -> Result<RaftPort, StartError> {
    let dir = Tree::new(&settings.data_dir);
    // If the directory cannot be read, opening the log fails and reports that.
    if !dir.has(RESTORED_ALONE) {
        return Ok(port);
    }

    // Version 0.2.0 leaves the file in place, and may have added members since the restore.
    let has_grown = Markers::on(&dir).has_met_others();
    let port = if has_grown || settings.etcd.force_new_cluster {
        port
    } else {
        // The inquirer keeps its callers to itself. The listener stays open.
        let RaftPort { listener, inquirer } = port;
        drop(inquirer);

        let reception = Reception::start(&listener, settings.tls.security(), Response::Starting)?;
        FirstStart::new(settings, own_address).wait(&reception, waiting)?;
        drop(reception);
        RaftPort::on(listener, settings)?
    };

    dir.remove_file(RESTORED_ALONE).and_then(|()| dir.sync()).map_err(io::Error::from)?;
    Ok(port)
}

struct FirstStart<'a> {
    settings: &'a Settings,
    own_address: String,
    is_alone: bool,
    /// The Raft addresses of the other nodes in the flags.
    listed: BTreeSet<String>,
}

impl<'a> FirstStart<'a> {
    fn new(settings: &'a Settings, own_address: &Address) -> Self {
        let listed = settings.listed.iter().flat_map(Members::iter).map(|(_, address)| address);
        let in_flags = listed.chain(&settings.initial_peers).chain(&settings.contacts);
        let listed = in_flags.filter(|it| *it != own_address).map(Address::to_string).collect();

        let is_alone = settings.members.iter().count() == 1;
        Self { settings, own_address: own_address.to_string(), is_alone, listed }
    }

    fn wait(&self, reception: &Reception, waiting: &mut Waiting<'_>) -> Result<(), StartError> {
        let settings = self.settings;
        let timing = raft_driver::lifecycle::network_timing(settings.timing.heartbeat_interval);
        let timeout = timing.connect_timeout.max(MIN_TIMEOUT);
        // Running members redial a missing one with pauses, so listen for several such pauses.
        let listened_at = Instant::now() + 3 * timing.backoff_max;

        let mut nodes = self.known_nodes(&self.record()?);
        loop {
            let has_listened = !self.is_alone || Instant::now() >= listened_at;
            let callers = reception.take_callers().into_iter().filter(|it| it.has_entries);
            let callers = callers.map(|it| it.address).filter(|address| !address.is_empty());
            nodes.extend(callers.take(MAX_NODES.saturating_sub(nodes.len())));
            nodes.remove(&self.own_address);

            let responses = inquire_all(nodes.clone(), &settings.tls.security(), timeout);
            let mut record = self.record()?;
            if record.is_confirmed {
                return Ok(());
            }

            let mut obstacles = Vec::new();
            for address in &nodes {
                let response = responses.iter().find(|(at, _)| at == address);
                let finding = response.map_or(Finding::Silent, |(_, it)| self.interpret(it));

                // A supervisor restarts this node, which must not succeed while the rival restarts.
                if finding == Finding::ServesWithoutThisNode && record.rivals.insert(address.into())
                {
                    record.write(&Tree::new(&settings.data_dir))?;
                }

                let is_awaited = record.rivals.contains(address)
                    || (self.is_alone && self.listed.contains(address));
                let obstacle = obstacle(finding, self.is_alone, is_awaited);
                obstacles.extend(obstacle.map(|why| format!("{address} {why}")));
            }

            if !obstacles.is_empty() {
                waiting.because(&self.explain(&obstacles), Some(settings));
            } else if has_listened {
                return Ok(());
            }
            thread::sleep(ROUND_PAUSE);
        }
    }

    /// Reads the record anew, because the operator may have confirmed, or restored again.
    fn record(&self) -> Result<RestoredAlone, StartError> {
        let dir = &self.settings.data_dir;
        let is_replaced = self.settings.has_etcd_layout()
            && layout::is_replaced(dir, self.settings.etcd_wal_dir.as_deref())?;

        let record = RestoredAlone::read(dir)?.filter(|_| !is_replaced);
        record.ok_or_else(|| format!("{} has changed meanwhile: start again", dir.display()).into())
    }

    /// Returns the Raft addresses of the nodes that may have been restored too.
    fn known_nodes(&self, record: &RestoredAlone) -> BTreeSet<String> {
        let members = self.settings.members.others(self.settings.node_id);
        let mut nodes = self.listed.clone();
        nodes.extend(members.map(|(_, address)| address));
        nodes.extend(record.rivals.iter().cloned());

        // Under kubeadm, no member's flags list the members that were added later. A copy at
        // another address must not contact the original cluster.
        if record.old_members.contains(&self.own_address) {
            nodes.extend(record.old_members.iter().cloned());
        }
        nodes
    }

    fn interpret(&self, response: &Result<Response, RequestsError>) -> Finding {
        match response {
            Ok(Response::New { .. } | Response::Emptied | Response::Former) => Finding::Harmless,
            Ok(Response::Running(roster)) => self.interpret_roster(roster),
            Ok(_) => Finding::Starting,
            // Without --keyring, each restore has created a CA of its own.
            Err(RequestsError::Tls(_)) if self.settings.is_secure() => Finding::Starting,
            Err(_) => Finding::Silent,
        }
    }

    fn interpret_roster(&self, roster: &Roster) -> Finding {
        // A single member shares its cluster id only with an earlier restore that has grown.
        if !self.is_alone && roster.cluster_id == self.settings.members.cluster_id() {
            Finding::Harmless
        } else if !roster.reaches_majority() {
            Finding::NotServing
        } else if roster.peers.iter().any(|peer| peer.addresses.contains(&self.own_address)) {
            Finding::ServesWithThisNode
        } else {
            Finding::ServesWithoutThisNode
        }
    }

    fn explain(&self, obstacles: &[String]) -> String {
        let settings = self.settings;
        let how = if self.is_alone { "as the only member of its cluster" } else { "with others" };
        // With etcd's flags unchanged, an emptied initial member does not join. If the flags list
        // only that member, as kubeadm's first manifest does, it bootstraps an empty cluster.
        let join = if settings.has_etcd_layout() {
            ", with 'etcdctl member add' and --initial-cluster-state=existing"
        } else {
            ""
        };

        format!(
            "this node was restored {how}, and waits because it could serve as a separate \
             cluster: {}. Stop all members, and restore each with the complete member list. Or \
             keep the data of one cluster, which may have accepted writes, and let the other nodes \
             join it with empty data directories{join}. If those nodes are gone or unrelated, run \
             'kv-server resolve {} --separate', on this node only",
            obstacles.join("; "),
            flags::shell_path(&settings.data_dir)
        )
    }
}

/// Returns why another node prevents the start. An awaited node must prove that it is harmless.
fn obstacle(finding: Finding, is_alone: bool, is_awaited: bool) -> Option<&'static str> {
    let (why, applies) = match finding {
        Finding::Harmless => return None,
        Finding::Silent => ("has not reported that it is empty", false),
        Finding::NotServing => ("has data of its own", false),
        Finding::Starting => ("is starting, and may have data of its own", is_alone),
        Finding::ServesWithThisNode => ("serves another cluster", is_alone),
        Finding::ServesWithoutThisNode => ("serves another cluster", true),
    };
    (applies || is_awaited).then_some(why)
}

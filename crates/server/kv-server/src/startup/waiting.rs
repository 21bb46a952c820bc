//! [`Waiting`]: tells probes, clients and the log why a node has not started yet.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, Instant};

use log::warn;
use raft_lifecycle::Reason;

use super::EarlyPorts;
use crate::config::{MemberRecord, Settings};
use crate::output::service_manager;

/// How long a node waits before it logs why, and between two lines with different reasons.
const QUIET_TIME: Duration = Duration::from_secs(1);

/// The time between two lines with the same reason.
const REMINDER_PAUSE: Duration = Duration::from_secs(30);

/// How a node with etcd's flags joins a cluster.
const JOIN_AS_ETCD: &str = "add this node with 'etcdctl member add', and start it with \
    --initial-cluster-state=existing and all members in --initial-cluster";

/// The wait of a starting node. A short wait is normal, so only probes learn of it.
#[derive(Debug)]
pub(crate) struct Waiting<'a> {
    early_ports: &'a EarlyPorts,
    /// When the first reason was noted.
    since: Option<Instant>,
    /// The reason that was logged last, and when.
    logged: Option<(String, Instant)>,
}

impl<'a> Waiting<'a> {
    pub(super) fn new(early_ports: &'a EarlyPorts) -> Self {
        Self { early_ports, since: None, logged: None }
    }

    /// Begins a wait for a reason that the log has already.
    pub(crate) fn after_logging(early_ports: &'a EarlyPorts, why: &str) -> Self {
        Self { early_ports, since: None, logged: Some((why.to_owned(), Instant::now())) }
    }

    /// Returns how long the node has been waiting.
    pub(super) fn elapsed(&self) -> Duration {
        self.since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Returns true if the wait is longer than those of nodes that start together.
    pub(super) fn is_long(&self) -> bool {
        self.elapsed() >= QUIET_TIME
    }

    /// Notes the current reason. With `settings`, clients are told as well.
    pub(crate) fn because(&mut self, why: &str, settings: Option<&Settings>) {
        // A waiting node has no metrics from which `doctor` could learn of a loopback host name.
        let why = &match settings.and_then(|settings| settings.loopback_name.as_ref()) {
            Some(problem) => format!("{why}. Also, {problem}"),
            None => why.to_owned(),
        };

        self.since.get_or_insert_with(Instant::now);

        // The clock is read once, so that the client ports are open when the log has the reason.
        let is_long = self.is_long();
        self.early_ports.wait_for(why, settings.filter(|_| is_long));
        service_manager::report(why);

        let is_due = self.logged.as_ref().is_none_or(|(line, at)| {
            let pause = if line == why { REMINDER_PAUSE } else { QUIET_TIME };
            at.elapsed() >= pause
        });
        if is_due && is_long {
            warn!("{why}");
            service_manager::send_status(why);
            self.logged = Some((why.to_owned(), Instant::now()));
        }
    }
}

/// Explains why an empty node waits, with the remedy. `unresolved` has addresses of its peers.
pub(super) fn explain(reason: &Reason, unresolved: &[String], settings: &Settings) -> String {
    let state = match reason {
        Reason::MembersSilent(_)
        | Reason::NoLeaderWithout
        | Reason::InUse { .. }
        | Reason::WasMember { .. } => "has lost its data directory and is waiting to rejoin",
        _ => "has an empty data directory and is waiting",
    };
    let mut sentences = vec![format!("this node {state}: {reason}")];

    // The usual remedy still follows, because a pod that is down has no name either.
    if !unresolved.is_empty() {
        sentences.push(format!(
            "This node cannot resolve {}: unless those nodes are down, first correct the names or \
             this machine's DNS, which may end the wait",
            unresolved.join(", ")
        ));
    }

    sentences.extend(remedy(reason, settings));
    sentences.join(". ")
}

/// Returns what the operator can do, with the kind of flags that the node was started with.
fn remedy(reason: &Reason, settings: &Settings) -> Option<String> {
    let dir = flags::shell_path(&settings.data_dir);
    let resolve = |flag| format!("'kv-server resolve {dir} --{flag}'");
    let rejoin = if settings.is_secure() {
        "start it with --join and a --join-token from 'kv-cli join-token'".to_owned()
    } else {
        format!("run {}", resolve("rejoin"))
    };
    let separate = resolve("separate");
    let check_volume = format!(
        "If the cluster has run before, check that {dir} is the right directory and that its \
         volume is mounted, and start the other members"
    );
    let has_etcd_flags = settings.has_etcd_layout();

    Some(match reason {
        // etcd's flags have no --cluster, --rejoin, --join or --secure.
        Reason::FoundersSilent(_) if has_etcd_flags => {
            "Start the other initial members, with the same --initial-cluster".into()
        }
        Reason::NoMember { .. } if has_etcd_flags => format!("To join, {JOIN_AS_ETCD}"),
        Reason::Alone if has_etcd_flags => {
            "Add the other members to --initial-cluster, or restore a backup".into()
        }
        Reason::OtherCluster { .. } if has_etcd_flags => format!(
            "To join that cluster, {JOIN_AS_ETCD}. Otherwise correct the list of members, or stop \
             that node and then restart this one"
        ),
        Reason::Secured { .. } if has_etcd_flags => {
            "Give all nodes the same TLS flags. If that node is gone, restart this one".into()
        }

        Reason::FoundersSilent(_) => {
            "Start the other initial members, with the same --cluster".into()
        }
        // The directory only seems to be empty, and a permission in it has no effect either.
        Reason::NoPermission if is_forbidden(&settings.data_dir) => {
            format!("This process may not read {dir}: check the owner of it and of its parents")
        }
        Reason::NoPermission => {
            let takes_init = settings.is_insecure || settings.tls.verifies_clients();
            format!(
                "{check_volume}. To create a new, empty cluster, run {}{}",
                resolve("bootstrap"),
                if takes_init { " or 'kv-cli init'" } else { "" }
            )
        }
        Reason::HasRecord => {
            let record = settings.member_record.as_ref().and_then(MemberRecord::find);
            format!(
                "{check_volume}. If the data is lost, restore a backup. To create a new, empty \
                 cluster, run {} for every initial member, or give all another \
                 --initial-cluster-token{}",
                resolve("bootstrap"),
                record.map_or_default(|file| format!(". The evidence is {}", file.display()))
            )
        }
        Reason::NoClusterToRejoin => {
            format!("Start the other members. If the cluster is gone for good, run {separate}")
        }
        Reason::MembersSilent(_) | Reason::SeatUnconfirmed(_) => format!(
            "Start the others first. If one has lost its data too, or is gone for good, remove it \
             with 'kv-cli member remove' or, without a quorum, run 'kv-server recover' on a node \
             that has the data. If their cluster is a leftover, stop it and run {separate}"
        ),
        Reason::NoLeaderWithout => "Put this node's volume back, or let the other members catch \
            up: 'kv-cli status' shows a full disk. Otherwise run 'kv-server recover' on the node \
            with the most data, or restore a backup"
            .into(),
        Reason::RejoinUnconfirmed => format!(
            "Check that {dir} is the right directory, and that its volume is mounted. If the data \
             is lost, run {}. If the whole cluster is gone for good, run {separate}",
            resolve("rejoin")
        ),
        Reason::RestoredMinority { .. } => format!(
            "If this node has run since the restore, check that {dir} is the right directory and \
             that its volume is mounted. Otherwise start the other restored members, or {rejoin}"
        ),
        Reason::InUse { .. } => "Stop that process, or give this node its own ID".into(),
        Reason::NoMember { .. } => {
            "To add it as a new member, run 'kv-cli member add ADDRESS', and start it with --join"
                .into()
        }
        Reason::Alone => "Add --join with the address of a member, or restore a backup".into(),
        Reason::WasMember { .. } => format!(
            "Start that cluster, or stop this node and put its volume back. If the cluster is \
             gone for good, {separate} makes this node a new one"
        ),
        Reason::OtherCluster { address, .. } => format!(
            "To become a member of that cluster, start this node with --join {address}. Otherwise \
             correct the list of members, or stop that node and then restart this one"
        ),
        Reason::Claimed { .. } => {
            format!("If it is that member, {rejoin}. If that cluster is unrelated, run {separate}")
        }
        Reason::TwoClusters(_) => "Stop the nodes of the unwanted one".into(),
        Reason::TwoDirectories(_) => "Stop the one whose directory was replaced".into(),
        Reason::PeerWasMember { .. } => {
            "Start the members that have the data. That node's log says more".into()
        }
        Reason::Secured { .. } => {
            "Give all nodes the same TLS flags. If this node was in a cluster with --secure, put \
             its volume back, or start it with --join and a --join-token from 'kv-cli join-token'. \
             If that node is gone, restart this one"
                .into()
        }
        _ => return None,
    })
}

fn is_forbidden(dir: &Path) -> bool {
    fs::read_dir(dir).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::TcpStream;

    use clap::Parser;
    use raft_core::NodeId;

    use super::*;
    use crate::config::Options;

    #[test]
    fn the_client_port_is_open_when_the_reason_is_logged() {
        let address = kv_testkit::free_address();
        let options = Options::parse_from(["kv-server", "--client-bind", &address]);
        let settings = Settings::try_from(options.node).unwrap();
        let early_ports = EarlyPorts::open(&[]).unwrap();
        let mut waiting = Waiting::new(&early_ports);

        // Without a pause between the calls, the quiet time ends in the middle of a call.
        let reason = "a long reason ".repeat(100);
        while waiting.logged.is_none() {
            waiting.because(&reason, Some(&settings));
        }

        TcpStream::connect(address).unwrap();
    }

    #[test]
    fn native_flags_are_not_suggested_to_a_node_with_etcds_flags() {
        let native = Settings::try_from(Options::parse_from(["kv-server"]).node).unwrap();
        let mut etcd = native.clone();
        etcd.etcd.etcd_layout = true;

        let peer = NodeId::new(2);
        for (reason, flag) in [
            (Reason::FoundersSilent(BTreeMap::new()), " --cluster"),
            (Reason::NoMember { peer }, "--join"),
            (Reason::Alone, "--join"),
            (
                Reason::OtherCluster { peer, address: "b:1".into(), cluster_id: 1, expected: 2 },
                "--join",
            ),
            (Reason::Secured { address: "b:1".into() }, "--join"),
        ] {
            assert!(remedy(&reason, &native).unwrap().contains(flag), "{reason}");
            assert!(!remedy(&reason, &etcd).unwrap().contains(flag), "{reason}");
        }
    }
}

//! [`Waiting`]: tells probes, clients and the log why a node has not started yet.

use std::time::{Duration, Instant};

use log::warn;
use raft_lifecycle::Reason;

use super::EarlyPorts;
use crate::config::Settings;
use crate::output::service_manager;

/// How long a node waits before it logs why, and between two lines with different reasons.
const QUIET_TIME: Duration = Duration::from_secs(1);

/// The time between two lines with the same reason.
const REMINDER_PAUSE: Duration = Duration::from_secs(30);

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
            self.logged = Some((why.to_owned(), Instant::now()));
        }
    }
}

/// Explains why an empty node waits, with the remedy.
pub(super) fn explain(reason: &Reason, settings: &Settings) -> String {
    let dir = flags::shell_path(&settings.data_dir);
    let resolve = |flag| format!("'kv-server resolve {dir} --{flag}'");
    let rejoin = if settings.is_secure() {
        "start it with --join and a --join-token from 'kv-cli join-token'".to_owned()
    } else {
        format!("run {}", resolve("rejoin"))
    };
    let separate = resolve("separate");

    let state = match reason {
        Reason::MembersSilent(_)
        | Reason::NoLeaderWithout
        | Reason::InUse { .. }
        | Reason::WasMember { .. } => "has lost its data directory and is waiting to rejoin",
        _ => "has an empty data directory and is waiting",
    };

    let remedy = match reason {
        Reason::FoundersSilent(_) => "Start all founders with the same list of members. Version \
            0.1.1 and earlier cannot respond: to rejoin their cluster, add --rejoin"
            .into(),
        Reason::NoCluster => {
            "Start the other members or, to found a new cluster, use --bootstrap all".into()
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
        Reason::InUse { .. } => "Stop that process, or give this node its own ID".into(),
        Reason::NoMember { .. } => "To add it as a new member, start it with --join".into(),
        Reason::Alone => "Add --join with the address of a member, or restore a backup".into(),
        Reason::WasMember { .. } => format!(
            "Start that cluster, or stop this node and put its volume back. If the cluster is \
             gone for good, {separate} lets this node found a new one"
        ),
        Reason::OtherCluster { address, .. } => format!(
            "To become a member of that cluster, start this node with --join {address}. Otherwise \
             correct the list of members, or stop that node and then restart this one"
        ),
        Reason::Claimed { .. } => {
            format!("If it is, {rejoin}. If that cluster is unrelated, run {separate}")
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
        _ => return format!("this node {state}: {reason}"),
    };

    format!("this node {state}: {reason}. {remedy}")
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use clap::Parser;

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
}

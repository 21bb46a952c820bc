//! The risks that `doctor` reports beyond the verdict: clocks, disks, limits and certificates.

use std::collections::BTreeSet;
use std::time::Duration;

use kv_client::ClusterStatus;
use kv_client::kv_proto::Setting;
use kv_client::kv_proto::auth::LeaseHolder;
use kv_client::kv_proto::limits::{HIGHEST_REQUEST_BYTES, HIGHEST_TXN_OPS};
use kv_report::{ForeignNode, PortKind, Report, setting_text};

use crate::details::{Details, reports};
use crate::finding::Finding;
use crate::limits::{LimitRow, limit_rows};
use crate::observation::Observation;
use crate::quotas::overcommitted_quotas;
use crate::verdict::Verdict;
use crate::{backup, safety};

/// Clocks that differ by less are fine. The difference includes the delay of a response.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(3);

/// A disk is too slow if one sync in a hundred takes longer, or if such syncs keep it busy.
const SLOW_SYNC: Duration = Duration::from_millis(100);

/// A cluster is unstable if a node loses its leader more often.
const LEADER_LOSSES_PER_DAY: u64 = 5;

/// How long a rejoin is reported. The alert `QuorateNodeRejoined` uses the same period.
const RECENT_REJOIN_HOURS: f64 = 24.0;

/// The ports of a node, each with the way to protect it.
const PORTS: [(PortKind, &str); 2] = [
    (PortKind::Client, "require TLS (--secure or --cert-file), and a login or --trusted-ca-file"),
    (PortKind::Raft, "require TLS (--secure, or --peer-cert-file and --peer-trusted-ca-file)"),
];

/// Finds everything that is wrong: the reasons for the verdict, and then the risks.
pub fn diagnose(seen: &Observation) -> Vec<Finding> {
    let mut findings = Verdict::of(seen).findings;
    findings.extend(limit_rows(seen).iter().filter_map(LimitRow::finding));
    findings.extend(examine(&seen.cluster, &seen.details));
    findings.extend(seen.lease_holders.iter().filter_map(examine_lease_holder));
    findings
}

/// Names a user who has four fifths of the leases that it could get, and is no small one.
fn examine_lease_holder(LeaseHolder { user, leases, limit }: &LeaseHolder) -> Option<Finding> {
    // If the leases have run out, everybody is at its limit.
    const SMALL_LEASES: u64 = 10;
    if *leases < SMALL_LEASES.max(limit - limit / 5) {
        return None;
    }

    let who = user.as_ref().map_or("a deleted user".into(), |it| format!("the user {it:?}"));
    Some(Finding::new(
        None,
        format!("{who} has {leases} leases, and can have {limit}"),
        "if it leaks them, fix its client, and run 'kv-cli lease revoke --all-of USER'",
    ))
}

fn examine(cluster: &ClusterStatus, details: &[Details]) -> Vec<Finding> {
    let mut findings = Vec::new();
    examine_versions(cluster, &mut findings);
    examine_members(cluster, &mut findings);

    for node in details {
        if let Some(report) = node.examined() {
            examine_foreign_nodes(node.id, cluster, report, &mut findings);
            examine_clock(node, &mut findings);
            examine_disk(node.id, report, &mut findings);
            examine_leader_losses(node.id, report, &mut findings);
            examine_capped_flags(node.id, report, &mut findings);
            examine_tls_files(node.id, report, &mut findings);
        }
    }

    examine_settings(details, &mut findings);
    findings.extend(backup::failure(details));
    findings.extend(backup::leak(details));
    findings
}

fn examine_versions(cluster: &ClusterStatus, findings: &mut Vec<Finding>) {
    let up = cluster.nodes.iter().filter_map(|row| row.status.as_ref().ok());
    let versions: BTreeSet<_> = up.map(|node| node.version.as_str()).collect();
    if versions.len() > 1 {
        let versions: Vec<_> = versions.into_iter().collect();
        findings.push(Finding::new(
            None,
            format!("the nodes run different versions: {}", versions.join(", ")),
            "finish the upgrade: new features stay disabled until every node is upgraded",
        ));
    }
}

/// Looks for a second cluster, which may be at none of the endpoints.
fn examine_foreign_nodes(
    id: u64,
    cluster: &ClusterStatus,
    report: &Report,
    findings: &mut Vec<Finding>,
) {
    // The id 0 stands for a peer whose certificate was rejected.
    let (untrusted, identified): (Vec<_>, Vec<_>) =
        report.foreign_nodes.iter().partition(|it| it.id == 0);

    if !untrusted.is_empty() {
        let addresses: Vec<_> = untrusted.into_iter().map(|it| it.address.as_str()).collect();
        // One node bootstraps a secure cluster, so an accidental second cluster has one member.
        let (guess, remedy) = if cluster.nodes.len() == 1 {
            (
                "they may be its original cluster, a later one, or removed members",
                "back up both sides and compare their data; to keep this node's data, stop those \
                 nodes; to keep theirs, stop this node, move its data directory aside, and start \
                 it with --join and a --join-token",
            )
        } else {
            (
                "they were removed, or belong to another cluster",
                "stop them, and keep their data directories; this node's log says why they are \
                 rejected",
            )
        };

        let from = addresses.join(", ");
        let problem = format!(
            "nodes with other certificates have called it in the last minute, from {from}: {guess}"
        );
        findings.push(Finding::new(Some(id), problem, remedy));
    }

    let met =
        identified.iter().map(|ForeignNode { id, address }| format!("node {id} at {address}"));
    let met = met.collect::<Vec<_>>().join(", ");
    if !met.is_empty() {
        findings.push(Finding::new(
            Some(id),
            format!("it has met nodes of another cluster or timeline in the last minute: {met}"),
            "keep the data directories of both sides and compare their data, because either may be \
             the original; then stop the unwanted nodes, or correct their addresses",
        ));
    }
}

fn examine_members(cluster: &ClusterStatus, findings: &mut Vec<Finding>) {
    let (problem, remedy) = match cluster.nodes.len() {
        1 => (
            "with only one node, a disk failure loses all data",
            "add two more nodes: kv-cli member add",
        ),
        2 => (
            "with only two nodes, losing either one causes an outage",
            "add a third node: kv-cli member add",
        ),
        _ => return,
    };
    findings.push(Finding::new(None, problem, remedy));
}

/// Looks for settings without a cluster-wide value, whose flags differ between the nodes.
fn examine_settings(details: &[Details], findings: &mut Vec<Finding>) {
    let is_upgrading = details.iter().any(Details::is_of_earlier_release);

    for &setting in Setting::ALL {
        // The default of 0.5.0 differs, and a stored value would outlast the upgrade.
        if setting == Setting::KeepTime && is_upgrading {
            continue;
        }

        let all = details.iter().filter_map(|it| it.settings.as_ref());
        let values: BTreeSet<_> = all.map(|it| it.limit(setting)).collect();

        // These defaults follow each machine's memory.
        let may_differ = matches!(
            setting,
            Setting::KeepMemory
                | Setting::CacheSize
                | Setting::MaxRequestMemory
                | Setting::MaxAnswerMemory
        );
        if values.len() > 1 && !may_differ {
            let values: Vec<_> = values.iter().map(|it| setting_text(setting, *it)).collect();
            findings.push(Finding::new(
                None,
                format!("the nodes disagree on --{setting}: {}", values.join(", ")),
                format!("set a cluster-wide value: kv-cli config set {setting} VALUE"),
            ));
        }
    }
}

/// Looks for flags that promise applications more than the node accepts.
fn examine_capped_flags(id: u64, report: &Report, findings: &mut Vec<Finding>) {
    let maximums =
        [(Setting::MaxRequestBytes, HIGHEST_REQUEST_BYTES), (Setting::MaxTxnOps, HIGHEST_TXN_OPS)];
    for (flag, maximum) in maximums {
        if report.capped_flags.iter().any(|it| it == flag.name()) {
            findings.push(Finding::new(
                Some(id),
                format!("--{flag} exceeds the maximum of {maximum}, so larger requests fail"),
                format!("check that your applications need no more, and set --{flag}={maximum}"),
            ));
        }
    }
}

/// Finds risks that may be intended, and are therefore no failure.
pub fn warnings(seen: &Observation) -> Vec<Finding> {
    let mut findings = warnings_of_nodes(&seen.details);
    findings.extend(overcommitted_quotas(seen));
    findings
}

fn warnings_of_nodes(details: &[Details]) -> Vec<Finding> {
    let hidden_ports = details.iter().filter_map(loopback_name);
    let rejoins = details.iter().filter_map(recent_rejoin);
    let backup = backup::warning(details);
    let starts = details.iter().filter_map(catching_up);
    let closed_ports = details.iter().filter_map(local_only);

    let of_nodes = starts.chain(hidden_ports).chain(closed_ports).chain(rejoins);
    let openings = unprotected_ports(details).into_iter().chain(peers_without_host(details));
    of_nodes.chain(backup).chain(openings).chain(safety::differences(details)).collect()
}

/// Names the members that the others admit only because they know their data directories.
fn peers_without_host(details: &[Details]) -> Vec<Finding> {
    let peers = reports(details).flat_map(|(_, report)| report.peers_without_host.iter().copied());

    let finding = |id| {
        Finding::new(
            Some(id),
            "warning: clients and nodes share a CA, and the certificate with which the node \
             connects is not valid for its host, so it could not rejoin after losing its data",
            "issue --peer-client-cert-file with the node's advertised host as a subjectAltName, or \
             list the certificate names of all members in --peer-cert-allowed-cn on each; then \
             restart the nodes that you have changed",
        )
    };
    peers.collect::<BTreeSet<u64>>().into_iter().map(finding).collect()
}

fn local_only(node: &Details) -> Option<Finding> {
    let is_local_only = node.examined()?.port(PortKind::Client)?.is_local_only;
    is_local_only.then(|| {
        Finding::new(
            Some(node.id),
            "warning: the node rejects clients on other machines, because it would admit anyone",
            "enable authentication, or restart the node with --trusted-ca-file or --insecure",
        )
    })
}

fn catching_up(node: &Details) -> Option<Finding> {
    let is_catching_up = node.examined()?.is_catching_up;
    is_catching_up.then(|| {
        Finding::new(
            Some(node.id),
            "it has not caught up since its start, and does not serve etcd's clients yet",
            "restart no other node until its /readyz succeeds; if it has no leader, see \
             --wait-for-leader",
        )
    })
}

/// Warns of a port that listens on loopback only because the node's host name resolves to that.
fn loopback_name(node: &Details) -> Option<Finding> {
    let report = node.examined()?;
    let (kind, flag_prefix) = [(PortKind::Raft, "--"), (PortKind::Client, "--client-")]
        .into_iter()
        .find(|(kind, _)| report.port(*kind).is_some_and(|it| it.has_loopback_name))?;
    let port = kind.name();

    Some(Finding::new(
        Some(node.id),
        format!(
            "warning: other machines cannot reach the {port} port, because the node's host name \
             resolves to loopback on its machine"
        ),
        format!(
            "map the name to the machine's network address in /etc/hosts, or set \
             {flag_prefix}bind 0.0.0.0:PORT {flag_prefix}advertise NAME:PORT; then restart the node"
        ),
    ))
}

fn recent_rejoin(node: &Details) -> Option<Finding> {
    let report = node.examined()?;
    let since = Duration::from_secs(report.unix_seconds().abs_diff(report.rejoined_at?));
    let hours = since.as_secs_f64() / 3600.0;
    if hours >= RECENT_REJOIN_HOURS {
        return None;
    }

    let age =
        if hours < 2.0 { format!("{:.0} min", hours * 60.0) } else { format!("{hours:.0} h") };
    Some(Finding::new(
        Some(node.id),
        format!("warning: the node rejoined with an empty data directory {age} ago"),
        "check its volume and --data-dir before you restart any node; if the rejoin was intended, \
         delete the file 'rejoined' in its data directory",
    ))
}

/// Finds ports that the network reaches unprotected.
fn unprotected_ports(details: &[Details]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (id, report) in reports(details) {
        for (kind, remedy) in PORTS {
            if report.port(kind).is_some_and(|it| it.is_unprotected) {
                let port = kind.name();
                findings.push(Finding::new(
                    Some(id),
                    format!("warning: the {port} port is open to anyone on the network"),
                    format!("unless the network is trusted, {remedy}"),
                ));
            }
        }
    }
    findings
}

/// Looks for files that will fail a node's next start.
fn examine_tls_files(id: u64, report: &Report, findings: &mut Vec<Finding>) {
    for port in &report.ports {
        if port.has_invalid_files == Some(true) {
            let port = port.kind.name();
            findings.push(Finding::new(
                Some(id),
                format!("a TLS file of the {port} port is invalid, so the node could not restart"),
                "fix the file that the node's log names; its old contents are still in use",
            ));
        }
    }
}

fn examine_clock(node: &Details, findings: &mut Vec<Finding>) {
    if let Some(offset) = node.clock
        && offset.difference > CLOCK_TOLERANCE
    {
        let seconds = offset.difference.as_secs();
        let direction = if offset.is_ahead { "ahead of" } else { "behind" };
        findings.push(Finding::new(
            Some(node.id),
            format!("the clock is {seconds}s {direction} this machine's"),
            "synchronize the clocks of all machines with NTP",
        ));
    }
}

fn examine_disk(id: u64, report: &Report, findings: &mut Vec<Finding>) {
    let if_slow = |seconds: f64| Some(seconds).filter(|it| *it > SLOW_SYNC.as_secs_f64());
    let p99 = if_slow(report.recent.sync_p99_seconds);
    let sustained = if_slow(report.recent.sustained_sync_seconds);

    let latency = match (p99, sustained) {
        (Some(seconds), _) => format!("p99 is up to {:.0} ms", seconds * 1e3),
        (None, Some(seconds)) => format!("the latest syncs took up to {:.0} ms", seconds * 1e3),
        (None, None) => return,
    };
    findings.push(Finding::new(
        Some(id),
        format!("disk sync latency is high: {latency}"),
        "move the data directory to a faster disk: every write waits for a sync",
    ));
}

fn examine_leader_losses(id: u64, report: &Report, findings: &mut Vec<Finding>) {
    let losses = report.recent.leader_losses;
    if losses > LEADER_LOSSES_PER_DAY {
        findings.push(Finding::new(
            Some(id),
            format!("it has lost its leader {losses} times in a day"),
            "the network or a disk is too slow for the election timeout: see the manual, \
             docs/operate/configure.md#timing",
        ));
    }
}

#[cfg(test)]
mod tests {
    use kv_report::{PortReport, RecentReport};

    use super::*;
    use crate::details::Offset;
    use crate::survey::Survey;

    fn warnings_about(change: impl FnOnce(&mut Report)) -> Vec<String> {
        let cluster = ClusterStatus { cluster_id: 1, nodes: Vec::new() };
        let seen = Observation::new(cluster, Survey::default(), vec![Details::with(1, change)]);
        warnings(&seen).into_iter().map(|it| it.problem).collect()
    }

    #[test]
    fn an_open_port_is_a_warning() {
        let raft = PortReport { kind: PortKind::Raft, is_unprotected: true, ..Default::default() };
        let found = warnings_about(|it| it.ports = vec![PortReport::default(), raft]);

        assert_eq!(found, ["warning: the raft port is open to anyone on the network"]);
    }

    #[test]
    fn quotas_that_exceed_that_of_the_store_are_a_warning() {
        let found = warnings_about(|it| {
            it.store.quota_bytes = Some(1 << 30);
            it.quotas.allotted_bytes = 100 << 30;
        });

        assert!(found[0].ends_with("100.0 GiB, and the quota of the store is 1.0 GiB"));
    }

    #[test]
    fn only_the_recent_syncs_and_elections_count() {
        let count_problems = |sync_p99_seconds, sustained_sync_seconds, leader_losses| {
            let node = Details::with(1, |it| {
                it.raft.leader_changes = 50;
                it.recent =
                    RecentReport { sync_p99_seconds, sustained_sync_seconds, leader_losses };
            });
            examine(&ClusterStatus { cluster_id: 1, nodes: Vec::new() }, &[node]).len()
        };

        assert_eq!(count_problems(0.0, 0.0, 5), 0);
        assert_eq!(count_problems(0.5, 0.0, 6), 2);
        assert_eq!(count_problems(0.0, 0.5, 0), 1);
    }

    #[test]
    fn a_rejoin_is_a_warning_for_a_day() {
        let warning_after = |minutes: u64| {
            let mut found = warnings_about(|it| {
                it.rejoined_at = Some(60);
                it.unix_millis = (1 + minutes) * 60_000;
            });
            found.pop()
        };

        assert!(warning_after(0).unwrap().ends_with("directory 0 min ago"));
        assert!(warning_after(23 * 60).unwrap().ends_with("directory 23 h ago"));
        assert_eq!(warning_after(24 * 60), None);
    }

    #[test]
    fn defaults_that_follow_the_memory_of_each_machine_may_differ() {
        let settings = [
            Setting::KeepMemory,
            Setting::CacheSize,
            Setting::MaxRequestMemory,
            Setting::MaxAnswerMemory,
        ];
        let node = |mib: u64| Details {
            settings: Some(settings.into_iter().map(|it| (it, mib << 20)).collect()),
            ..Details::with(1, |_| {})
        };
        let cluster = ClusterStatus { cluster_id: 1, nodes: Vec::new() };

        let found = examine(&cluster, &[node(242), node(243)]);

        let problems: Vec<_> = found.iter().map(|it| it.problem.as_str()).collect();
        assert!(problems.is_empty(), "{problems:?}");
    }

    #[test]
    fn flags_that_differ_and_a_wrong_clock_are_found() {
        let node = |id, keep_millis, seconds| Details {
            settings: Some([(Setting::KeepTime, keep_millis)].into_iter().collect()),
            clock: Some(Offset { difference: Duration::from_secs(seconds), is_ahead: false }),
            ..Details::with(id, |_| {})
        };
        let cluster = ClusterStatus { cluster_id: 1, nodes: Vec::new() };

        let found = examine(&cluster, &[node(1, 90_000, 1), node(2, 300_000, 9)]);

        let problems: Vec<_> = found.iter().map(|it| (it.node, it.problem.as_str())).collect();
        let clock = (Some(2), "the clock is 9s behind this machine's");
        assert_eq!(problems, [clock, (None, "the nodes disagree on --keep-time: 90s, 5m")]);
    }
}

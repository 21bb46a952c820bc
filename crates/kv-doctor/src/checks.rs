//! The risks that `doctor` reports beyond the verdict: clocks, disks, limits and certificates.

use std::collections::BTreeSet;
use std::time::Duration;

use kv_client::ClusterStatus;
use kv_client::kv_proto::Setting;
use kv_client::kv_proto::limits::{HIGHEST_REQUEST_BYTES, HIGHEST_TXN_OPS};
use kv_report::setting_text;

use crate::finding::Finding;
use crate::limits::{LimitRow, limit_rows};
use crate::metrics::Metrics;
use crate::observation::{Details, Observation};
use crate::verdict::Verdict;
use crate::{backup, safety};

/// Clocks that differ by less are fine. The metrics tell the time in whole seconds.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(3);

/// A disk is too slow if one sync in a hundred takes longer, or if such syncs keep it busy.
const SLOW_SYNC: Duration = Duration::from_millis(100);

/// A cluster is unstable if a node loses its leader more often.
const LEADER_LOSSES_PER_DAY: f64 = 5.0;

/// How long a rejoin is reported. The alert `QuorateNodeRejoined` uses the same period.
const RECENT_REJOIN_HOURS: f64 = 24.0;

/// The ports of a node, each with the way to protect it.
const PORTS: [(&str, &str); 2] = [
    ("client", "require TLS (--secure or --cert-file), and a login or --trusted-ca-file"),
    ("raft", "require TLS (--secure, or --peer-cert-file and --peer-trusted-ca-file)"),
];

/// Finds everything that is wrong: the reasons for the verdict, and then the risks.
pub fn diagnose(seen: &Observation) -> Vec<Finding> {
    let mut findings = Verdict::of(seen).findings;
    findings.extend(limit_rows(seen).iter().filter_map(LimitRow::finding));
    findings.extend(examine(&seen.cluster, &seen.details));
    findings
}

fn examine(cluster: &ClusterStatus, details: &[Details]) -> Vec<Finding> {
    let mut findings = Vec::new();
    examine_versions(cluster, &mut findings);
    examine_members(cluster, &mut findings);

    for node in details {
        if let Some(metrics) = &node.metrics {
            examine_foreign_nodes(node.id, cluster, metrics, &mut findings);
            examine_clock(node, &mut findings);
            examine_disk(node.id, metrics, &mut findings);
            examine_leader_losses(node.id, metrics, &mut findings);
            examine_capped_flags(node.id, metrics, &mut findings);
            examine_tls_files(node.id, metrics, &mut findings);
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
    metrics: &Metrics,
    findings: &mut Vec<Finding>,
) {
    let foreign = metrics.samples().iter().filter_map(|(name, _)| {
        let labels = name.strip_prefix("kv_foreign_node{peer=\"")?.strip_suffix("\"}")?;
        labels.split_once("\",address=\"")
    });
    // The id 0 stands for a peer whose certificate was rejected.
    let (untrusted, identified): (Vec<_>, Vec<_>) = foreign.partition(|(peer, _)| *peer == "0");

    if !untrusted.is_empty() {
        let addresses: Vec<_> = untrusted.into_iter().map(|(_, address)| address).collect();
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

    let met = identified.iter().map(|(peer, address)| format!("node {peer} at {address}"));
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
    let is_upgrading = details.iter().any(safety::has_former_defaults);

    for &setting in Setting::ALL {
        // The upgrade explains this difference, and a stored value would outlast it.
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
fn examine_capped_flags(id: u64, metrics: &Metrics, findings: &mut Vec<Finding>) {
    let maximums =
        [(Setting::MaxRequestBytes, HIGHEST_REQUEST_BYTES), (Setting::MaxTxnOps, HIGHEST_TXN_OPS)];
    for (flag, maximum) in maximums {
        if metrics.number(&format!("kv_flag_capped{{flag=\"{flag}\"}}")).is_some() {
            findings.push(Finding::new(
                Some(id),
                format!("--{flag} exceeds the maximum of {maximum}, so larger requests fail"),
                format!("check that your applications need no more, and set --{flag}={maximum}"),
            ));
        }
    }
}

/// Finds risks that may be intended, and are therefore no failure.
pub fn warnings(details: &[Details]) -> Vec<Finding> {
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
    let samples = details.iter().flat_map(|node| &node.metrics).flat_map(Metrics::samples);
    let peers = samples.filter_map(|(name, _)| {
        let id =
            name.strip_prefix("kv_peer_certificate_lacks_host{peer=\"")?.strip_suffix("\"}")?;
        id.parse().ok()
    });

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
    let is_local_only = of_port(node.metrics.as_ref()?, "kv_port_local_only", "client")? > 0.0;
    is_local_only.then(|| {
        Finding::new(
            Some(node.id),
            "warning: the node rejects clients on other machines, because it would admit anyone",
            "enable authentication, or restart the node with --trusted-ca-file or --insecure",
        )
    })
}

fn catching_up(node: &Details) -> Option<Finding> {
    let is_catching_up = node.metrics.as_ref()?.number("kv_catching_up")? > 0.0;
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
    let metrics = node.metrics.as_ref()?;
    let (port, flag_prefix) = [("raft", "--"), ("client", "--client-")]
        .into_iter()
        .find(|(port, _)| of_port(metrics, "kv_port_loopback_name", port) > Some(0.0))?;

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
    let metrics = node.metrics.as_ref()?;
    let rejoined_at = metrics.number("kv_rejoin_timestamp_seconds")?;
    let hours = (24.0 * metrics.days_until(rejoined_at)?).abs();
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
    for node in details {
        let Some(metrics) = &node.metrics else { continue };

        for (port, remedy) in PORTS {
            if of_port(metrics, "kv_port_unprotected", port) > Some(0.0) {
                findings.push(Finding::new(
                    Some(node.id),
                    format!("warning: the {port} port is open to anyone on the network"),
                    format!("unless the network is trusted, {remedy}"),
                ));
            }
        }
    }
    findings
}

fn of_port(metrics: &Metrics, name: &str, port: &str) -> Option<f64> {
    metrics.number(&format!("{name}{{port=\"{port}\"}}"))
}

/// Looks for files that will fail a node's next start.
fn examine_tls_files(id: u64, metrics: &Metrics, findings: &mut Vec<Finding>) {
    for (port, _) in PORTS {
        if of_port(metrics, "kv_tls_files_invalid", port) > Some(0.0) {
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

fn examine_disk(id: u64, metrics: &Metrics, findings: &mut Vec<Finding>) {
    let if_slow = |seconds: Option<f64>| seconds.filter(|it| *it > SLOW_SYNC.as_secs_f64());
    let p99 = if_slow(metrics.sync_p99_seconds());
    let sustained = if_slow(metrics.number("kv_recent_log_sync_sustained_seconds"));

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

fn examine_leader_losses(id: u64, metrics: &Metrics, findings: &mut Vec<Finding>) {
    if let Some(losses) = metrics.daily_leader_losses()
        && losses > LEADER_LOSSES_PER_DAY
    {
        findings.push(Finding::new(
            Some(id),
            format!("it has lost its leader {losses:.0} times in a day"),
            "the network or a disk is too slow for the election timeout: see the manual, \
             docs/operate/configure.md#timing",
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::Offset;

    #[test]
    fn an_open_port_is_a_warning() {
        let page = "HTTP/1.0 200 OK\r\ndate: Thu, 01 Jan 1970 00:00:00 GMT\r\n\r\n\
                    kv_port_unprotected{port=\"client\"} 0\n\
                    kv_port_unprotected{port=\"raft\"} 1\n";
        let nodes = [Details { metrics: Some(Metrics::parse(page)), ..Details::default() }];
        let problems =
            |found: Vec<Finding>| found.into_iter().map(|it| it.problem).collect::<Vec<_>>();

        let open = "warning: the raft port is open to anyone on the network";
        assert_eq!(problems(warnings(&nodes)), [open]);
    }

    #[test]
    fn the_whole_uptime_counts_only_for_a_node_that_reports_no_recent_window() {
        let count_problems = |page: &str| {
            let metrics = Some(Metrics::new(page, Some(std::time::UNIX_EPOCH)));
            let cluster = ClusterStatus { cluster_id: 1, nodes: Vec::new() };
            examine(&cluster, &[Details { metrics, ..Details::default() }]).len()
        };
        let bad_past = "kv_log_sync_seconds_bucket{le=\"0.5\"} 9\nkv_log_sync_seconds_count 9\n\
                        kv_raft_leader_changes_total 50\nprocess_start_time_seconds 0\n";
        let good_present = "kv_recent_log_sync_p99_seconds 0\nkv_recent_leader_losses 5";
        let bad_present = "kv_recent_log_sync_p99_seconds 0.5\nkv_recent_leader_losses 6";

        assert_eq!(count_problems(&[bad_past, good_present].concat()), 0);
        assert_eq!(count_problems(bad_present), 2);
        assert_eq!(count_problems("kv_recent_log_sync_sustained_seconds 0.5"), 1);
    }

    #[test]
    fn a_rejoin_is_a_warning_for_a_day() {
        let warning_after = |minutes: u64| {
            let clock = std::time::UNIX_EPOCH + Duration::from_mins(1 + minutes);
            let metrics = Metrics::new("kv_rejoin_timestamp_seconds 60", Some(clock));
            let node = Details { metrics: Some(metrics), ..Details::default() };
            warnings(&[node]).pop().map(|warning| warning.problem)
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
            ..Details::default()
        };
        let cluster = ClusterStatus { cluster_id: 1, nodes: Vec::new() };

        let found = examine(&cluster, &[node(242), node(243)]);

        let problems: Vec<_> = found.iter().map(|it| it.problem.as_str()).collect();
        assert!(problems.is_empty(), "{problems:?}");
    }

    #[test]
    fn flags_that_differ_and_a_wrong_clock_are_found() {
        let node = |id, keep_millis, seconds| Details {
            id,
            settings: Some([(Setting::KeepTime, keep_millis)].into_iter().collect()),
            clock: Some(Offset { difference: Duration::from_secs(seconds), is_ahead: false }),
            metrics: Some(Metrics::default()),
        };
        let cluster = ClusterStatus { cluster_id: 1, nodes: Vec::new() };

        let found = examine(&cluster, &[node(1, 90_000, 1), node(2, 300_000, 9)]);

        let problems: Vec<_> = found.iter().map(|it| (it.node, it.problem.as_str())).collect();
        let clock = (Some(2), "the clock is 9s behind this machine's");
        assert_eq!(problems, [clock, (None, "the nodes disagree on --keep-time: 90s, 5m")]);
    }
}

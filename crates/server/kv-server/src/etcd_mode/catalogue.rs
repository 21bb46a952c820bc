//! The flags of etcd 3.4 to 3.7, and what becomes of each. A name that ends with `?` is a switch:
//! it takes a value only after `=`.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// `translate` has code for the flag.
    Translated,
    /// The node has the same flag. It counts if the URLs of this flag have TLS.
    Tls(&'static str),
    /// The flag is accepted, and has no effect for this reason.
    Ignored(&'static str),
    /// The flag is rejected with this reason, unless its value turns it off.
    Rejected(&'static str),
}

use Fate::{Ignored, Rejected, Tls, Translated};

/// The names are separated by spaces.
const FLAGS: &[(Fate, &str)] = &[
    (
        Translated,
        "name data-dir wal-dir config-file listen-client-urls listen-client-http-urls \
         advertise-client-urls listen-peer-urls initial-advertise-peer-urls listen-metrics-urls \
         initial-cluster initial-cluster-state force-new-cluster? heartbeat-interval \
         election-timeout auto-compaction-mode auto-compaction-retention quota-backend-bytes \
         max-txn-ops max-request-bytes max-concurrent-streams auth-token auth-token-ttl cors \
         tls-min-version tls-max-version cipher-suites log-level log-format debug? version? help? \
         initial-cluster-token strict-reconfig-check? auto-rejoin? print-config? check-config? \
         grpc-keepalive-interval watch-progress-notify-interval snapshot-catchup-entries \
         wait-for-leader production?",
    ),
    (
        Tls("listen-client-urls"),
        "cert-file key-file trusted-ca-file client-cert-auth? client-crl-file \
         client-cert-allowed-hostname auto-tls? client-cert-file client-key-file",
    ),
    (
        Tls("listen-peer-urls"),
        "peer-cert-file peer-key-file peer-trusted-ca-file peer-client-cert-auth? peer-crl-file \
         peer-cert-allowed-cn peer-cert-allowed-hostname peer-auto-tls? peer-client-cert-file \
         peer-client-key-file peer-skip-client-san-verification?",
    ),
    (
        Ignored("the storage engine differs from etcd's"),
        "snapshot-count max-snapshots max-wals memory-mlock? \
         backend-bbolt-freelist-type backend-batch-interval backend-batch-limit \
         compaction-batch-limit compaction-sleep-interval bootstrap-defrag-threshold-megabytes",
    ),
    (Ignored("every write is synced"), "unsafe-no-fsync?"),
    (Ignored("the check is always on"), "pre-vote? corrupt-check-time compact-hash-check-time"),
    // Honouring these three would stop clients that released versions serve under the same flags.
    (Ignored("JSON is always served"), "enable-grpc-gateway?"),
    (Ignored("learners have no limit of their own"), "max-learners"),
    (Ignored("clients may reply to a ping at any time"), "grpc-keepalive-timeout"),
    (Ignored("passwords are hashed with cost 10"), "bcrypt-cost"),
    (
        Ignored("the log goes to standard error"),
        "logger log-output log-outputs log-package-levels enable-log-rotation? \
         log-rotation-config-json",
    ),
    (
        Ignored("the node has its own rules for slow requests"),
        "warning-apply-duration warning-unary-request-duration",
    ),
    (Ignored("the gates select parts of etcd's implementation"), "feature-gates"),
    (Ignored("all metrics are always served"), "metrics"),
    (Ignored("there is no Go runtime to profile"), "enable-pprof?"),
    (
        Ignored("a starting node campaigns early, and deposes no leader"),
        "initial-election-tick-advance?",
    ),
    (Ignored("clients may ping at any rate"), "grpc-keepalive-min-time"),
    (
        Ignored("a restarted node can always bind its ports, and never shares them"),
        "socket-reuse-port? socket-reuse-address?",
    ),
    (Ignored("peers detect a dead connection with pings"), "raft-read-timeout raft-write-timeout"),
    (Ignored("self-signed certificates do not expire"), "self-signed-cert-validity"),
    (Ignored("etcd's storage versions do not apply"), "downgrade-check-time"),
    (
        Ignored("no traces are exported"),
        "enable-distributed-tracing? distributed-tracing-address distributed-tracing-service-name \
         distributed-tracing-instance-id distributed-tracing-sampling-rate",
    ),
    (
        Ignored("discovery is not supported"),
        "discovery-fallback discovery-proxy discovery-srv-name discovery-dial-timeout \
         discovery-request-timeout discovery-keepalive-time discovery-keepalive-timeout \
         discovery-insecure-transport? discovery-insecure-skip-tls-verify? discovery-cert \
         discovery-key discovery-cacert discovery-user discovery-password",
    ),
    (
        Ignored("etcd's API v2 is not supported"),
        "v2-deprecation proxy-failure-wait proxy-refresh-interval proxy-dial-timeout \
         proxy-write-timeout proxy-read-timeout",
    ),
    (
        Rejected("discovery is not supported; list the members in --initial-cluster"),
        "discovery discovery-srv discovery-token discovery-endpoints",
    ),
    (Rejected("etcd's API v2 is not supported"), "enable-v2? proxy"),
    (Rejected("the Host header is not checked; require TLS instead"), "host-whitelist"),
];

#[derive(Clone, Copy, Debug)]
pub(super) struct Flag {
    pub(super) name: &'static str,
    pub(super) is_switch: bool,
    pub(super) fate: Fate,
}

impl Flag {
    /// Returns true if this value of the flag says who may connect.
    pub(super) fn restricts_access(self, value: &str) -> bool {
        let name = self.name.trim_start_matches("peer-");
        let is_restriction = matches!(name, "client-cert-auth" | "trusted-ca-file")
            || name.ends_with("crl-file")
            || name.contains("cert-allowed-");
        is_restriction && !matches!(&*value.trim().to_lowercase(), "" | "0" | "false" | "off" | "*")
    }
}

pub(super) fn all() -> impl Iterator<Item = Flag> {
    FLAGS.iter().flat_map(|&(fate, names)| {
        let flag = move |name: &'static str| Flag {
            name: name.trim_end_matches('?'),
            is_switch: name.ends_with('?'),
            fate,
        };
        names.split(' ').map(flag)
    })
}

/// Finds a flag by its name, or by the name that it had while it was experimental.
pub(super) fn find(name: &str) -> Option<Flag> {
    let name = if name == "h" { "help" } else { name.trim_start_matches("experimental-") };
    all().find(|flag| flag.name == name)
}

/// Lists the wanted flags on indented lines.
fn list(is_wanted: impl Fn(Fate) -> bool) -> String {
    const WIDTH: usize = 96;

    let mut text = String::new();
    // The first flag begins a new line.
    let mut column = WIDTH + 1;
    for Flag { name, .. } in all().filter(|flag| is_wanted(flag.fate)) {
        if column + name.len() > WIDTH {
            text.push_str("\n ");
            column = 1;
        }
        text.extend([" --", name]);
        column += name.len() + 3;
    }
    text
}

/// Lists the ignored flags in one paragraph for each reason.
fn list_ignored() -> String {
    let paragraph = |&(fate, _): &(Fate, &str)| {
        let Ignored(why) = fate else { return None };
        Some(format!("\n\nIgnored, because {why}:{}", list(|other| other == fate)))
    };
    FLAGS.iter().filter_map(paragraph).collect()
}

pub(super) fn help() -> String {
    format!(
        "Run a node of Quorate with the flags, ETCD_* variables and configuration file of etcd\n\n\
         Usage: kv-server etcd [FLAGS], or etcd [FLAGS] through a link with that name\n\n\
         --print-config shows the native options that they stand for.\n\n\
         Supported:{}\n\nRejected:{}{}",
        list(|fate| matches!(fate, Translated | Tls(_))),
        list(|fate| matches!(fate, Rejected(_))),
        list_ignored(),
    )
}

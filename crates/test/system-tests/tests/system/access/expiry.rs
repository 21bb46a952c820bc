//! The metrics and `doctor` announce the dates in an operator's TLS files, while calls still work.

use std::time::{Duration, UNIX_EPOCH};

use kv_testkit::http::{get, metrics};
use kv_testkit::{Cluster, free_address, programs, run, wait_for, wait_until};
use rcgen::{BasicConstraints, CertificateParams, IsCa, date_time_ymd};

use crate::pki::{Authority, Pki};

fn expire_in_two_days(params: &mut CertificateParams) {
    let now = date_time_ymd(1970, 1, 1) + UNIX_EPOCH.elapsed().unwrap();
    params.not_after = now + Duration::from_hours(48);
    params.not_before = now - Duration::from_hours(363 * 24);
}

fn expiring_authority(pki: &Pki, name: &str, parent: Option<&Authority>) -> Authority {
    pki.issue_with(name, parent, |params| {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        expire_in_two_days(params);
    })
}

/// A node with `node.crt` and `ca.crt` on both ports.
struct Node {
    cluster: Cluster,
    pki: Pki,
    probes: String,
}

impl Node {
    fn start(pki: Pki) -> Self {
        let probes = free_address();
        pki.write("crl", "");

        let mut flags = vec![
            format!("--metrics-bind={probes}"),
            format!("--client-crl-file={}", pki.path("crl").display()),
        ];
        for (flag, file) in [("cert", "node.crt"), ("key", "node.key"), ("trusted-ca", "ca.crt")] {
            flags.push(format!("--{flag}-file={}", pki.path(file).display()));
            flags.push(format!("--peer-{flag}-file={}", pki.path(file).display()));
        }

        let flags: Vec<_> = flags.iter().map(String::as_str).collect();
        let mut cluster = Cluster::unstarted(1).with_flags(&flags);
        cluster.start_all();
        wait_until("readiness", || get(&probes, "/readyz").0 == 200);
        Self { cluster, pki, probes }
    }

    fn doctor_as(&self, name: &str) -> String {
        let mut command = programs::cli(&[self.cluster.client_address(1)]);
        command.arg("--cacert").arg(self.pki.path("ca.crt"));
        command.arg("--cert").arg(self.pki.path(&format!("{name}.crt")));
        command.arg("--key").arg(self.pki.path(&format!("{name}.key")));
        run(command.arg("doctor")).1
    }

    /// Returns the resource, the port and the subject of each date that raises the alert.
    fn warnings(&self) -> Vec<String> {
        let describe = |line: &str| {
            let label = |name| line.split_once(&format!("{name}=\""))?.1.split('"').next();
            Some([label("resource")?, label("port")?, label("subject")?].join(" "))
        };

        let page = get(&self.probes, "/metrics").1;
        let near = page.lines().filter(|it| it.starts_with("kv_limit_near{") && it.ends_with(" 1"));
        let mut warnings: Vec<_> = near.filter_map(describe).collect();
        warnings.sort();
        warnings
    }

    #[track_caller]
    fn assert_finding(&self, client: &str, finding: &str) {
        let findings = self.doctor_as(client);
        assert!(findings.contains(finding), "{findings}");
    }
}

#[test]
fn a_certificate_is_announced_until_it_is_renewed() {
    let pki = Pki::new();
    let ca = pki.authority("ca", None);
    pki.issue_with("node", Some(&ca), expire_in_two_days);

    let node = Node::start(pki);
    assert_eq!(node.warnings(), ["certificate client node", "certificate raft node"]);
    node.assert_finding("node", "certificate \"node\" of the raft port expires in");

    node.pki.issue("node", &ca);
    wait_until("the renewal", || node.warnings().is_empty());
}

#[test]
fn a_ca_is_announced_and_the_metric_of_certificates_ignores_it() {
    let pki = Pki::new();
    pki.issue("node", &expiring_authority(&pki, "ca", None));

    let node = Node::start(pki);
    assert_eq!(node.warnings(), ["ca client ca", "ca raft ca"]);
    node.assert_finding("node", "CA \"ca\" of the client port expires in");

    let next_year = UNIX_EPOCH.elapsed().unwrap() + Duration::from_hours(365 * 24);
    let expiry = metrics(&node.probes).value("kv_tls_expiry_timestamp_seconds{port=\"client\"}");
    assert!(expiry > next_year.as_secs_f64());
}

#[test]
fn an_intermediate_ca_is_announced() {
    let pki = Pki::new();
    let root = pki.authority("ca", None);
    pki.issue("node", &expiring_authority(&pki, "middle", Some(&root)));
    pki.write("node.crt", pki.read("node.crt") + &pki.read("middle.crt"));

    let node = Node::start(pki);
    assert_eq!(node.warnings(), ["ca client middle", "ca raft middle"]);
    node.assert_finding("node", "CA \"middle\" of the client port expires in");
}

#[test]
fn of_a_fresh_short_lived_chain_only_the_root_is_announced() {
    let pki = Pki::new();
    let now = date_time_ymd(1970, 1, 1) + UNIX_EPOCH.elapsed().unwrap();
    let issue = |name: &str, parent: Option<&Authority>, days: u64| {
        pki.issue_with(name, parent, |params| {
            params.not_before = now - Duration::from_mins(1);
            params.not_after = now + Duration::from_hours(24 * days);
            if name != "node" {
                params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            }
        })
    };
    let root = issue("ca", None, 20);
    let middle = issue("middle", Some(&root), 7);
    issue("node", Some(&middle), 1);
    pki.write("node.crt", pki.read("node.crt") + &pki.read("middle.crt"));

    let node = Node::start(pki);
    assert_eq!(node.warnings(), ["ca client ca", "ca raft ca"]);
    assert!(!node.doctor_as("node").contains("certificate \"node\""));
}

#[test]
fn an_old_ca_in_the_bundle_raises_nothing_until_a_client_uses_it() {
    let pki = Pki::new();
    pki.issue("node", &pki.authority("ca", None));
    pki.issue("alice", &expiring_authority(&pki, "old", None));
    pki.write("ca.crt", pki.read("old.crt") + &pki.read("ca.crt"));

    let node = Node::start(pki);
    assert!(!node.doctor_as("node").contains("expire"));
    assert_eq!(node.warnings(), [""; 0]);

    node.assert_finding("alice", "CA \"old\" of the client port expires in");
    assert_eq!(node.warnings(), ["ca client old"]);
}

#[test]
fn an_overdue_revocation_list_is_reported() {
    let pki = Pki::new();
    let ca = pki.authority("ca", None);
    pki.issue("node", &ca);

    let node = Node::start(pki);
    node.pki.revoke("crl", &ca, &["bob"]);

    let warnings = wait_for("the reload", || Some(node.warnings()).filter(|it| !it.is_empty()));
    assert_eq!(warnings, ["revocation_list client ca"]);
    node.assert_finding("node", "revocation list");
}

//! With no option set, a node gives nothing to another machine, and ignores no protection.

use std::process::Command;

use kv_testkit::programs::{self, server, single_node};
use kv_testkit::{Need, Process, rejected, require, run};

use crate::pki::Pki;

/// The node's address is 192.0.2.7. After `remotely`, connections to it come from 192.0.2.8.
const MACHINE: &str = r#"set -e
    ip link set lo up
    ip address add 192.0.2.7/32 dev lo
    ip address add 192.0.2.8/32 dev lo
    from() { ip route replace local 192.0.2.7 dev lo table local src "$1"; }
    locally() { from 192.0.2.7; }
    remotely() { from 192.0.2.8; }

    server=$1
    start() {
        "$server" --client-bind 192.0.2.7:9080 --cert-file server.crt \
            --key-file server.key "$@" >&2 &
        node=$!
    }
    stop() { kill $node; wait $node; }
    trap 'kill -9 $node' EXIT

    cli() { "$0" --endpoints 192.0.2.7:9080 --cacert ca.crt --timeout 30s "$@" 2>&1; }
    "$server" resolve kv-data --bootstrap >&2
"#;

/// Runs a script beside a node whose client port has TLS, but demands no certificate.
fn run_on_machine(script: &str) -> String {
    require(Need::NetworkNamespaces);
    let pki = Pki::new();
    let ca = pki.authority("ca", None);
    pki.issue_with("server", Some(&ca), |it| {
        it.subject_alt_names = vec![rcgen::SanType::IpAddress([192, 0, 2, 7].into())];
    });

    let mut isolated = Command::new("unshare");
    isolated.args(["--net", "sh", "-c", &format!("{MACHINE}{script}")]);
    isolated.arg(programs::path("kv-cli"));
    let (code, out, log) = run(programs::wrap(isolated, &server()).current_dir(pki.path("")));

    assert_eq!(code, Some(0), "{out}{log}");
    out
}

#[test]
fn a_new_port_without_client_certificates_opens_with_authentication_and_then_stays_open() {
    let out = run_on_machine(
        "start; cli put colour green
        remotely; cli get colour || true
        stop; start; cli get colour || true

        locally; echo secret | cli user add root; cli auth enable
        remotely; cli --user root:secret auth disable
        cli get colour
        stop; start; cli get colour",
    );

    let (closed, open) = out.rsplit_once("serves only its own machine").expect(&out);
    assert!(closed.contains("serves only its own machine") && !closed.contains("green"), "{out}");
    assert_eq!(open.matches("green").count(), 2, "{out}");
}

#[test]
fn neither_a_recovery_nor_a_restore_opens_the_port() {
    let out = run_on_machine(
        r#"start; cli put colour green; cli snapshot save backup; stop

        "$server" recover --yes --data-dir kv-data >&2
        start; cli put size large; cli doctor || true
        remotely; cli get colour || true; stop

        "$server" restore --snapshot backup --data-dir restored >&2
        start --data-dir restored; cli get colour || true"#,
    );

    assert_eq!(out.matches("serves only its own machine").count(), 2, "{out}");
    assert!(out.contains("rejects clients on other machines") && !out.contains("green"), "{out}");
}

#[test]
fn a_port_that_has_served_with_consent_stays_open() {
    let out = run_on_machine(
        "remotely; start --insecure; cli put colour green
        stop; start; cli get colour",
    );
    assert_eq!(out, "ok\ngreen\n");
}

#[test]
fn a_plaintext_port_on_a_network_fails_the_start_and_its_check() {
    let directory = tempfile::tempdir().unwrap();
    let node = |flags: &[&str]| {
        let mut node = server();
        node.current_dir(&directory).args(["--cluster", "192.0.2.7:8080"]).args(flags);
        node
    };

    for flags in [&[][..], &["--check-config"]] {
        let (code, why) = rejected(&mut node(flags));
        assert!(code == Some(2) && why.contains("KV_INSECURE=true"), "{why}");
    }
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);

    assert_eq!(run(node(&["--check-config"]).env("KV_INSECURE", "true")).0, Some(0));
    assert_eq!(run(&mut node(&["--check-config", "--secure"])).0, Some(0));
}

#[test]
fn a_misspelled_protection_stops_only_a_new_node() {
    let directory = tempfile::tempdir().unwrap();
    let node = |variable, value| {
        let mut node = single_node(directory.path()).0;
        node.env(variable, value);
        node
    };

    let (code, why) = rejected(&mut node("KV_SECURED", "true"));
    assert!(code == Some(2) && why.contains("did you mean KV_SECURE?"), "{why}");

    // Another program's variable, and a misspelling that protects nothing.
    Process::start_server(node("KV_SECRET", "swordfish").env("KV_VERBOS", "true")).stop();

    let existing = Process::start_server(&mut node("KV_SECURED", "true"));
    existing.wait_for_log("did you mean KV_SECURE?");
}

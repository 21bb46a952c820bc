//! A machine whose own name resolves to loopback, as on Debian and Ubuntu, and that has no DNS.

use std::process::Command;

use kv_testkit::programs::{self, server};
use kv_testkit::{Need, require, run};

const MACHINE: &str = r#"set -e
    ip link set lo up
    ip address add 192.0.2.7/32 dev lo
    printf '127.0.0.1 localhost\n127.0.1.1 kv1\n' >hosts
    mount --bind hosts /etc/hosts

    server=$1
    permit() { "$server" resolve "$1" --bootstrap >&2; }
    start() { "$server" --insecure "$@" >&2 & nodes="$nodes $!"; }
    cli() { "$0" --timeout 30s "$@"; }
    trap 'kill -9 $nodes' EXIT
"#;

/// Runs a script on such a machine. Returns the script's output, and the log of its nodes.
fn run_on_machine(script: &str) -> (String, String) {
    require(Need::NetworkNamespaces);
    require(Need::Mounts);
    let directory = tempfile::tempdir().unwrap();

    let mut isolated = Command::new("unshare");
    isolated.args(["--net", "--mount", "sh", "-c", &format!("{MACHINE}{script}")]);
    isolated.arg(programs::path("kv-cli"));
    let (code, out, log) = run(programs::wrap(isolated, &server()).current_dir(&directory));

    assert_eq!(code, Some(0), "{out}{log}");
    (out, log)
}

#[test]
fn the_log_and_doctor_name_a_remedy_that_works() {
    let remedy = "--bind 0.0.0.0:8080 --advertise kv1:8080";
    let (out, log) = run_on_machine(&format!(
        "permit data
        start --bind kv1:8080 --data-dir data
        cli --endpoints kv1:9080 put colour green
        cli --endpoints kv1:9080 doctor || true
        kill $nodes; wait; nodes=

        start {remedy} --data-dir data
        cli --endpoints 192.0.2.7:9080 get colour
        cli --endpoints 192.0.2.7:9080 doctor || true"
    ));

    let (before, after) = out.split_once("green").unwrap();
    assert!(before.contains("/etc/hosts") && !after.contains("/etc/hosts"), "{out}");
    assert_eq!(log.matches(remedy).count(), 1, "{log}");
}

#[test]
fn a_node_whose_own_name_is_among_its_contacts_joins_with_its_network_address() {
    let (members, _) = run_on_machine(
        "permit first
        start --bind 192.0.2.7:8081 --data-dir first
        cli --endpoints 192.0.2.7:9081 put colour red
        cli --endpoints 192.0.2.7:9081 member add 192.0.2.7:8080 >&2
        start --join kv1:8080,192.0.2.7:8081 --data-dir second
        cli --endpoints 192.0.2.7:9080,127.0.0.1:9080 put colour green
        cli --endpoints 192.0.2.7:9081 member list",
    );
    assert!(members.contains("192.0.2.7:8080"), "{members}");
}

#[test]
fn a_waiting_node_reports_a_name_that_it_cannot_resolve_and_starts_once_it_can() {
    let (out, _) = run_on_machine(
        "flags='--cluster 1=192.0.2.7:8080,2=kv2:8081'
        permit first
        start $flags --node-id 1 --data-dir first
        for attempt in $(seq 100); do
            \"$0\" --endpoints 192.0.2.7:9080 --timeout 300ms get k 2>&1 | grep DNS && break
        done

        echo '192.0.2.7 kv2' >>hosts
        start $flags --node-id 2 --data-dir second
        cli --endpoints 192.0.2.7:9080 put colour green",
    );
    assert!(out.contains("This node cannot resolve kv2:8081: "), "{out}");
}

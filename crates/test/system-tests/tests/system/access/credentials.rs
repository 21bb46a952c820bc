//! Tests what `kv-cli` says about the addresses in a directory of credentials.

use std::fs;
use std::path::Path;

use kv_testkit::{Cluster, programs, run, wait_for};

/// Returns standard output and standard error.
fn cli(credentials: &Path, words: &[&str]) -> (String, String) {
    let mut command = programs::command(programs::path("kv-cli"));
    command.env("KV_TIMEOUT", "30s").arg("--credentials").arg(credentials);
    let (_, out, err) = run(command.args(words));
    (out, err)
}

#[test]
fn credentials_that_list_one_node_say_so() {
    let mut cluster = Cluster::unstarted(1);
    cluster.restart_with(1, &["--secure"]);
    let root = cluster.data_dir(1).join("credentials");
    let issued = cluster.directory().join("issued");
    let warnings = || cli(&issued, &["put", "k", "v"]).1;
    wait_for("root's credentials", || root.join("client.pem").exists().then_some(()));

    let (_, said) = cli(&root, &["cert", "client", "root", "--out", issued.to_str().unwrap()]);
    assert!(said.contains("when more nodes join"), "{said}");
    assert_eq!(warnings(), "");

    let (token, _) = cli(&root, &["join-token"]);
    let second = cluster.add(&["--join", &cluster.raft_address(1), "--join-token", token.trim()]);
    cluster.restart(second);
    let advice = format!("add https://{}", cluster.client_address(second));
    wait_for("the warning", || warnings().contains(&advice).then_some(()));

    let file = issued.join("endpoints");
    fs::write(&file, [1, second].map(|node| cluster.client_address(node)).join(",")).unwrap();
    assert_eq!(warnings(), "");

    fs::write(&file, cluster.client_address(1)).unwrap();
    cluster.kill(1);
    let (_, said) = cli(&issued, &["--timeout", "100ms", "get", "k"]);
    assert!(said.contains("endpoints lists only"), "{said}");
}

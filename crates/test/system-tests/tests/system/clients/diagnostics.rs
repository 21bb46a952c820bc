//! What `kv-cli` says about its search for the leader.

use kv_testkit::{Cluster, free_address, programs, run, wait_for};

#[test]
fn verbose_shows_connections_redirects_and_retries() {
    let cluster = Cluster::start(3);
    let closed = free_address();

    // The follower may win an election meanwhile, and then has no reason to redirect.
    let (follower, said) = wait_for("a redirect", || {
        let follower = cluster.leader() % 3 + 1;
        let endpoints = [closed.clone(), cluster.client_address(follower)];
        let (code, out, said) = run(programs::cli(&endpoints).args(["put", "k", "secret", "-v"]));
        assert_eq!((code, out.trim()), (Some(0), "ok"), "{said}");
        said.contains("kv-cli: redirected to node ").then_some((follower, said))
    });

    let address = cluster.client_address(follower);
    for line in [
        format!("kv-cli: connecting to {closed}"),
        format!("kv-cli: {closed}: connection refused"),
        format!("kv-cli: retrying at {address} in "),
        format!("kv-cli: connected to node {follower} at {address}"),
    ] {
        assert!(said.contains(&line), "{line:?} is not in {said}");
    }
    assert!(!said.contains("secret"), "{said}");

    assert_eq!(run(programs::cli(&[closed, address]).args(["get", "k"])).2, "");
}

#[test]
fn the_verbose_variable_of_a_server_is_ignored() {
    let cluster = Cluster::start(1);
    let endpoints = [cluster.client_address(1)];

    for value in ["true", "2"] {
        let (code, _, said) = run(programs::cli(&endpoints).env("KV_VERBOSE", value).arg("list"));
        assert_eq!((code, said.as_str()), (Some(0), ""), "{value}");
    }
}

#[test]
fn only_a_timeout_without_a_leader_suggests_a_longer_one() {
    let mut cluster = Cluster::start(3).with_preset_timing().with_flags(&["--demo-mode"]);
    cluster.kill_all();

    let flags = ["--timeout", "300ms", "--endpoints", &cluster.client_address(1)];
    let put =
        || run(programs::command(programs::path("kv-cli")).args(flags).args(["put", "k", "v"]));
    assert!(!put().2.contains("--timeout"));

    // One node of three never finishes its election.
    cluster.restart(1);
    let (code, _, said) =
        wait_for("a response", || Some(put()).filter(|it| it.2.contains("no leader")));
    assert_eq!(code, Some(4));
    assert!(said.contains("debug or demo, add --timeout 30s"), "{said}");
}

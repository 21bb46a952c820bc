//! In production, an empty data directory does no harm, whatever has emptied it.
//!
//! The nodes are on loopback, so `--production` stands in for the addresses of a network.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use kv_testkit::http::get;
use kv_testkit::programs::{self, cli, server};
use kv_testkit::{Cluster, Process, run, wait_until};

use crate::access::secure;
use crate::lifecycle::fixtures::{
    PRECIOUS, assert_follows, assert_is_back, bootstrapped_by_three, has_key, unstarted,
};
use crate::pki::Pki;

const INVITATION: &str = "To create a new, empty cluster, run 'kv-server resolve";
const SECURE: [&str; 2] = ["--production", "--secure"];
const UNCONFIRMED: &str = "a rejoin needs a confirmation";

/// Returns the error message, if the command fails.
fn resolve(cluster: &Cluster, at: usize, how: &str) -> Result<(), String> {
    let (code, _, err) = run(server().arg("resolve").arg(cluster.data_dir(at)).arg(how));
    if code == Some(0) { Ok(()) } else { Err(err) }
}

fn has_log(cluster: &Cluster, at: usize) -> bool {
    cluster.data_dir(at).join("meta").exists()
}

fn has_permission(cluster: &Cluster, at: usize) -> bool {
    let marks = fs::read_to_string(cluster.data_dir(at).join("identity"));
    marks.is_ok_and(|marks| marks.contains("permission bootstrap"))
}

/// Returns three initial members that hold the key [`PRECIOUS`].
fn installed() -> Cluster {
    let mut cluster = unstarted(3).with_flags(&["--production"]);
    resolve(&cluster, 2, "--bootstrap").unwrap();
    cluster.start_all();

    cluster.client_of(1).put(PRECIOUS, b"").unwrap();
    (1..=3).for_each(|at| assert_follows(&cluster, at));
    cluster
}

#[test]
fn a_waiting_node_prints_the_command_and_bootstraps_once_after_it() {
    let mut cluster = unstarted(1).with_flags(&["--production"]);
    cluster.spawn(1);
    cluster
        .wait_for_log(1, &format!("{INVITATION} {} --bootstrap'", cluster.data_dir(1).display()));
    assert!(!has_log(&cluster, 1));

    resolve(&cluster, 1, "--bootstrap").unwrap();
    cluster.wait_until_ready(1);
    cluster.client_of(1).put(PRECIOUS, b"").unwrap();

    assert!(!has_permission(&cluster, 1));
    let why = resolve(&cluster, 1, "--bootstrap").unwrap_err();
    assert!(why.contains("it has data"), "{why}");
}

#[test]
fn three_emptied_nodes_bootstrap_nothing() {
    let mut cluster = installed();
    cluster.kill_all();
    (1..=3).for_each(|at| cluster.wipe(at));
    (1..=3).for_each(|at| cluster.spawn(at));

    for at in 1..=3 {
        cluster.wait_for_log(at, INVITATION);
        assert_eq!(get(&cluster.client_address(at), "/readyz").0, 503);
        assert!(!has_log(&cluster, at));
    }
}

#[test]
fn a_rollout_with_a_wrong_path_stops_at_the_first_node() {
    let mut cluster = installed();
    let original = cluster.directory().join("original");
    cluster.stop(1);
    fs::rename(cluster.data_dir(1), &original).unwrap();

    // Not even a script that permits a bootstrap before every start gets further.
    resolve(&cluster, 1, "--bootstrap").unwrap();
    cluster.spawn(1);
    cluster.wait_for_log(1, UNCONFIRMED);
    assert_eq!(get(&cluster.client_address(1), "/readyz").0, 503);
    assert!(!cluster.latest_log(1).contains("--bootstrap") && !has_permission(&cluster, 1));
    let why = resolve(&cluster, 1, "--bootstrap").unwrap_err();
    assert!(why.contains("was a member of an existing cluster"), "{why}");

    cluster.kill(1);
    cluster.wipe(1);
    fs::rename(&original, cluster.data_dir(1)).unwrap();
    cluster.spawn(1);
    assert_is_back(&mut cluster, 1, 1);
}

/// Returns a secure cluster of two. Both are down, and the first has lost its volume and waits.
fn with_emptied_secure_founder() -> (Cluster, Vec<PathBuf>) {
    let mut cluster = Cluster::unstarted(2);
    resolve(&cluster, 1, "--bootstrap").unwrap();
    cluster.restart_as(1, secure::node(&cluster, 1, &SECURE));
    secure::join(&mut cluster, 2, 1);

    let saved = ["backup", "keyring"].map(|name| cluster.directory().join(name));
    let mut save = cli(&[cluster.client_address(1)]);
    save.arg("--credentials").arg(secure::credentials(&cluster, 1));
    assert_eq!(run(save.args(["snapshot", "save"]).arg(&saved[0])).0, Some(0));
    fs::copy(cluster.data_dir(1).join("tls/keyring"), &saved[1]).unwrap();

    cluster.kill_all();
    cluster.wipe(1);
    cluster.spawn_as(1, secure::node(&cluster, 1, &SECURE));
    cluster.wait_for_log(1, INVITATION);
    (cluster, saved.into())
}

#[test]
fn a_secure_node_hears_its_cluster_return_and_then_keeps_no_permission() {
    let (mut cluster, _) = with_emptied_secure_founder();
    cluster.spawn_as(2, secure::node(&cluster, 2, &["--join", &cluster.raft_address(1)]));
    cluster.wait_for_log(1, "expects a member of its cluster here");

    resolve(&cluster, 1, "--bootstrap").unwrap();
    wait_until("the end of the permission", || !has_permission(&cluster, 1));
    assert!(!has_log(&cluster, 1));
}

#[test]
fn the_ca_of_a_waiting_secure_node_does_not_prevent_a_restore() {
    let (mut cluster, saved) = with_emptied_secure_founder();
    cluster.kill(1);

    let node = secure::node(&cluster, 1, &SECURE);
    let mut restore = server();
    restore.arg("restore").arg("--snapshot").arg(&saved[0]).arg("--keyring").arg(&saved[1]);
    let restored = run(restore.args(node.get_args()));
    assert_eq!(restored.0, Some(0), "{restored:?}");

    cluster.restart_as(1, node);
    secure::root(&cluster, 1).put(PRECIOUS, b"").unwrap();
}

#[test]
fn a_confirmed_rejoin_needs_no_permission() {
    let mut cluster = installed();
    cluster.kill(3);
    cluster.wipe(3);
    cluster.spawn(3);
    cluster.wait_for_log(3, UNCONFIRMED);

    resolve(&cluster, 3, "--rejoin").unwrap();
    assert_is_back(&mut cluster, 3, 3);
}

#[test]
fn a_node_is_added_and_replaced_with_the_commands_that_kv_cli_prints() {
    let mut cluster = installed();
    let endpoints = cluster.endpoints();
    let member = |words: &[&str]| run(cli(&endpoints).arg("member").args(words));

    for (action, id, voters) in
        [(&["add"][..], 4, [1, 2, 3, 4]), (&["replace", "4"], 5, [1, 2, 3, 5])]
    {
        let at = cluster.add(&["--join", &cluster.contacts(&[1])]);
        cluster.spawn(at);
        assert!(!cluster.wait_for_exit(at).success());
        assert!(cluster.latest_log(at).contains("kv-cli member add ADDRESS"));

        let address = cluster.raft_address(at);
        let (code, command, why) = member(&[action, &[&address]].concat());
        assert_eq!(code, Some(0), "{why}");
        let flags = command.trim().strip_prefix("kv-server ").expect(&command);
        let flags = flags.replace(" --data-dir DIR", "");
        cluster.set_member_flags(at, &flags.split(' ').collect::<Vec<_>>());
        cluster.spawn(at);
        assert_eq!(cluster.wait_until_ready(at), id);
        cluster.wait_for_voters(&voters);
    }

    for (address, reason) in [(&*cluster.raft_address(2), "node 2 has"), ("0.0.0.0:1", "reach")] {
        let (code, _, why) = member(&["add", address]);
        assert!(code == Some(2) && why.contains(reason), "{why}");
    }
}

#[test]
fn a_node_replaces_no_member_unless_its_own_options_say_so() {
    let mut cluster = installed();
    let at = cluster.add(&["--join", &cluster.contacts(&[1])]);
    let replace = ["member", "replace", "2", &cluster.raft_address(at)];
    assert_eq!(run(cli(&cluster.running_endpoints()).args(replace)).0, Some(0));

    cluster.spawn(at);
    cluster.wait_for_log(at, "start it with --replace 2");
    assert!(!cluster.wait_for_exit(at).success());
}

#[test]
fn a_host_with_the_charts_command_line_joins_once_it_is_admitted() {
    let mut cluster = Cluster::unstarted(4).with_flags(&["--production"]);
    resolve(&cluster, 1, "--bootstrap").unwrap();
    let list = cluster.member_list_of([(1, 1), (2, 2), (3, 3)]);
    for at in 1..=4 {
        cluster.set_member_flags(at, &["--node-id", &format!("kv-{}", at - 1), "--cluster", &list]);
    }
    (1..=3).for_each(|at| cluster.spawn(at));
    cluster.wait_for_voters(&[1, 2, 3]);
    let contact = [cluster.client_address(2)];
    let member =
        |words: &[&str]| assert_eq!(run(cli(&contact).arg("member").args(words)).0, Some(0));

    member(&["add", &cluster.raft_address(4)]);
    cluster.spawn(4);
    cluster.wait_for_voters(&[1, 2, 3, 4]);

    // An initial member that was removed returns under a new id, and keeps it after a restart.
    member(&["remove", "1", &cluster.raft_address(1)]);
    cluster.kill(1);
    cluster.wipe(1);
    cluster.wait_for_voters(&[2, 3, 4]);
    member(&["add", &cluster.raft_address(1)]);
    cluster.spawn(1);
    cluster.wait_for_voters(&[2, 3, 4, 5]);
    cluster.kill(1);
    cluster.spawn(1);
    assert_eq!(cluster.wait_until_ready(1), 5);
}

#[test]
fn an_interrupted_first_start_is_resumed_without_another_command() {
    let mut cluster = unstarted(1).with_flags(&["--production"]);
    resolve(&cluster, 1, "--bootstrap").unwrap();

    // The node has decided to bootstrap when it fails to create its log.
    let obstacle = cluster.data_dir(1).join("lock");
    fs::create_dir(&obstacle).unwrap();
    cluster.spawn(1);
    assert!(!cluster.wait_for_exit(1).success());
    assert!(cluster.latest_log(1).contains("lock"), "{}", cluster.latest_log(1));

    fs::remove_dir(&obstacle).unwrap();
    cluster.spawn(1);
    assert_eq!(cluster.wait_until_ready(1), 1);
}

#[test]
fn a_join_and_a_restore_need_no_permission_and_end_one() {
    let mut cluster = bootstrapped_by_three();
    let contacts = cluster.contacts(&[1]);
    let joiner = cluster.add(&["--production", "--join", &contacts]);
    resolve(&cluster, joiner, "--bootstrap").unwrap();
    cluster.spawn(joiner);
    assert_is_back(&mut cluster, joiner, 4);
    assert!(!has_permission(&cluster, joiner));

    let backup = cluster.directory().join("backup");
    let saved = run(cli(&cluster.endpoints()).args(["snapshot", "save"]).arg(&backup));
    assert_eq!(saved.0, Some(0), "{saved:?}");

    let mut copy = unstarted(1).with_flags(&["--production"]);
    resolve(&copy, 1, "--bootstrap").unwrap();
    let mut restore = server();
    restore.arg("restore").arg("--snapshot").arg(&backup).args(copy.command(1).get_args());
    let restored = run(&mut restore);
    assert_eq!(restored.0, Some(0), "{restored:?}");
    assert!(!has_permission(&copy, 1));

    copy.spawn(1);
    copy.wait_until_ready(1);
    assert!(has_key(&copy, 1, PRECIOUS));
}

/// Returns `kv-cli init` for all nodes, running or not.
fn init(cluster: &Cluster, timeout: &str) -> Command {
    let mut init = programs::command(programs::path("kv-cli"));
    init.args(["--endpoints", &cluster.endpoints().join(","), "--timeout", timeout, "init"]);
    init
}

#[test]
fn init_waits_for_the_last_initial_member_and_changes_nothing_afterwards() {
    let mut cluster = unstarted(3).with_flags(&["--production", "--insecure"]);
    let mut first = Process::spawn(&mut init(&cluster, "2m"));
    (1..=2).for_each(|at| cluster.spawn(at));
    cluster.wait_for_log(1, "Start the other initial members");
    assert!(first.exit_status().is_none() && !has_log(&cluster, 1));

    cluster.spawn(3);
    assert!(first.wait_for_exit().success());
    assert_eq!(first.log(), "the cluster has started\n");
    cluster.client_of(1).put(PRECIOUS, b"").unwrap();
    (1..=3).for_each(|at| assert_follows(&cluster, at));

    cluster.wipe(1);
    cluster.spawn(1);
    cluster.wait_for_log(1, UNCONFIRMED);
    assert_eq!(run(&mut init(&cluster, "2m")).1, "the cluster exists already\n");
    assert!(!has_log(&cluster, 1));
}

#[test]
fn an_init_that_gives_up_leaves_no_permission() {
    let mut cluster = unstarted(2).with_flags(&["--production", "--insecure"]);
    cluster.spawn(1);
    cluster.wait_for_log(1, "Start the other initial members");

    wait_until("init to reach the node", || {
        let (code, _, why) = run(&mut init(&cluster, "500ms"));
        assert_ne!(code, Some(0), "{why}");
        why.contains("Start the other initial members")
    });

    // After a restart, only a stored permission could count.
    cluster.kill(1);
    (1..=2).for_each(|at| cluster.spawn(at));
    (1..=2).for_each(|at| cluster.wait_for_log(at, INVITATION));
    assert!(!has_log(&cluster, 1) && !has_permission(&cluster, 1));
}

#[test]
fn init_needs_the_certificate_of_root_or_of_the_node() {
    let pki = Pki::new();
    let ca = pki.authority("ca", None);
    for name in ["server", "root", "tenant"] {
        pki.issue(name, &ca);
    }
    let file = |flag: &str, name: &str| format!("--{flag}={}", pki.path(name).display());

    for permitter in ["root", "server"] {
        let mut cluster = unstarted(1).with_flags(&[
            "--production",
            &file("cert-file", "server.crt"),
            &file("key-file", "server.key"),
            &file("trusted-ca-file", "ca.crt"),
        ]);
        cluster.spawn(1);
        cluster.wait_for_log(1, "or 'kv-cli init'");
        let init_as = |name: &str| {
            let mut init = init(&cluster, "2m");
            init.arg(file("cacert", "ca.crt")).arg(file("cert", &format!("{name}.crt")));
            run(init.arg(file("cert-key", &format!("{name}.key"))))
        };

        let (code, _, why) = init_as("tenant");
        assert!(code != Some(0) && why.contains("permission denied"), "{why}");
        assert!(!has_log(&cluster, 1));
        assert_eq!(init_as(permitter).1, "the cluster has started\n");
    }
}

#[test]
fn init_is_denied_on_a_plaintext_port_without_consent() {
    let mut cluster = unstarted(1).with_flags(&["--production"]);
    cluster.spawn(1);

    let (code, _, why) = run(&mut init(&cluster, "2m"));
    assert!(code != Some(0) && why.contains("resolve DIR --bootstrap"), "{why}");
    assert!(!has_log(&cluster, 1));
}

/// Starts a member with etcd's flags. Each has a home directory of its own.
fn spawn_as_etcd(cluster: &mut Cluster, at: usize, token: &str) {
    let peer_url = |at| format!("http://{}", cluster.raft_address(at));
    let members: Vec<_> = cluster.numbers().map(|at| format!("m{at}={}", peer_url(at))).collect();

    let mut etcd = server();
    etcd.args(["etcd", "--production", "--log-format=console", &format!("--name=m{at}")]);
    etcd.args(["--initial-cluster", &members.join(","), "--initial-cluster-token", token]);
    etcd.args(["--listen-peer-urls", &peer_url(at)]);
    etcd.arg(format!("--listen-client-urls=http://{}", cluster.client_address(at)));
    etcd.arg("--data-dir").arg(cluster.data_dir(at));
    etcd.env("XDG_STATE_HOME", home(cluster, at));
    cluster.spawn_as(at, etcd);
}

fn home(cluster: &Cluster, at: usize) -> PathBuf {
    cluster.directory().join(format!("home-{at}"))
}

/// Returns two members with etcd's flags that have run, and have then lost their volumes.
fn emptied_etcd_members() -> Cluster {
    let mut cluster = Cluster::unstarted(2);
    (1..=2).for_each(|at| spawn_as_etcd(&mut cluster, at, "first"));
    cluster.client_of(1).put(PRECIOUS, b"").unwrap();
    assert!(has_key(&cluster, 2, PRECIOUS));

    cluster.kill_all();
    (1..=2).for_each(|at| cluster.wipe(at));
    cluster
}

#[test]
fn with_etcds_flags_one_surviving_record_prevents_an_empty_cluster_until_it_is_overruled() {
    let mut cluster = emptied_etcd_members();
    fs::remove_dir_all(home(&cluster, 2)).unwrap();

    (1..=2).for_each(|at| spawn_as_etcd(&mut cluster, at, "first"));
    cluster.wait_for_log(1, &format!("The evidence is {}", home(&cluster, 1).display()));
    cluster.wait_for_log(2, "knows that a cluster exists");
    assert!(!has_log(&cluster, 1) && !has_log(&cluster, 2));

    resolve(&cluster, 1, "--bootstrap").unwrap();
    assert!(!has_key(&cluster, 2, PRECIOUS));
}

#[test]
fn with_etcds_flags_another_token_names_a_new_cluster() {
    let mut cluster = emptied_etcd_members();

    (1..=2).for_each(|at| spawn_as_etcd(&mut cluster, at, "second"));
    assert!(!has_key(&cluster, 1, PRECIOUS));
}

#[test]
fn a_member_that_cannot_write_its_record_starts() {
    let mut cluster = Cluster::unstarted(1);
    fs::write(home(&cluster, 1), "no directory").unwrap();

    spawn_as_etcd(&mut cluster, 1, "first");
    cluster.wait_for_log(1, "cannot record its membership");
    cluster.client_of(1).put(PRECIOUS, b"").unwrap();
}

//! `recover`: one surviving node becomes a new cluster.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use kv_testkit::programs::{server, single_node};
use kv_testkit::{Cluster, Process, rejected, run, wait_until};

pub(crate) fn recover(dir: &Path, more: &[&str]) -> Command {
    let mut command = server();
    command.args(["recover", "--data-dir"]).arg(dir).args(more);
    command
}

/// Starts the recovered node with the printed command.
pub(super) fn start(said: &str, client_address: &str) -> Process {
    let line = said.lines().find_map(|line| line.strip_prefix("start it with: kv-server "));
    let words = line.unwrap_or_else(|| panic!("it says how to start it: {said}")).split(' ');
    Process::start_server(server().args(words).args(["--client-bind", client_address]))
}

/// Returns a cluster that has lost two of three nodes. The third has every acknowledged write.
fn survivor() -> Cluster {
    let mut cluster = Cluster::start(3);
    let mut client = cluster.client();
    for number in 0..20_u64 {
        client.put(format!("key/{number}").as_bytes(), b"value").unwrap();
    }

    // With one node down, a majority must include node 3.
    let doomed = if cluster.leader() == 2 { 1 } else { 2 };
    cluster.kill(doomed);
    client.put(b"last", b"acknowledged by node 3").unwrap();

    let recorded = cluster.data_dir(3).join("revision-time");
    wait_until("the time to be recorded", || recorded.exists());
    cluster.kill_all();
    cluster
}

#[test]
fn a_recovered_node_has_all_acknowledged_writes_and_serves_alone() {
    let cluster = survivor();
    let dir = cluster.data_dir(3);

    let (code, out, err) = run(&mut recover(&dir, &["--yes"]));
    assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");
    assert!(out.contains("holds node 3") && out.contains("are lost"), "{out}");
    for file in ["meta", "peers"] {
        assert!(dir.join("before-recovery-1").join(file).exists(), "the old files are kept");
    }
    assert!(!dir.join("peers").exists(), "the new cluster has met nobody");

    let mut node = start(&out, &cluster.client_address(3));
    let mut client = cluster.client_of(3);
    let found = client.get(b"last").unwrap().reply.map(|kv| kv.value.to_vec());
    assert_eq!(found.as_deref(), Some(b"acknowledged by node 3".as_slice()));
    let first = client.put(b"new", b"life").unwrap().header.revision;
    node.stop();

    // A recovered node can be recovered again.
    let (code, out, _) = run(&mut recover(&dir, &["--yes"]));
    assert_eq!(code, Some(0), "{out}");
    assert!(dir.join("before-recovery-2").join("meta").exists());

    let mut node = start(&out, &cluster.client_address(3));
    // The client from before rejects another cluster at the same address.
    let mut client = cluster.client_of(3);
    let found = client.get(b"new").unwrap();
    assert!(found.reply.is_some());

    // No revision exists in both clusters after the recovery.
    let second = client.put(b"new", b"again").unwrap().header.revision;
    assert!(second > first.next(), "{second} after {first}");
    assert!(first.get() > 1_000_000_000 && second.get() < crate::backup::restore::FIFTEEN_DIGITS);
    node.stop();

    // The operator can name the bump. It also holds if the node is recovered again before it runs.
    assert_eq!(run(&mut recover(&dir, &["--yes", "--bump-revision", "1000"])).0, Some(0));
    let (code, out, err) = run(&mut recover(&dir, &["--yes"]));
    assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");

    let mut node = start(&out, &cluster.client_address(3));
    let third = cluster.client_of(3).put(b"new", b"once more").unwrap().header.revision;
    assert_eq!(third.get(), second.get() + 1001);
    node.stop();
}

#[test]
fn nothing_is_changed_without_confirmation() {
    let mut cluster = survivor();
    let dir = cluster.data_dir(3);

    for input in ["", "no\n", "y\n"] {
        let mut child = recover(&dir, &[])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        let output = child.wait_with_output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{input:?}");
        assert!(String::from_utf8(output.stderr).unwrap().contains("nothing was changed"));
    }

    cluster.start_all();
    assert!(cluster.client().get(b"last").unwrap().reply.is_some());
}

/// The log of the survivor is damaged too. The entries before the damage and the state file are
/// recovered, and the output names the loss.
#[test]
fn the_intact_part_of_a_damaged_survivor_is_recovered() {
    let cluster = survivor();
    let dir = cluster.data_dir(3);

    let log = dir.join("00000001.raft");
    let mut bytes = fs::read(&log).unwrap();
    // The state may cover any record but the last, whose entries are unknown.
    *bytes.iter_mut().rfind(|it| **it != 0).unwrap() ^= 1;
    fs::write(&log, bytes).unwrap();

    let (code, out, err) = run(&mut recover(&dir, &["--yes"]));
    assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");
    assert!(out.contains("after the damage is lost") && out.contains("00000001.raft"), "{out}");

    let mut node = start(&out, &cluster.client_address(3));
    cluster.client_of(3).put(b"new", b"life").unwrap();
    node.stop();
}

#[test]
fn a_running_node_is_not_recovered() {
    let cluster = Cluster::start(1);
    let (code, _, err) = run(&mut recover(&cluster.data_dir(1), &["--yes"]));
    assert_eq!(code, Some(1));
    assert!(err.contains("another process"), "{err}");
    assert!(cluster.client().put(b"a", b"1").is_ok());
}

/// After a power failure between any two renames, no server starts on the directory, and the next
/// `recover` finishes the work.
#[test]
fn an_interrupted_recovery_is_finished_by_the_next_one() {
    let cluster = survivor();
    run(&mut recover(&cluster.data_dir(3), &["--yes"]));
    let dir = cluster.data_dir(3);
    let old = cluster.data_dir(3).join("before-recovery-1");

    let create_stage = |stage: &str| {
        let target = cluster.directory().join(format!("interrupted-{stage}"));
        fs::create_dir_all(&target).unwrap();
        target
    };
    let copy = |from: &Path, to: &Path, selects: &dyn Fn(&str) -> bool| {
        fs::create_dir_all(to).unwrap();
        for item in fs::read_dir(from).unwrap().map(Result::unwrap) {
            let name = item.file_name().into_string().unwrap();
            if item.path().is_file() && selects(&name) {
                fs::copy(item.path(), to.join(name)).unwrap();
            }
        }
    };
    let all = |_: &str| true;
    let meta = |name: &str| name == "meta";
    let rest = |name: &str| name != "meta";

    // No file has moved yet.
    let first = create_stage("first");
    copy(&old, &first, &all);
    copy(&dir, &first.join("recovering"), &all);
    fs::create_dir(first.join("recovering/old")).unwrap();

    // Half of the old files have moved.
    let second = create_stage("second");
    copy(&old, &second, &rest);
    copy(&dir, &second.join("recovering"), &all);
    copy(&old, &second.join("recovering/old"), &meta);

    // Half of the new files have moved.
    let third = create_stage("third");
    copy(&dir, &third, &rest);
    copy(&dir, &third.join("recovered"), &meta);
    copy(&old, &third.join("before-recovery-1"), &all);

    for place in [first, second, third] {
        let said = rejected(&mut single_node(&place).0).1;
        assert!(said.contains("was interrupted"), "{said}");

        let (code, out, err) = run(&mut recover(&place, &[]));
        assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");

        let mut node = start(&out, &cluster.client_address(3));
        let mut client = cluster.client_of(3);
        assert!(client.get(b"last").unwrap().reply.is_some(), "{}", place.display());
        node.stop();
        assert!(place.join("before-recovery-1/meta").exists());
    }
}

#[test]
fn the_old_node_removes_the_copy_of_an_interrupted_recovery() {
    let mut cluster = Cluster::start(1);
    cluster.kv().put("key", "value").unwrap();
    cluster.stop(1);

    // The command has written a new state when it asks for confirmation.
    let mut command = recover(&cluster.data_dir(1), &["--skip-damaged"]);
    let mut recovery = Process::spawn(command.stdin(Stdio::piped()));
    recovery.wait_for_log("Type yes");

    // The copy of a recovery that still runs must stay.
    let copy = cluster.data_dir(1).join("recovering.partial");
    assert_ne!(rejected(&mut cluster.command(1)).0, Some(0));
    recovery.kill();
    assert!(copy.exists());

    cluster.restart(1);
    assert!(cluster.kv().get("key").unwrap().is_some());
    assert!(!copy.exists());
}

//! Nodes whose state is damaged, and whose log is compacted.

use std::fs;
use std::path::Path;
use std::time::Duration;

use kv_proto::{Consistency, Range};
use kv_testkit::workload::{incompressible, key};
use kv_testkit::{Cluster, rejected, run, wait_for, wait_until};

use crate::backup::recover::recover;
use crate::storage::damage::{forget_state, state_segments};
use crate::storage::snapshots::{MANY, SHORT_LOG, assert_there, is_log_compacted, put_many};

const FETCHING: &str = "is fetching the state from another member";
const REPAIRED: &str = "repaired the state";

fn with_compacted_logs(size: usize) -> Cluster {
    let mut cluster = Cluster::start_with(size, &SHORT_LOG);
    put_many(&cluster, 0, MANY);
    for id in 1..=size {
        wait_until("the log to be cut", || is_log_compacted(&cluster, id));
        // Afterwards, the first values are only on the disk.
        cluster.stop(id);
        cluster.restart(id);
    }
    cluster.wait_until_equal();
    cluster
}

/// Flips a bit in the first occurrence of a value.
pub(crate) fn damage_value(dir: &Path, value: &[u8]) {
    let find = |segment| {
        let at = fs::read(&segment).unwrap().windows(value.len()).position(|part| part == value);
        Some((segment, at?))
    };
    let (segment, at) = state_segments(dir).into_iter().find_map(find).unwrap();
    let file = fs::OpenOptions::new().write(true).open(segment).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, &[value[0] ^ 1], at as u64).unwrap();
}

#[test]
fn a_node_that_reads_a_damaged_value_repairs_itself_in_the_same_process() {
    let mut cluster = with_compacted_logs(3);
    let victim = cluster.leader();
    damage_value(&cluster.data_dir(victim), &incompressible(0, 32));

    // The scrub may be first. Either way, the damaged value is not served.
    if let Ok(response) = cluster.client_of(victim).range(&stale(key(0))) {
        assert_eq!(response.reply.kvs[0].value[..32], incompressible(0, 32));
    }

    cluster.wait_for_log(victim, REPAIRED);
    assert!(cluster.log(victim).contains(".seg is damaged"));
    cluster.wait_until_equal();
    assert!(cluster.is_running(victim));
    assert_there(&cluster, 0..10);
}

/// With the third node gone, the last ten writes are only in the log of the damaged node.
#[test]
fn a_damaged_node_passes_on_the_entries_that_only_it_has() {
    let mut cluster = with_compacted_logs(3);
    cluster.stop(2);
    put_many(&cluster, MANY, MANY + 10);
    cluster.kill(1);
    cluster.kill(3);

    fs::remove_file(state_segments(&cluster.data_dir(1)).remove(0)).unwrap();
    cluster.spawn(1);
    cluster.wait_for_log(1, FETCHING);
    wait_for("a client to learn why", || {
        let error = cluster.client_of(1).status(&cluster.client_address(1)).unwrap_err();
        error.to_string().contains(FETCHING).then_some(())
    });

    cluster.restart(2);
    cluster.wait_for_log(1, REPAIRED);
    cluster.wait_until_equal();
    assert_there(&cluster, (0..10).chain(MANY..MANY + 10));
}

#[test]
fn a_node_votes_and_accepts_entries_while_it_waits_for_its_state() {
    let mut cluster = with_compacted_logs(3);
    cluster.kill_all();
    let dir = cluster.data_dir(1);
    let segment = state_segments(&cluster.data_dir(1)).remove(0);
    fs::write(&segment, "damaged").unwrap();
    cluster.spawn(1);
    cluster.wait_for_log(1, FETCHING);

    // No snapshot can be received while its file cannot be created.
    fs::create_dir(dir.join("state.draft")).unwrap();
    cluster.restart(2);
    put_many(&cluster, MANY, MANY + 10);
    assert_eq!(fs::read(&segment).unwrap(), b"damaged", "it has no replacement yet");

    fs::remove_dir(dir.join("state.draft")).unwrap();
    cluster.wait_for_log(1, REPAIRED);
    cluster.wait_until_equal();
    assert!(!segment.exists());
}

#[test]
fn a_missing_or_outdated_manifest_is_repaired_without_knowing_the_members() {
    let mut cluster = with_compacted_logs(3);
    let manifest = cluster.data_dir(2).join("state.manifest");
    cluster.stop(2);
    let old = fs::read(&manifest).unwrap();
    fs::remove_file(&manifest).unwrap();
    cluster.restart(2);
    put_many(&cluster, MANY, MANY + 10);
    cluster.wait_until_equal();

    cluster.stop(2);
    fs::write(&manifest, old).unwrap();
    cluster.restart(2);
    cluster.wait_until_equal();
    cluster.wait_for_log(2, REPAIRED);
    assert_eq!(cluster.log(2).matches(REPAIRED).count(), 2);
}

/// Without its first header, the log looks like one that was never compacted.
#[test]
fn a_state_without_a_manifest_stays_beside_a_log_that_has_lost_everything() {
    let mut cluster = with_compacted_logs(3);
    cluster.stop(1);
    cluster.kill_all();

    let dir = cluster.data_dir(1);
    fs::remove_file(dir.join("state.manifest")).unwrap();
    let files = fs::read_dir(&dir).unwrap().map(|it| it.unwrap().path());
    let log: Vec<_> = files.filter(|it| it.extension() == Some("raft".as_ref())).collect();
    assert!(!log.is_empty(), "the log has no segment");
    for segment in log {
        fs::write(segment, [1; 1024]).unwrap();
    }
    let segments = state_segments(&dir);

    cluster.spawn(1);
    cluster.wait_for_log(1, FETCHING);
    assert_eq!(state_segments(&dir), segments);

    cluster.restart(2);
    cluster.restart(3);
    cluster.wait_until_equal();
}

/// The log does not know that its last entry is committed, and that could be a revocation.
#[test]
fn a_rebuilt_state_is_not_served_before_it_has_caught_up() {
    for damage in [|dir: &Path| damage_value(dir, b"damaged value"), forget_state] {
        let mut cluster = Cluster::start(3);
        cluster.client().put(b"victim", b"damaged value").unwrap();
        cluster.client().put(b"last", b"write").unwrap();
        cluster.wait_until_equal();
        // Before the damage, the node serves such a read.
        wait_for("a stale read", || cluster.stale_read(1, b"victim"));

        cluster.stop(1);
        cluster.kill_all();
        damage(&cluster.data_dir(1));

        for _ in 0..2 {
            cluster.restart(1);
            // The node must not serve it after an election timeout either.
            cluster.client_with_timeout(Duration::from_secs(3)).range(&stale("last")).unwrap_err();
            cluster.kill(1);
        }

        cluster.restart(1);
        cluster.restart(2);
        // Node 2 has an intact state, which it may serve before it has applied the last write.
        let (_, first) = wait_for("the first stale read", || cluster.stale_read(1, b"last"));
        assert_eq!(first.kvs.len(), 1);
    }
}

#[test]
fn the_last_survivor_serves_stale_reads_when_its_file_is_put_back() {
    let mut cluster = with_compacted_logs(3);
    cluster.stop(1);
    cluster.kill_all();

    let manifest = cluster.data_dir(1).join("state.manifest");
    let aside = cluster.directory().join("aside");
    fs::rename(&manifest, &aside).unwrap();
    cluster.spawn(1);
    cluster.wait_for_log(1, FETCHING);

    cluster.kill(1);
    fs::rename(&aside, &manifest).unwrap();
    cluster.restart(1);
    assert_eq!(cluster.client_of(1).range(&stale(key(0))).unwrap().reply.kvs.len(), 1);
}

fn stale(key: impl Into<Vec<u8>>) -> Range {
    let mut range = Range::key(key.into());
    range.options.consistency = Consistency::Stale;
    range
}

#[test]
fn a_single_node_without_a_copy_changes_nothing_and_says_so() {
    let mut cluster = with_compacted_logs(1);
    cluster.stop(1);
    let segment = state_segments(&cluster.data_dir(1)).remove(0);
    let intact = fs::read(&segment).unwrap();
    fs::remove_file(&segment).unwrap();

    let (code, said) = rejected(&mut cluster.command(1));
    assert_eq!(code, Some(1), "{said}");
    assert!(said.contains(".seg is damaged") && said.contains("no other member"), "{said}");
    assert!(said.contains("recover --skip-damaged"), "{said}");

    fs::write(&segment, intact).unwrap();
    cluster.restart(1);
    assert_there(&cluster, 0..10);
}

#[test]
fn skip_damaged_saves_the_rest_of_a_single_node_and_lists_the_lost_keys() {
    let mut cluster = Cluster::start_with(1, &SHORT_LOG);
    let dir = cluster.data_dir(1);
    let hostile = b"\x1b[2J\"\n";
    cluster.client().put(hostile, b"the only value").unwrap();
    cluster.client().put(b"twice", b"the first value").unwrap();
    cluster.client().put(b"twice", b"the second value").unwrap();
    put_many(&cluster, 0, MANY);
    wait_until("the log to be cut", || is_log_compacted(&cluster, 1));
    cluster.stop(1);

    damage_value(&dir, b"the only value");
    damage_value(&dir, b"the second value");
    let segment = state_segments(&dir).remove(0);
    let damaged = fs::read(&segment).unwrap();

    let (code, _, err) = run(&mut recover(&dir, &["--yes"]));
    assert!(code == Some(1) && err.contains("recover --skip-damaged"), "{err}");

    // The lost keys are listed before the command asks for confirmation.
    let (code, asked, err) = run(&mut recover(&dir, &["--skip-damaged"]));
    assert!(code == Some(1) && err.contains("nothing was changed"), "{err}");
    assert!(!dir.join("recovering.partial").exists());

    let (code, out, err) = run(&mut recover(&dir, &["--skip-damaged", "--yes"]));
    assert_eq!(code, Some(0), "{err}");
    assert!(out.contains("before-recovery-1/lost-keys.txt"), "{out}");
    let aside = dir.join("before-recovery-1");
    for said in [asked, out, fs::read_to_string(aside.join("lost-keys.txt")).unwrap()] {
        assert!(said.contains(r#"  lost "\x1b[2J\"\n": its value of revision 2"#), "{said}");
        assert!(said.contains(r#"  older "twice": it has its value of revision 3"#), "{said}");
    }
    assert!(fs::read(aside.join(segment.file_name().unwrap())).unwrap() == damaged);

    cluster.restart(1);
    assert_there(&cluster, (0..10).chain(MANY - 10..MANY));
    let mut client = cluster.client();
    assert_eq!(client.get(hostile).unwrap().reply, None);
    assert_eq!(*client.get(b"twice").unwrap().reply.unwrap().value, *b"the first value");
    client.put(b"after", b"the salvage").unwrap();
}

#[test]
fn skip_damaged_says_what_it_cannot_know_or_save() {
    let mut cluster = with_compacted_logs(1);
    cluster.stop(1);
    let dir = cluster.data_dir(1);

    let manifest = dir.join("state.manifest");
    let moved = dir.join("moved");
    fs::rename(&manifest, &moved).unwrap();
    let (code, _, err) = run(&mut recover(&dir, &["--skip-damaged", "--yes"]));
    assert!(code == Some(1) && err.contains("cannot save them"), "{err}");

    fs::rename(&moved, &manifest).unwrap();
    let segment = fs::File::options().write(true).open(&state_segments(&dir)[0]).unwrap();
    segment.set_len(1 << 20).unwrap();
    let (code, out, err) = run(&mut recover(&dir, &["--skip-damaged", "--yes"]));
    assert_eq!(code, Some(0), "{err}");
    assert!(out.contains("unknown keys: up to") && out.contains("list is incomplete"), "{out}");
    cluster.restart(1);
    assert_there(&cluster, 0..10);
}

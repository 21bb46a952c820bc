//! Disks that lose or damage synced data.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use kv_proto::MemberCommand;
use kv_testkit::faults::{Damage, damage_log, flip_log_bit};
use kv_testkit::programs::server;
use kv_testkit::workload::{assert_all_there, incompressible, put_all};
use kv_testkit::{Cluster, rejected, run, wait_for};

use crate::backup::recover::recover;
use crate::storage::repairs::damage_value;

const WRITES: u32 = 200;

/// Long enough for an election that must not happen.
const SEVERAL_ELECTION_TIMEOUTS: Duration = Duration::from_secs(6);

/// Flips a bit of this value in the first segment of the log, and returns that segment.
pub(crate) fn damage_entry(data: &Path, value: &[u8]) -> Vec<u8> {
    let segment = data.join("00000001.raft");
    let mut bytes = fs::read(&segment).unwrap();
    let at = bytes.windows(value.len()).position(|it| it == value).unwrap();
    bytes[at] ^= 1;
    fs::write(&segment, &bytes).unwrap();
    bytes
}

/// Leaves the log as the only copy of its entries, as it is shortly after they were written.
pub(crate) fn forget_state(data: &Path) {
    for file in fs::read_dir(data).unwrap().map(Result::unwrap) {
        if kv_store::is_state_file(file.file_name().to_str().unwrap()) {
            fs::remove_file(file.path()).unwrap();
        }
    }
}

/// The positions, in percent of the written part, and the kinds of damage: in different contents
/// and in each field of a record (`docs/internals/formats/log.md`). The first sector is left out,
/// because it has no entry. The last one is never zero, which cannot be told from one that was
/// never written.
const DAMAGES: [(usize, Damage); 12] = [
    (5, Damage::Zero),
    (5, Damage::Flip(0)),
    (10, Damage::Flip(9)),
    (20, Damage::Zero),
    (30, Damage::Flip(16)),
    (40, Damage::Stale),
    (50, Damage::Flip(497)),
    (60, Damage::Zero),
    (70, Damage::Flip(500)),
    (80, Damage::Flip(504)),
    (90, Damage::Stale),
    (100, Damage::Flip(511)),
];

/// The third of three nodes is stopped, the other two acknowledge 200 writes and are killed, and
/// the log of the second is damaged. The second and the third are a majority with a part of the
/// data. If the second cut its log at the damage and voted, they would elect a leader without the
/// other writes. So they must wait for the first.
#[test]
fn a_majority_with_a_damaged_node_waits_for_the_missing_entries() {
    // Each case spends most of its time waiting, so they run concurrently.
    thread::scope(|scope| {
        for cases in DAMAGES.chunks(2) {
            scope.spawn(move || {
                for &(percent, how) in cases {
                    assert_majority_waits(percent, how);
                }
            });
        }
    });
}

fn assert_majority_waits(percent: usize, how: Damage) {
    let mut cluster = Cluster::start(3);
    cluster.kill(3);
    put_all(&cluster, 0, WRITES);
    cluster.kill(1);
    cluster.kill(2);
    damage_log(&cluster.data_dir(2), percent, how);
    forget_state(&cluster.data_dir(2));

    cluster.restart(2);
    cluster.restart(3);
    let mut client = cluster.client_with_timeout(SEVERAL_ELECTION_TIMEOUTS);
    let served = client.get(b"key-00000").map(|response| response.reply);
    assert!(served.is_err(), "{percent} %, {how:?}: served without the first node: {served:?}");

    cluster.restart(1);
    assert_all_there(&cluster, WRITES);
    let leader = cluster.leader();
    wait_for("the damaged node to have everything back", || {
        (cluster.applied(2)? == cluster.applied(leader)?).then_some(())
    });

    // The node votes again, because there is a majority without the first node.
    cluster.kill(1);
    put_all(&cluster, WRITES, WRITES + 1);
    assert_all_there(&cluster, WRITES + 1);
}

/// The damaged node starts while the others serve: it is repaired, killed during the repair, and
/// repaired again.
#[test]
fn a_damaged_log_is_repaired_while_the_others_serve() {
    let mut cluster = Cluster::start(3);
    put_all(&cluster, 0, WRITES);
    let victim = cluster.leader();
    cluster.kill(victim);
    put_all(&cluster, WRITES, 2 * WRITES);

    for percent in [30, 70] {
        flip_log_bit(&cluster.data_dir(victim), percent);
        forget_state(&cluster.data_dir(victim));
        cluster.restart(victim);
        cluster.kill(victim);
    }

    let aside = fs::read_dir(cluster.data_dir(victim)).unwrap();
    let names = aside.map(|file| file.unwrap().file_name().into_string().unwrap());
    assert!(names.filter(|name| name.contains("damaged")).count() >= 2, "nothing is thrown away");

    cluster.restart(victim);
    let leader = cluster.leader();
    wait_for("the damaged node to have everything back", || {
        (cluster.applied(victim)? == cluster.applied(leader)?).then_some(())
    });

    cluster.kill(leader);
    assert_all_there(&cluster, 2 * WRITES);
}

#[test]
fn the_last_voter_of_a_cluster_that_has_shrunk_keeps_its_damaged_log() {
    let mut cluster = Cluster::start(2);
    cluster.client().change_members(MemberCommand::Remove { id: 2 }).unwrap();
    put_all(&cluster, 0, WRITES);
    cluster.stop(1);

    flip_log_bit(&cluster.data_dir(1), 100);
    let log = fs::read(cluster.data_dir(1).join("00000001.raft")).unwrap();

    let (code, said) = rejected(&mut cluster.command(1));
    assert!(code == Some(1) && said.contains("kv-server recover"), "{said}");
    assert!(fs::read(cluster.data_dir(1).join("00000001.raft")).unwrap() == log);
}

/// The node's flags name a second voter, and so does its log before the damage.
#[test]
fn the_last_voter_keeps_its_damaged_log_beside_a_damaged_manifest() {
    // In the second case, only the log after the damage has the removal.
    for is_manifest_older in [false, true] {
        let mut cluster = Cluster::start(2);
        let data = cluster.data_dir(1);
        let manifest = cluster.data_dir(1).join("state.manifest");
        cluster.client().put(b"old", b"damaged entry").unwrap();
        put_all(&cluster, 0, WRITES);
        cluster.stop(1);
        let older = fs::read(&manifest).unwrap();

        cluster.restart(1);
        cluster.client().change_members(MemberCommand::Remove { id: 2 }).unwrap();
        cluster.stop(1);

        let mut bytes = if is_manifest_older { older } else { fs::read(&manifest).unwrap() };
        let end = bytes.len();
        bytes[end - 20] ^= 1;
        fs::write(&manifest, bytes).unwrap();
        let log = damage_entry(&data, b"damaged entry");

        cluster.spawn(1);
        cluster.wait_for_log(1, "00000001.raft");
        cluster.wait_for_log(1, "no other voter");
        cluster.wait_for_exit(1);
        assert!(fs::read(data.join("00000001.raft")).unwrap() == log);
    }
}

#[test]
fn recover_keeps_the_entries_after_damage_that_the_state_covers() {
    let mut cluster = Cluster::start(1);
    put_all(&cluster, 0, WRITES);
    cluster.stop(1);

    let data = cluster.data_dir(1);
    let old = cluster.directory().join("old");
    assert_eq!(run(Command::new("cp").arg("-a").arg(&data).arg(&old)).0, Some(0));
    cluster.restart(1);
    put_all(&cluster, WRITES, WRITES + 10);
    cluster.kill(1);

    // With the old state, only the log has the last writes, as after a crash right after them.
    let state_files = |dir: &Path| {
        let files = fs::read_dir(dir).unwrap().map(Result::unwrap);
        files.filter(|file| file.file_name().to_str().unwrap().starts_with("state."))
    };
    for file in state_files(&data) {
        fs::remove_file(file.path()).unwrap();
    }
    for file in state_files(&old) {
        fs::rename(file.path(), data.join(file.file_name())).unwrap();
    }

    let (_, intact, _) = run(server().args(["log", "verify"]).arg(&data));
    let end = intact.split(" up to ").nth(1).unwrap().split(' ').next().unwrap();
    flip_log_bit(&data, 20);
    let (_, damaged, _) = run(server().args(["log", "verify"]).arg(&data));
    assert!(damaged.contains(&format!("keeps the log up to {end}\n")), "{intact}{damaged}");

    let log = fs::read(data.join("00000001.raft")).unwrap();
    let (_, said) = rejected(server().args(["recover", "--data-dir"]).arg(&data));
    assert!(said.contains("nothing was changed"), "{said}");
    assert!(fs::read(data.join("00000001.raft")).unwrap() == log);

    let (code, out, said) = run(server().args(["recover", "--yes", "--data-dir"]).arg(&data));
    assert_eq!(code, Some(0), "{out}{said}");
    cluster.restart(1);
    assert_all_there(&cluster, WRITES + 10);
}

#[test]
fn a_start_destroys_nothing_of_a_damaged_state_beside_a_damaged_log() {
    let value = b"the value that is damaged";
    for is_alone in [true, false] {
        let mut cluster = Cluster::start(2);
        put_all(&cluster, 0, WRITES);
        cluster.client().put(b"victim", value).unwrap();
        cluster.wait_until_equal();
        if is_alone {
            cluster.client().change_members(MemberCommand::Remove { id: 2 }).unwrap();
        }

        cluster.stop(1);
        cluster.kill(2);
        flip_log_bit(&cluster.data_dir(1), 10);
        damage_value(&cluster.data_dir(1), value);

        if is_alone {
            cluster.spawn(1);
            cluster.wait_for_log(1, "no other voter");
            cluster.wait_for_exit(1);
        } else {
            cluster.spawn(1);
            cluster.wait_for_log(1, "is fetching the state");
            cluster.kill(1);
        }

        let flags = ["recover", "--yes", "--skip-damaged", "--data-dir"];
        let (code, out, said) = run(server().args(flags).arg(cluster.data_dir(1)));
        assert_eq!(code, Some(0), "{out}{said}");
        cluster.restart(1);
        assert_all_there(&cluster, WRITES);
    }
}

#[test]
fn a_damaged_value_beside_old_damage_in_the_log_costs_no_vote() {
    let mut cluster = Cluster::start(3);
    put_all(&cluster, 0, WRITES);
    cluster.client().put(b"victim", b"damaged value").unwrap();
    cluster.wait_until_equal();

    cluster.stop(1);
    cluster.kill(3);
    flip_log_bit(&cluster.data_dir(1), 10);
    damage_value(&cluster.data_dir(1), b"damaged value");

    cluster.spawn(1);
    put_all(&cluster, WRITES, WRITES + 1);
    assert_all_there(&cluster, WRITES + 1);
}

#[test]
fn a_node_with_a_damaged_state_keeps_the_end_of_its_log_for_a_lagging_member() {
    for megabytes in [0, 24] {
        let mut cluster = Cluster::start(3);
        put_all(&cluster, 0, WRITES / 2);
        for number in 0..megabytes {
            cluster.client().put(b"large", &incompressible(number, 1_000_000)).unwrap();
        }
        cluster.wait_until_equal();

        cluster.stop(2);
        put_all(&cluster, WRITES / 2, WRITES);
        cluster.client().put(b"victim", b"damaged value").unwrap();
        wait_for("node 1", || (cluster.applied(1)? == cluster.applied(3)?).then_some(()));

        cluster.stop(1);
        cluster.kill(3);
        flip_log_bit(&cluster.data_dir(1), 10);
        damage_value(&cluster.data_dir(1), b"damaged value");

        cluster.restart(2);
        cluster.spawn(1);
        assert_all_there(&cluster, WRITES);
        let victim = cluster.client().get(b"victim").unwrap().reply.unwrap();
        assert_eq!(&*victim.value, b"damaged value");

        cluster.stop(1);
        let files = fs::read_dir(cluster.data_dir(1)).unwrap().map(|it| it.unwrap().path());
        let segments: Vec<_> = files.filter(|it| it.extension() == Some("raft".as_ref())).collect();
        assert!(!segments.is_empty(), "the log has no segment");
        for segment in segments {
            let bytes = segment.metadata().unwrap().len();
            assert!(bytes < 20_000_000, "the whole log was copied into {}", segment.display());
        }
    }
}

#[test]
fn a_long_log_with_every_entry_rebuilds_a_damaged_state_without_a_peer() {
    let mut cluster = with_damaged_state_and_long_log();
    cluster.restart(1);
    cluster.wait_for_log(1, "state from the log");
    cluster.restart(2);
    assert_eq!(&*cluster.client().get(b"victim").unwrap().reply.unwrap().value, b"damaged value");
}

#[test]
fn a_log_that_is_too_long_to_copy_leaves_the_damaged_state_to_a_peer() {
    let mut cluster = with_damaged_state_and_long_log();
    cluster.restart(2);
    cluster.restart_with(1, &["--memory", "32MiB"]);
    cluster.wait_for_log(1, "repaired the state with");
    assert_eq!(&*cluster.client().get(b"victim").unwrap().reply.unwrap().value, b"damaged value");
}

/// Returns a stopped cluster. The log of node 1 is damaged, but has every entry.
fn with_damaged_state_and_long_log() -> Cluster {
    let mut cluster = Cluster::start(3);
    cluster.client().put(b"victim", b"damaged value").unwrap();
    for number in 0..24 {
        cluster.client().put(b"large", &incompressible(number, 1_000_000)).unwrap();
    }
    cluster.wait_until_equal();
    cluster.stop(1);
    cluster.kill_all();

    // The first sector is the header of the segment.
    flip_log_bit(&cluster.data_dir(1), 0);
    damage_value(&cluster.data_dir(1), b"damaged value");
    cluster
}

#[test]
fn the_state_of_a_lagging_member_does_not_replace_the_only_copy() {
    let mut cluster = Cluster::start(3);
    put_all(&cluster, 0, WRITES / 2);
    cluster.wait_until_equal();

    cluster.stop(2);
    put_all(&cluster, WRITES / 2, WRITES);
    wait_for("node 1", || (cluster.applied(1)? == cluster.applied(3)?).then_some(()));
    cluster.stop(1);
    cluster.kill(3);

    let data = cluster.data_dir(1);
    let manifest = cluster.data_dir(1).join("state.manifest");
    flip_log_bit(&data, 10);
    let mut bytes = fs::read(&manifest).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&manifest, bytes).unwrap();

    let mut verify = server();
    verify.args(["log", "verify"]).arg(&data).env("TMPDIR", cluster.directory().join("missing"));
    let (_, verified, _) = run(&mut verify);
    assert!(verified.contains("keeps the log up to"), "{verified}");
    flip_log_bit(&data, 100);

    cluster.restart(2);
    cluster.spawn(1);
    cluster.wait_for_log(1, "is fetching the state");
    // Nothing must happen, although there is time for an election and many copies.
    thread::sleep(SEVERAL_ELECTION_TIMEOUTS);
    cluster.kill_all();

    let flags = ["recover", "--yes", "--skip-damaged", "--data-dir"];
    let (code, out, said) = run(server().args(flags).arg(&data));
    assert_eq!(code, Some(0), "{out}{said}");
    cluster.restart(1);
    assert_all_there(&cluster, WRITES);
}

#[test]
fn recover_says_that_a_log_was_cut_before() {
    let mut cluster = Cluster::start(3);
    put_all(&cluster, 0, WRITES);
    cluster.kill_all();

    flip_log_bit(&cluster.data_dir(1), 100);
    cluster.restart(1);
    cluster.stop(1);

    let (_, out, said) =
        run(server().args(["recover", "--yes", "--data-dir"]).arg(cluster.data_dir(1)));
    assert!(out.contains("has lost the end of its log"), "{out}{said}");
}

#[test]
fn a_missing_state_is_created_again_from_a_complete_log() {
    let mut cluster = Cluster::start(1);
    put_all(&cluster, 0, WRITES);
    cluster.stop(1);

    for recovers in [false, true] {
        fs::remove_file(cluster.data_dir(1).join("state.manifest")).unwrap();
        if recovers {
            let (code, out, said) = run(&mut recover(&cluster.data_dir(1), &["--yes"]));
            assert_eq!(code, Some(0), "{out}{said}");
        }
        cluster.restart(1);
        assert_all_there(&cluster, WRITES);
        cluster.stop(1);
    }
}

/// Returns the segment files of the state in a data directory, in the order of their names.
pub(crate) fn state_segments(dir: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
    let mut segments: Vec<_> = files.filter(|it| it.extension() == Some("seg".as_ref())).collect();
    segments.sort();
    segments
}

/// Returns every file of a directory with its content.
fn content(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
    files.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

/// A directory that cannot be repaired is rejected and stays unchanged. The other nodes serve, and
/// the node returns with the missing file, or with an empty directory.
#[test]
fn a_directory_beyond_repair_is_rejected_with_advice_and_stays_unchanged() {
    let mut cluster = Cluster::start(3);
    put_all(&cluster, 0, WRITES);
    let victim = cluster.leader();
    let data = cluster.data_dir(victim);
    cluster.stop(victim);

    let meta = data.join("meta");
    let witness = data.join("witness");
    let right = fs::read(&meta).unwrap();
    for (lost, what) in [(false, "meta is damaged"), (true, "meta is missing")] {
        fs::write(&meta, &right[..40]).unwrap();
        if lost {
            fs::remove_file(&meta).unwrap();
        }
        let before = content(&data);
        let (code, said) = rejected(&mut cluster.command(victim));
        assert_eq!(code, Some(1), "{said}");
        assert!(said.contains(what) && said.contains("Put the right file back"), "{said}");
        assert_eq!(content(&data), before, "nothing was changed");
        put_all(&cluster, WRITES, WRITES + 10);
    }

    fs::write(&meta, &right).unwrap();
    cluster.restart(victim);
    cluster.stop(victim);

    flip_log_bit(&data, 50);
    fs::remove_file(&witness).unwrap();
    let before = content(&data);
    let (code, said) = rejected(&mut cluster.command(victim));
    assert_eq!(code, Some(1), "{said}");
    assert!(said.contains("witness is missing") && said.contains("--rejoin"), "{said}");
    assert_eq!(content(&data), before, "nothing was changed");
    put_all(&cluster, WRITES + 10, WRITES + 20);

    fs::rename(&data, cluster.directory().join("aside")).unwrap();
    cluster.restart_with(victim, &["--rejoin"]);
    let leader = cluster.leader();
    wait_for("the node to have everything back", || {
        (cluster.applied(victim)? == cluster.applied(leader)?).then_some(())
    });
    assert_all_there(&cluster, WRITES + 20);
}

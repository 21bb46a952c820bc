//! Compacted logs, and nodes that need a snapshot because of them.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use kv_client::{Client, Error};
use kv_proto::{Range, Revision, Role, RpcError};
use kv_testkit::workload::{StopOnDrop, incompressible, key};
use kv_testkit::{Cluster, wait_for, wait_until};

/// Flags for a short log in small files.
pub(crate) const SHORT_LOG: [&str; 6] =
    ["--log-keep-entries", "50", "--log-keep-size", "64KiB", "--log-segment-size", "64KiB"];

pub(crate) const VALUE_BYTES: usize = 1000;

/// Enough writes for compactions of the log, and for a state of a few megabytes.
pub(crate) const MANY: u32 = 4000;

fn value(number: u32) -> Vec<u8> {
    incompressible(number, VALUE_BYTES)
}

/// Writes `first..last`, all of which must be acknowledged.
pub(crate) fn put_many(cluster: &Cluster, first: u32, last: u32) {
    let next = AtomicU32::new(first);
    std::thread::scope(|scope| {
        for _ in 0..16 {
            scope.spawn(|| {
                let mut client = cluster.client();
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= last {
                        return;
                    }
                    client.put(&key(number), &value(number)).unwrap();
                }
            });
        }
    });
}

/// Runs `scenario` while four clients write. Returns the number of acknowledged writes, which are
/// numbered from `first` on. None of them may be missing.
pub(crate) fn while_writing(
    cluster: &mut Cluster,
    first: u32,
    scenario: impl FnOnce(&mut Cluster),
) -> u32 {
    let should_stop = AtomicBool::new(false);
    let next = AtomicU32::new(first);
    let clients: Vec<Client> =
        (0..4).map(|_| cluster.client_with_timeout(Duration::from_secs(5))).collect();

    let acknowledged = std::thread::scope(|scope| {
        let writers: Vec<_> = clients
            .into_iter()
            .map(|mut client| {
                let should_stop = &should_stop;
                let next = &next;
                scope.spawn(move || {
                    let mut done = Vec::new();
                    while !should_stop.load(Ordering::Relaxed) {
                        let number = next.fetch_add(1, Ordering::Relaxed);
                        if client.put(&key(number), &value(number)).is_ok() {
                            done.push(number);
                        }
                        std::thread::sleep(PAUSE);
                    }
                    done
                })
            })
            .collect();

        // Also stops the writers if `scenario` panics.
        let stop = StopOnDrop(&should_stop);
        scenario(cluster);
        drop(stop);
        writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect::<Vec<u32>>()
    });

    assert_there(cluster, acknowledged.iter().copied());
    u32::try_from(acknowledged.len()).unwrap()
}

/// The pause between two writes of a writer, so that the state stays small.
const PAUSE: Duration = Duration::from_millis(10);

pub(crate) fn assert_there(cluster: &Cluster, numbers: impl Iterator<Item = u32>) {
    let mut client = cluster.client();
    for number in numbers {
        let found = client.get(&key(number)).unwrap().reply;
        assert_eq!(found.map(|kv| kv.value.to_vec()), Some(value(number)), "key {number}");
    }
}

/// Returns whether this write exists, or `None` without a response.
pub(crate) fn is_there(client: &mut Client, number: u32) -> Option<bool> {
    client.get(&key(number)).ok().map(|response| response.reply.is_some())
}

pub(crate) fn is_log_compacted(cluster: &Cluster, id: usize) -> bool {
    first_log_file(&cluster.data_dir(id)) > 1
}

/// Returns the number of the first file of the log in this data directory.
pub(crate) fn first_log_file(data: &Path) -> u32 {
    let meta = fs::read(data.join("meta")).unwrap();
    // The number of the first segment, at the offset in docs/internals/formats/log.md.
    u32::from_le_bytes(meta[40..44].try_into().unwrap())
}

pub(crate) fn is_receiving(cluster: &Cluster, id: usize) -> bool {
    cluster.data_dir(id).join("state.draft").exists()
}

pub(crate) fn installs(cluster: &Cluster, id: usize) -> usize {
    cluster.log(id).matches("has installed a snapshot").count()
}

/// Returns three nodes and the id of a stopped follower, which needs entries that the others have
/// compacted.
fn with_one_far_behind(flags: &[&str]) -> (Cluster, usize) {
    let mut cluster = Cluster::start_with(3, &[&SHORT_LOG, flags].concat());
    put_many(&cluster, 0, 100);

    let behind = cluster.leader() % 3 + 1;
    leave_far_behind(&mut cluster, behind, 100);
    (cluster, behind)
}

/// Kills a follower, writes `first..MANY`, and waits until it can only catch up with a snapshot.
pub(crate) fn leave_far_behind(cluster: &mut Cluster, behind: usize, first: u32) {
    cluster.kill(behind);
    let others = cluster.numbers().filter(|id| *id != behind);
    let last_files: Vec<_> = others.map(|id| (id, last_log_file(cluster, id))).collect();

    put_many(cluster, first, MANY);

    // An early compaction may remove only entries that the follower has. Either node may lead next.
    for (id, last) in last_files {
        wait_until("the follower's next entry to be compacted", || {
            first_log_file(&cluster.data_dir(id)) > last
        });
    }
}

#[test]
fn a_follower_that_needs_a_snapshot_gets_it_under_load() {
    let (mut cluster, behind) = with_one_far_behind(&[]);
    let written = while_writing(&mut cluster, MANY, |cluster| {
        cluster.restart(behind);
        wait_until("a snapshot", || installs(cluster, behind) > 0);
        wait_for("the rest of the log", || {
            let (applied, _) = cluster.applied(behind)?;
            let (leader, _) = cluster.applied(cluster.leader())?;
            (applied + 500 > leader).then_some(())
        });
    });

    assert!(written > 0);
    cluster.wait_until_equal();
    assert_eq!(installs(&cluster, behind), 1, "and from then on by the log");
    assert!(!is_receiving(&cluster, behind), "nothing is left over");

    // The node can form a majority.
    let leader = cluster.leader();
    cluster.kill(leader);
    assert_there(&cluster, (0..MANY).step_by(50));
    put_many(&cluster, MANY, MANY + 10);
}

/// At its rate alone, the snapshot would take minutes. Far more is written meanwhile than the log
/// keeps for other followers.
#[test]
fn one_snapshot_is_enough_although_writes_are_faster_than_its_rate() {
    let (mut cluster, behind) = with_one_far_behind(&["--snapshot-rate", "16KiB"]);
    cluster.restart(behind);
    wait_until("a snapshot on its way", || is_receiving(&cluster, behind));

    let should_stop = AtomicBool::new(false);
    let cluster = &cluster;
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&should_stop);
        for writer in 0..16 {
            let should_stop = &should_stop;
            scope.spawn(move || {
                let mut client = cluster.client();
                let value = incompressible(writer, 4000);
                while !should_stop.load(Ordering::Relaxed) {
                    client.put(&key(MANY + writer), &value).unwrap();
                }
            });
        }

        wait_until("a snapshot", || installs(cluster, behind) > 0);
        let (goal, _) = wait_for("the leader's index", || cluster.applied(cluster.leader()));
        wait_for("the rest of the log", || (cluster.applied(behind)?.0 >= goal).then_some(()));
    });

    assert_eq!(installs(cluster, behind), 1);
}

#[test]
fn nodes_restart_with_compacted_logs() {
    let mut cluster = Cluster::start_with(3, &SHORT_LOG);
    put_many(&cluster, 0, MANY);
    wait_until("all logs to be cut", || (1..=3).all(|id| is_log_compacted(&cluster, id)));
    // A follower that lagged at the kill could need a snapshot.
    cluster.wait_until_equal();

    cluster.kill_all();
    for id in 1..=3 {
        cluster.restart(id);
    }

    cluster.wait_until_equal();
    assert_there(&cluster, (0..MANY).step_by(10));
    assert!((1..=3).all(|id| installs(&cluster, id) == 0), "nobody needs a snapshot");
}

#[test]
fn a_leader_that_sends_a_large_snapshot_slowly_stays_leader_and_responds() {
    // About 4 MB at 1 MiB/s. That is longer than an election timeout.
    let (mut cluster, behind) = with_one_far_behind(&["--snapshot-rate=1MiB"]);
    let leader = cluster.leader();
    let status = |cluster: &Cluster| {
        let node = cluster.client().status(&cluster.client_address(leader)).unwrap().reply.node;
        (node.role, node.term, node.sending)
    };
    let before = status(&cluster);
    assert_eq!((before.0, before.2.as_slice()), (Role::Leader, &[][..]));

    let written = while_writing(&mut cluster, MANY, |cluster| {
        cluster.restart(behind);
        wait_until("a snapshot on its way", || is_receiving(cluster, behind));
        assert_eq!(installs(cluster, behind), 0);
        let progress = wait_for("news of it", || {
            status(cluster).2.first().copied().filter(|it| it.done > 0 && it.bytes > 0)
        });
        assert_eq!(progress.to, u64::try_from(behind).unwrap());
        assert!(progress.pieces > 0 && progress.done <= progress.total, "{progress:?}");
        wait_until("it to arrive", || installs(cluster, behind) > 0);
    });

    wait_until("the end of it to be known", || status(&cluster).2.is_empty());
    assert_eq!(status(&cluster), before);
    assert!(written > 100, "only {written} writes in three seconds");
    cluster.wait_until_equal();
}

#[test]
fn a_snapshot_arrives_despite_crashes_of_its_receiver_and_sender() {
    let (mut cluster, behind) = with_one_far_behind(&["--snapshot-rate", "2MiB"]);
    while_writing(&mut cluster, MANY, |cluster| {
        for _ in 0..3 {
            cluster.restart(behind);
            wait_until("a snapshot on its way", || is_receiving(cluster, behind));
            cluster.kill(behind);
        }

        cluster.restart(behind);
        for _ in 0..2 {
            wait_until("a snapshot on its way", || {
                is_receiving(cluster, behind) || installs(cluster, behind) > 0
            });
            let leader = cluster.leader();
            cluster.kill(leader);
            cluster.restart(leader);
            cluster.leader();
        }
        wait_until("a snapshot", || installs(cluster, behind) > 0);
    });

    cluster.wait_until_equal();
    assert!(!is_receiving(&cluster, behind), "nothing is left over");
}

fn last_log_file(cluster: &Cluster, id: usize) -> u32 {
    let names = fs::read_dir(cluster.data_dir(id)).unwrap();
    let number = |name: &str| name.strip_suffix(".raft")?.parse().ok();
    names.filter_map(|it| number(it.ok()?.file_name().to_str()?)).max().unwrap()
}

/// Returns true if this revision was removed.
fn is_forgotten(client: &mut Client, revision: Revision) -> bool {
    let mut range = Range::key(key(0));
    range.options.revision = Some(revision);
    matches!(client.range(&range), Err(Error::Server(RpcError::Compacted { .. })))
}

/// In each round, one node is killed and returns when it needs a snapshot, and the next one is
/// killed during the transfer. Some keys are overwritten all the time, and their old revisions are
/// removed.
#[test]
fn no_acknowledged_write_is_lost_during_crashes_compactions_and_snapshots() {
    const ROUNDS: usize = 4;
    let past = ["--keep-revisions", "50"];
    let mut cluster = Cluster::start_with(3, &[&SHORT_LOG[..], &past].concat());
    put_many(&cluster, 0, 500);

    let should_stop = AtomicBool::new(false);
    let mut busy = cluster.client_with_timeout(Duration::from_secs(5));
    let before = cluster.client().get(&key(0)).unwrap().header.revision;
    while_writing(&mut cluster, 500, |cluster| {
        std::thread::scope(|scope| {
            let stop = StopOnDrop(&should_stop);
            scope.spawn(|| {
                for number in (0..20).cycle().take_while(|_| !should_stop.load(Ordering::Relaxed)) {
                    // The call may fail while there is no leader.
                    let _ = busy.put(format!("busy/{number}").as_bytes(), &value(number));
                    std::thread::sleep(PAUSE);
                }
            });

            for round in 0..ROUNDS {
                let victim = round % 3 + 1;
                cluster.kill(victim);
                // Waits until the others have compacted the log entries that the victim needs.
                for other in (1..=3).filter(|id| *id != victim) {
                    let last = last_log_file(cluster, other);
                    wait_until("what it lacks to be cut off", || {
                        first_log_file(&cluster.data_dir(other)) > last
                    });
                }
                cluster.restart(victim);
            }
            drop(stop);
        });
    });

    cluster.wait_until_equal();
    let installed: usize = (1..=3).map(|id| installs(&cluster, id)).sum();
    assert!(installed + 1 >= ROUNDS, "only {installed} snapshots were needed");
    for id in 1..=3 {
        let mut client = cluster.client_of(id);
        assert!(is_forgotten(&mut client, before), "node {id} forgets nothing");
    }
}

/// The power may fail after the state was replaced and before the log has its position, or even the
/// term of the leader that sent it.
#[test]
fn a_node_continues_from_a_state_that_was_replaced_right_before_a_crash() {
    let (mut cluster, behind) = with_one_far_behind(&[]);
    let leader = cluster.leader();
    cluster.stop(leader);
    cluster.restart(leader);
    let leader = cluster.leader();
    put_many(&cluster, MANY, MANY + 10);
    cluster.stop(leader);

    let segments = crate::storage::damage::state_segments(&cluster.data_dir(leader));
    for file in segments.into_iter().chain([cluster.data_dir(leader).join("state.manifest")]) {
        fs::copy(&file, cluster.data_dir(behind).join(file.file_name().unwrap())).unwrap();
    }
    // The incomplete file of another snapshot is removed.
    let draft = cluster.data_dir(behind).join("state.draft");
    fs::write(&draft, "half of a snapshot").unwrap();

    cluster.restart(behind);
    assert!(!draft.exists());

    put_many(&cluster, MANY + 10, MANY + 20);
    cluster.restart(leader);
    cluster.wait_until_equal();
    assert_eq!(installs(&cluster, behind), 0);
}

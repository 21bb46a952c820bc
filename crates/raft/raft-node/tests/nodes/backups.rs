//! Backups, recovery after a lost majority, and a state on disk.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::atomic::Ordering;

use raft_node::{BackupError, Node, Problem, Settings, StartError, StateStore};

use crate::disk_map::DiskMap;
use crate::probe::{probes, probes_of};
use crate::problems::{leave_behind, without_exit};
use crate::{Cluster, TIMEOUT, Text, settings, wait_until};

/// Starts a new cluster of three from a backup.
pub(crate) fn restored<S: StateStore>(
    backup: &Path,
    empty: impl Fn(&Settings) -> S + Send + Sync + 'static,
) -> Cluster<S> {
    let mut cluster = Cluster::unstarted(3, empty);
    // A restored node would wait for a response at each port that is bound.
    cluster.listeners.clear();
    for id in 1..=3 {
        cluster.start_node(id, |settings| {
            "restored".clone_into(&mut settings.cluster);
            settings.timeout = TIMEOUT;
            // A restore needs no permission.
            settings.is_production = true;
            raft_node::restore(backup, settings).unwrap();
        });
    }
    cluster
}

#[test]
fn a_backup_becomes_a_new_cluster_whose_members_can_rejoin() {
    let old = Cluster::start(1);
    old.write("before ");
    let backup = old.dir.path().join("backup");
    let index = old.nodes[&1].backup(&backup).unwrap();
    old.write("lost ");

    let mut new = restored(&backup, |_| Text::default());
    assert_eq!(new.nodes[&2].submit(b"after").wait(), Ok(12));
    assert!(new.nodes[&2].status().unwrap().applied > index, "indexes continue");
    new.write_everywhere();

    new.stop(3);
    std::fs::remove_dir_all(new.dir(3)).unwrap();
    new.start_node(3, |settings| {
        settings.cluster = "restored".to_owned();
        settings.rejoins = true;
    });
    wait_until("it has what was never in a log", || {
        new.nodes[&3].read_local(|text| text.0.starts_with(b"before after")).unwrap()
    });
}

#[test]
fn a_backup_is_not_restored_if_it_is_damaged_or_could_mix_two_clusters() {
    let cluster = Cluster::start(1);
    cluster.write("text");
    let backup = cluster.dir.path().join("backup");
    let elsewhere = cluster.dir(7);

    let nowhere = cluster.nodes[&1].backup(elsewhere.join("backup")).unwrap_err();
    assert!(nowhere.to_string().contains("7/backup"), "{nowhere}");
    cluster.nodes[&1].backup(&backup).unwrap();

    let mut settings = settings(1, cluster.members.clone(), cluster.dir.path());
    let restore = |settings: &Settings| raft_node::restore(&backup, settings).unwrap_err();
    assert!(matches!(restore(&settings), BackupError::SameName(_)));

    settings.cluster = "new".to_owned();
    assert!(matches!(restore(&settings), BackupError::NotEmpty(_)));

    settings.dir = elsewhere;
    let bytes = std::fs::read(&backup).unwrap();
    std::fs::write(&backup, &bytes[..bytes.len() - 1]).unwrap();
    assert!(matches!(restore(&settings), BackupError::File { path, .. } if path == backup));
    assert_eq!(settings.dir.read_dir().unwrap().count(), 0);
}

#[test]
fn overlapping_backups_leave_one_intact_file_for_its_owner() {
    let (cluster, controls) = probes(3, |settings| settings.timeout = TIMEOUT);
    cluster.nodes[&1].submit(b"x").wait().unwrap();
    let backup = cluster.dir(9);
    let unfinished = || {
        let names = cluster.dir.path().read_dir().unwrap().map(|it| it.unwrap().path());
        names.filter(|path| path.extension().is_some_and(|it| it == "new")).count()
    };

    std::thread::scope(|scope| {
        let closed: Vec<_> = controls.iter().map(|it| it.save.close()).collect();
        for (id, controls) in (1..=2).zip(&controls) {
            controls.saves_in_background.store(true, Ordering::Relaxed);
            let node = &cluster.nodes[&id];
            let backup = &backup;
            scope.spawn(move || node.backup(backup).unwrap());
        }
        wait_until("each writes a file of its own", || unfinished() == 2);
        drop(closed);
    });

    assert_eq!(backup.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let new = restored(&backup, |_| Text::default());
    assert_eq!(new.nodes[&1].read_local(|text| text.0.clone()), Ok(1_u64.to_le_bytes().into()));
}

#[test]
fn a_restored_member_does_not_start_beside_members_that_began_empty() {
    let old = Cluster::start(1);
    old.write("backup");
    let backup = old.dir(9);
    old.nodes[&1].backup(&backup).unwrap();

    let mut new = Cluster::unstarted(3, |_| Text::default());
    new.start_all_but(1, |settings| "new".clone_into(&mut settings.cluster));
    new.write("other");
    assert!(new.nodes.values().all(|node| node.read(|_| ()).is_ok()));

    let mut settings = settings(1, new.members.clone(), new.dir.path());
    settings.cluster = "new".to_owned();
    settings.listener = new.listeners.remove(&1);
    raft_node::restore(&backup, &settings).unwrap();

    let error = Node::start(settings, Text::default()).unwrap_err();
    assert!(matches!(error, StartError::RestoredDifferently { .. }), "{error}");
}

#[test]
fn empty_members_that_wait_for_a_restored_one_get_its_backup() {
    let old = Cluster::start(1);
    old.write("backup");
    let backup = old.dir(9);
    old.nodes[&1].backup(&backup).unwrap();

    let mut new = Cluster::unstarted(3, |_| Text::default());
    for id in 1..=3 {
        new.start_node(id, |settings| {
            "new".clone_into(&mut settings.cluster);
            if id == 3 {
                raft_node::restore(&backup, settings).unwrap();
            }
        });
    }

    // The two could have been restored too, and have lost later writes. One confirmation is enough.
    for id in 1..=2 {
        crate::founding::wait_for_reason(&new.nodes[&id], "no majority of the members has");
    }
    raft_node::resolve(new.dir(1), raft_node::Resolution::Rejoin).unwrap();

    for node in new.nodes.values() {
        assert_eq!(node.read(|text| text.0.clone()), Ok(b"backup".to_vec()));
    }
}

#[test]
fn a_node_whose_log_is_deleted_saves_its_state_for_a_recovery() {
    let (handler, problems) = without_exit();
    let mut cluster = Cluster::start_with(1, |settings| {
        settings.problems = handler.clone();
        settings.save_after_bytes = u64::MAX;
    });
    cluster.write("only in the log");

    std::fs::remove_file(cluster.dir(1).join("00000001.raft")).unwrap();
    assert!(matches!(problems.recv_timeout(TIMEOUT), Ok(Problem::FileMissing(_))));
    cluster.stop(1);

    let backup = cluster.dir(9);
    raft_node::recover(cluster.dir(1), Text::default(), &backup).unwrap();
    let new = restored(&backup, |_| Text::default());
    assert_eq!(new.nodes[&1].read(|text| text.0.clone()), Ok(b"only in the log".to_vec()));
}

#[test]
fn a_survivor_is_recovered_with_its_whole_log() {
    let mut old = Cluster::start_with(3, |settings| settings.save_after_bytes = u64::MAX);
    let state = old.dir(1).join("state");
    let at_the_start = std::fs::read(&state).unwrap();
    old.write("all of it ");
    old.write_everywhere();
    let logged = old.nodes[&1].status().unwrap().node.raft.last;
    let text = old.nodes[&1].read_local(|text| text.0.clone());

    let backup = old.dir(9);
    let recover = |old: &Cluster| raft_node::recover(old.dir(1), Text::default(), &backup);
    assert!(recover(&old).is_err(), "the node is running");

    old.nodes.clear();
    // As after a crash, only the log has the commands.
    std::fs::write(state, at_the_start).unwrap();
    let recovery = recover(&old).unwrap();
    assert!(recovery.committed <= recovery.last);
    assert!((recovery.last_term, recovery.last) >= (logged.term, logged.index));

    let new = restored(&backup, |_| Text::default());
    assert_eq!(new.nodes[&3].read_local(|text| text.0.clone()), text);
    new.write_everywhere();
}

#[test]
fn damage_to_commands_that_the_state_has_loses_none_of_the_later_ones() {
    let mut cluster = Cluster::start(1);
    cluster.write("saved ");
    cluster.stop(1);
    let state = cluster.dir(1).join("state");
    let segment = cluster.dir(1).join("00000001.raft");
    let saved = std::fs::read(&state).unwrap();

    cluster.start_node(1, |_| {});
    cluster.write("logged");
    cluster.stop(1);
    std::fs::write(state, saved).unwrap();

    let flip = |text: &[u8]| {
        let mut log = std::fs::read(&segment).unwrap();
        let at = log.windows(text.len()).position(|it| it == text).unwrap();
        log[at] ^= 1;
        std::fs::write(&segment, log).unwrap();
    };

    let backup = cluster.dir(9);
    let recover = || raft_node::recover(cluster.dir(1), Text::default(), &backup).unwrap();
    let whole = recover();

    flip(b"saved ");
    assert_eq!(recover(), whole);

    flip(b"logged");
    assert!(recover().has_lost_entries && !whole.has_lost_entries);

    // The flip has turned the "l" into an "m". Flipping it again restores the command.
    flip(b"mogged");

    cluster.start_node(1, |_| {});
    assert_eq!(cluster.write("!"), "saved logged!".len());
}

fn open(settings: &Settings) -> DiskMap {
    DiskMap::open(&settings.dir.with_extension("database")).unwrap()
}

fn has(node: &Node<DiskMap>, key: &'static str, value: &str) -> bool {
    node.read_local(|map| map.get(key).unwrap()).unwrap().as_deref() == Some(value)
}

#[test]
fn a_state_on_disk_is_kept_once_and_sent_to_a_node_that_is_behind() {
    let mut cluster = Cluster::of(3, open, |settings| settings.timeout = TIMEOUT);
    cluster.nodes[&3].submit(b"first=1").wait().unwrap();
    cluster.stop(3);

    let before = cluster.leader().status().unwrap().node.raft.last.index;
    let filler = format!("filler={}", "x".repeat(2000));
    wait_until("the logs are cut", || {
        cluster.nodes[&1].submit(filler.as_bytes()).wait().unwrap();
        cluster.nodes.values().all(|it| it.status().unwrap().node.raft.start.index > before)
    });

    let has_copy = |cluster: &Cluster<_>| (1..=3).any(|id| cluster.dir(id).join("state").exists());
    // The leader may have prepared a snapshot before it noticed that node 3 is down.
    let fill_until_without_copy = |cluster: &Cluster<_>| {
        wait_until("no snapshot remains", || {
            // A follower that needs a snapshot would not learn the result of its command.
            _ = cluster.leader().propose(filler.as_bytes());
            !has_copy(cluster)
        });
    };
    fill_until_without_copy(&cluster);
    assert_eq!(cluster.nodes[&2].submit(b"first=2").wait(), Ok(Some("1".to_owned())));

    cluster.start_node(3, |_| {});
    wait_until("it catches up", || has(&cluster.nodes[&3], "first", "2"));
    assert!(cluster.nodes[&3].status().unwrap().node.counters.snapshots_installed > 0);
    fill_until_without_copy(&cluster);

    let backup = cluster.dir(9);
    wait_until("it takes a backup", || cluster.nodes[&1].backup(&backup).is_ok());
    let new = restored(&backup, open);
    assert_eq!(new.nodes[&2].submit(b"first=3").wait(), Ok(Some("2".to_owned())));
    assert!(!has_copy(&new));
}

#[test]
fn a_database_that_was_not_synced_before_a_kill_survives_a_later_power_failure() {
    let (mut cluster, controls) = probes_of::<true>(1, |it| it.save_after_bytes = u64::MAX);
    let database = || controls[0].database.lock().unwrap();
    let at_the_start = database().synced.clone();
    for _ in 0..3 {
        cluster.nodes[&1].propose(b"x").unwrap();
    }
    cluster.stop(1);

    // As after a kill, the commands have reached only the operating system.
    database().synced = at_the_start;
    cluster.start_node(1, |_| {});
    wait_until("it cuts its log", || {
        cluster.nodes[&1].status().unwrap().node.raft.start.index.get() > 0
    });

    let after_power_failure = database().synced.clone();
    assert_eq!(after_power_failure.map(|(count, _)| count), Some(3));
}

#[test]
fn the_snapshot_of_a_database_is_removed_although_it_was_never_sent() {
    let (mut cluster, controls) = probes_of::<true>(3, |settings| settings.timeout = TIMEOUT);
    for it in &controls {
        it.saves_in_background.store(true, Ordering::Relaxed);
    }
    let closed: Vec<_> = controls.iter().map(|it| it.save.close()).collect();

    leave_behind(&mut cluster);
    cluster.start_node(3, |_| {});
    let is_saving = |id: &u64| cluster.nodes[id].status().unwrap().is_saving;
    wait_until("the leader writes a snapshot", || [1, 2].iter().any(is_saving));

    let (old, new) = if is_saving(&1) { (1, 2) } else { (2, 1) };
    cluster.change(|leader| leader.transfer_leadership(Some(raft_node::NodeId::new(new))));
    // This is queued behind the cancellation of the snapshot.
    cluster.nodes[&old].read_local(|_| ()).unwrap();

    drop(closed);
    wait_until("the file is written", || !is_saving(&old));
    wait_until("it is removed", || {
        _ = cluster.leader().propose(vec![0; 2000]);
        !cluster.dir(old).join("state").exists()
    });
}

#[test]
fn a_database_is_rejected_without_its_log_and_in_another_cluster() {
    let mut cluster = Cluster::of(1, open, |_| {});
    cluster.nodes[&1].propose(b"key=value").unwrap();
    cluster.stop(1);

    let start = |change: fn(&mut Settings)| {
        let mut settings = settings(1, cluster.members.clone(), cluster.dir.path());
        let state = open(&settings);
        change(&mut settings);
        Node::start(settings, state)
    };

    let without_log = start(|settings| settings.dir.push("empty")).unwrap_err();
    assert!(matches!(without_log, StartError::StateWithoutLog { .. }), "{without_log}");

    let foreign = start(|settings| settings.cluster.push('2')).unwrap_err();
    assert!(foreign.to_string().contains("another cluster"), "{foreign}");

    assert!(has(&start(|_| {}).unwrap(), "key", "value"));
}

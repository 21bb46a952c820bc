//! `restore`: from a backup to a new cluster, with the printed commands.

use std::fs;
use std::path::{Path, PathBuf};

use kv_client::{BackupOptions, Client};
use kv_proto::{Consistency, Range, RangeReply};
use kv_testkit::faults::SmallDisk;
use kv_testkit::programs::{server, single_node};
use kv_testkit::{Cluster, free_address, rejected, run, wait_for, wait_until};
use raft_net_tcp::peers_file;

/// Saves a backup of node `id`, without the command line.
fn save(cluster: &Cluster, id: usize, file: &Path) {
    fs::write(file, download(&cluster.client_of(id), BackupOptions::default())).unwrap();
}

/// Returns the content of a backup file.
pub(crate) fn download(client: &Client, options: BackupOptions) -> Vec<u8> {
    let mut bytes = Vec::new();
    for piece in client.backup(options).unwrap() {
        bytes.extend_from_slice(&piece.unwrap().bytes);
    }
    bytes
}

/// Creates the data directory of node `id` of `cluster` from the snapshot in `file`.
pub(crate) fn restore(cluster: &Cluster, id: usize, file: &Path) -> (Option<i32>, String, String) {
    restore_with(cluster, id, file, &[])
}

pub(crate) fn restore_with(
    cluster: &Cluster,
    id: usize,
    file: &Path,
    flags: &[&str],
) -> (Option<i32>, String, String) {
    let mut command = server();
    command.args(["restore", "--node-id", &id.to_string(), "--cluster", &cluster.member_list()]);
    run(command.args(flags).arg("--snapshot").arg(file).arg("--data-dir").arg(cluster.data_dir(id)))
}

/// Lua's JSON encoder rounds numbers from here on.
pub(crate) const FIFTEEN_DIGITS: u64 = 100_000_000_000_000;

pub(crate) fn everything(client: &mut Client) -> RangeReply {
    client.range(&Range::prefix(b"")).unwrap().reply
}

/// Returns a cluster of one node with old revisions, and a backup of it.
pub(super) fn one_with_backup() -> (Cluster, PathBuf) {
    let cluster = Cluster::start(1);
    let mut client = cluster.client();
    for number in 0..50_u64 {
        client.put(format!("key/{}", number % 20).as_bytes(), &number.to_le_bytes()).unwrap();
    }
    client.delete(b"key/7").unwrap();

    let file = cluster.directory().join("backup.snap");
    save(&cluster, 1, &file);
    (cluster, file)
}

#[test]
fn a_backup_taken_under_load_becomes_a_cluster_of_three() {
    let old = Cluster::start(3);
    let mut writer = old.client();
    let file = old.directory().join("backup.snap");

    let last = std::thread::scope(|scope| {
        let mut last = 0_u64;
        let mut write = || {
            last += 1;
            writer.put(format!("key/{}", last % 100).as_bytes(), &last.to_le_bytes()).unwrap();
            last
        };
        while write() < 100 {}

        let saving = scope.spawn(|| save(&old, 2, &file));
        while !saving.is_finished() {
            write();
        }
        last
    });

    let (code, out, err) = run(server().args(["snapshot", "verify"]).arg(&file));
    assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");
    assert!(out.contains("is intact"), "{out}");

    let mut new = Cluster::unstarted(3);
    for id in 1..=3 {
        let (code, out, err) = restore(&new, id, &file);
        assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");
        assert!(out.contains("start it with: kv-server --node-id"), "{out}");
        assert!(out.contains("such as its TLS flags"), "{out}");
    }
    new.start_all();
    new.leader();

    let mut client = new.client();
    let restored = everything(&mut client);
    assert_eq!((restored.count, restored.kvs.len()), (100, 100));
    for kv in &restored.kvs {
        let value = u64::from_le_bytes((*kv.value).try_into().unwrap());
        assert!(value <= last, "a value that was never written");
    }

    // The cluster accepts writes, and all three nodes have the same state.
    client.put(b"after", b"the restore").unwrap();
    new.wait_until_equal();

    // The cluster survives a crash of all nodes.
    new.kill_all();
    new.start_all();
    assert_eq!(
        client.get(b"after").unwrap().reply.map(|kv| kv.value.to_vec()),
        Some(b"the restore".to_vec())
    );
}

#[test]
fn a_restored_cluster_has_the_same_pairs_and_revisions() {
    let (old, file) = one_with_backup();
    let saved = everything(&mut old.client());

    let mut new = Cluster::unstarted(1);
    assert_eq!(restore(&new, 1, &file).0, Some(0));
    new.start_all();

    // A write follows the entry that begins the timeline, and this one changes nothing.
    new.client().delete(b"missing").unwrap();
    let restored = new.client().range(&Range::prefix(b"")).unwrap();
    assert_eq!(restored.reply, saved);

    // The old cluster may have continued after the backup, so its later revisions must not be
    // reused.
    let revision = restored.header.revision;
    assert!((1_000_000_000..FIFTEEN_DIGITS).contains(&revision.get()), "{revision}");
    let mut early = Range::key(b"key/7");
    early.options.revision = Some(kv_proto::Revision::new(9));
    let rejection = new.client().range(&early).unwrap_err().to_string();
    assert!(rejection.contains(&revision.to_string()), "{rejection}");
}

/// Restores a cluster of one node without a warning. Returns it, and the revision of its first put.
fn restore_and_put(file: &Path, flags: &[&str]) -> (Cluster, u64) {
    let mut new = Cluster::unstarted(1);
    let (code, _, err) = restore_with(&new, 1, file, flags);
    assert_eq!((code, err.as_str()), (Some(0), ""));
    new.start_all();
    let revision = new.kv().put("token", "").unwrap().get();
    (new, revision)
}

#[test]
fn rule_37_revisions_rise_with_every_restore_and_keep_few_digits() {
    let (_old, file) = one_with_backup();
    let (_, first) = restore_and_put(&file, &[]);
    let (restored, second) = restore_and_put(&file, &[]);
    save(&restored, 1, &file);
    let (_, third) = restore_and_put(&file, &[]);
    assert!(first < second && second < third && third < FIFTEEN_DIGITS, "{first} {second} {third}");
}

#[test]
fn the_operator_can_name_the_bump_and_all_nodes_need_the_same() {
    let (old, file) = one_with_backup();
    let saved = old.kv().revision().unwrap().get();
    let (_, revision) = restore_and_put(&file, &["--bump-revision", "1000"]);
    assert_eq!(revision, saved + 1001);

    let new = Cluster::unstarted(3);
    let ids = [(1, "5"), (2, "5"), (3, "6")].map(|(id, bump)| {
        assert_eq!(restore_with(&new, id, &file, &["--bump-revision", bump]).0, Some(0));
        let disk = raft_storage::FileDisk::existing(new.data_dir(id)).unwrap();
        raft_storage::identity(&disk).unwrap().unwrap().cluster_id
    });
    assert!(ids[0] == ids[1] && ids[1] != ids[2], "{ids:?}");
}

/// The other nodes may have continued for any length of time since this node was cut off.
#[test]
fn a_stale_backup_has_the_time_at_which_its_node_was_last_known_to_be_current() {
    let mut cluster = Cluster::start(3);
    let recorded = cluster.data_dir(1).join("revision-time");
    wait_until("the time to be recorded", || recorded.exists());

    // A graceful stop writes the feature level to the node's state file.
    cluster.stop(1);
    cluster.kill_all();
    fs::write(&recorded, "revision 1 at 1700000000000000\n").unwrap();
    cluster.restart(1);

    let client = cluster.client_of(1);
    let time = wait_for("a backup at a feature level with tables", || {
        let options = BackupOptions { consistency: Consistency::Stale };
        let bytes = download(&client, options);
        kv_store::snapshot::verify(&mut bytes.as_slice()).unwrap().time
    });
    assert_eq!(time.unix_micros, 1_700_000_000_000_000);
}

/// A node of the old cluster must not take part in the new one at the same addresses, because its
/// log differs.
#[test]
fn a_restored_cluster_with_the_old_addresses_is_another_cluster() {
    let mut cluster = Cluster::start(3);
    let mut client = cluster.client();
    client.put(b"a", b"1").unwrap();
    let file = cluster.directory().join("backup.snap");
    save(&cluster, 1, &file);
    client.put(b"a", b"2, which the backup lacks").unwrap();
    cluster.kill_all();

    for id in 1..=2 {
        fs::rename(cluster.data_dir(id), cluster.directory().join(format!("old-{id}"))).unwrap();
        assert_eq!(restore(&cluster, id, &file).0, Some(0));
    }
    cluster.start_all();

    let restored = cluster.client();
    let cluster_id = |id| restored.status(&cluster.client_address(id)).unwrap().header.cluster_id;
    assert_eq!(cluster_id(1), cluster_id(2));
    assert_ne!(cluster_id(1), cluster_id(3), "node 3 still belongs to the old one");

    let mut client = Client::new(
        [cluster.client_address(1), cluster.client_address(2)],
        kv_client::Options { timeout: kv_testkit::TIMEOUT },
    )
    .unwrap();
    assert_eq!(client.get(b"a").unwrap().reply.map(|kv| kv.value.to_vec()), Some(b"1".to_vec()));

    // Node 3 starts with an empty directory, and gets the cluster id as a flag.
    let name = format!("{:016x}", cluster_id(1));
    cluster.kill(3);
    fs::rename(cluster.data_dir(3), cluster.directory().join("old-3")).unwrap();
    let mut cluster = cluster.with_flags(&["--rejoin", "--cluster-id", &name]);
    cluster.restart(3);
    wait_for("node 3 to get everything from the others", || {
        let own = cluster.applied(3)?;
        let others = cluster.applied(1)?;
        (own == others).then_some(())
    });
}

/// Node 3 was down while the same backup was restored a second time, and returns with the first
/// restore. It knows the other nodes with other directories, and rejects them.
#[test]
fn a_node_of_an_earlier_restore_does_not_stop_those_of_the_later_one() {
    let mut cluster = Cluster::start(3);
    cluster.client().put(b"a", b"1").unwrap();
    let file = cluster.directory().join("backup.snap");
    save(&cluster, 1, &file);
    cluster.kill_all();

    for id in 1..=3 {
        fs::remove_dir_all(cluster.data_dir(id)).unwrap();
        assert_eq!(restore(&cluster, id, &file).0, Some(0));
    }
    cluster.start_all();
    let peers = cluster.data_dir(3).join(raft_net_tcp::PEERS_FILE);
    wait_for("node 3 to have met the others", || {
        let peers = peers_file::decode(&fs::read(&peers).ok()?).unwrap();
        (peers.met.len() == 2).then_some(())
    });

    cluster.client().put(b"a", b"2, on Monday").unwrap();
    cluster.kill_all();

    for id in 1..=2 {
        fs::remove_dir_all(cluster.data_dir(id)).unwrap();
        assert_eq!(restore(&cluster, id, &file).0, Some(0));
    }
    cluster.restart(1);
    cluster.restart(2);

    let options = kv_client::Options { timeout: kv_testkit::TIMEOUT };
    let mut client =
        Client::new([cluster.client_address(1), cluster.client_address(2)], options).unwrap();
    client.put(b"b", b"on Tuesday").unwrap();

    cluster.spawn(3);
    for id in 1..=2 {
        wait_until("a refusal", || cluster.log(id).contains("rejected this node"));
    }

    client.put(b"b", b"still").unwrap();
    assert_eq!(client.get(b"a").unwrap().reply.map(|kv| kv.value.to_vec()), Some(b"1".to_vec()));
    assert!(cluster.is_running(1) && cluster.is_running(2));
}

#[test]
fn a_damaged_snapshot_is_rejected_with_the_position_and_creates_no_files() {
    let (_old, file) = one_with_backup();
    let whole = fs::read(&file).unwrap();
    let new = Cluster::unstarted(1);

    let middle = whole.len() / 2;
    let mut flipped = whole.clone();
    flipped[middle] ^= 4;
    let cases = [
        (flipped, "is damaged at byte"),
        (whole[..middle].to_vec(), "ends within the piece at byte"),
        (b"this is not a snapshot at all".to_vec(), "backup.snap is not a snapshot"),
        (Vec::new(), "ends at byte 0, before piece 0"),
    ];

    for (bytes, expected) in cases {
        fs::write(&file, bytes).unwrap();
        let verified = run(server().args(["snapshot", "verify"]).arg(&file));
        for (code, out, err) in [verified, restore(&new, 1, &file)] {
            assert_eq!((code, out.as_str()), (Some(1), ""));
            assert!(err.contains(expected) && err.contains("another backup"), "{err}");
            assert_eq!(err.lines().count(), 1, "{err}");
        }
        assert!(!new.data_dir(1).exists());
    }
}

const ETCD_SNAPSHOT: &[u8] =
    include_bytes!("../../../../../etcd/etcd-file/tests/data/etcd-3.4.23.db");

#[test]
fn a_file_in_another_format_is_rejected_with_the_command_that_loads_it() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("file");
    let dir = directory.path().join("data");
    let export = br#"{"key":"a","value":"1"}"#;

    for (contents, command) in [(ETCD_SNAPSHOT, "import --from-snapshot /"), (export, "import /")] {
        fs::write(&file, contents).unwrap();
        let restored =
            run(server().args(["restore", "--snapshot"]).arg(&file).arg("--data-dir").arg(&dir));
        for (code, _, err) in [restored, run(server().args(["snapshot", "verify"]).arg(&file))] {
            assert!(code == Some(1) && err.contains(command) && !err.contains("damaged"), "{err}");
        }
        assert!(!dir.exists());
    }
}

#[test]
fn a_node_does_not_start_on_the_data_directory_of_etcd() {
    let mut cluster = Cluster::start(1);
    cluster.client().put(b"a", b"1").unwrap();
    let dir = cluster.directory().join("etcd");
    fs::create_dir_all(dir.join("member/snap")).unwrap();
    fs::write(dir.join("member/snap/db"), ETCD_SNAPSHOT).unwrap();

    let member = cluster.client_address(1);
    for (dir, flags) in
        [(&dir, &[][..]), (&dir, &["--join", &member]), (&dir.join("member"), &["--rejoin"])]
    {
        // The port is in use, so a node that does try to start fails instead of running forever.
        let (code, _, err) = run(server()
            .args(["--bind", &member, "--client-bind", &free_address()])
            .args(flags)
            .arg("--data-dir")
            .arg(dir));
        assert!(code == Some(1) && err.contains("member/snap/db"), "{err}");
        assert_eq!(fs::read_dir(dir).unwrap().count(), 1, "nothing was created");
    }

    // A node that already has its data next to etcd's keeps it.
    cluster.kill(1);
    fs::rename(dir.join("member"), cluster.data_dir(1).join("member")).unwrap();
    cluster.restart(1);
    assert!(cluster.client().get(b"a").unwrap().reply.is_some());
}

#[test]
fn a_directory_that_is_not_empty_is_never_restored_into() {
    let (old, file) = one_with_backup();
    let before = old.applied(1);

    let (code, out, err) = restore(&old, 1, &file);
    assert_eq!((code, out.as_str()), (Some(1), ""));
    assert!(err.contains("is not empty") && err.contains("--data-dir"), "{err}");
    assert_eq!(old.applied(1), before);

    let (code, _, err) = run(server()
        .args(["restore", "--node-id", "9", "--cluster", &Cluster::unstarted(2).member_list()])
        .arg("--snapshot")
        .arg(&file));
    assert_eq!(code, Some(2), "{err}");
    assert!(err.contains("--node-id 9"), "{err}");
}

/// The mount point of a new volume has a `lost+found`, and must be accepted.
#[test]
fn files_of_the_operating_system_do_not_count_and_all_others_do() {
    let (_old, file) = one_with_backup();
    let new = Cluster::unstarted(1);
    let dir = new.data_dir(1);
    let make = |name: &str| fs::create_dir_all(dir.join(name)).unwrap();
    make("lost+found");
    make(".Trash-1000/files");
    fs::write(dir.join(".DS_Store"), "where the icons are").unwrap();

    for data in ["notes.txt", "lost+found/#1234", ".Trash-1000/files/notes.txt", "lock"] {
        fs::write(dir.join(data), "").unwrap();
        let (code, _, err) = restore(&new, 1, &file);
        assert_eq!(code, Some(1), "{data}");
        let top = data.split('/').next().unwrap();
        assert!(err.contains(&format!("(it contains {top})")), "{err}");
        fs::remove_file(dir.join(data)).unwrap();
    }

    assert_eq!(restore(&new, 1, &file).0, Some(0));
    let kept = ["lost+found", ".Trash-1000/files", ".DS_Store"];
    assert!(kept.iter().all(|name| dir.join(name).exists()));

    let mut new = new;
    new.start_all();
    assert_eq!(everything(&mut new.client()).count, 19);
}

/// A power failure can interrupt the creation or the move of the files. A server that started then
/// would be empty, or belong to a cluster with another id.
#[test]
fn no_server_starts_after_an_interrupted_restore() {
    let (_old, file) = one_with_backup();
    let new = Cluster::unstarted(1);
    assert_eq!(restore(&new, 1, &file).0, Some(0));

    let dir = new.data_dir(1);
    fs::create_dir(dir.join("restoring")).unwrap();
    fs::rename(dir.join("meta"), dir.join("restoring").join("meta")).unwrap();

    let (code, said) = rejected(&mut single_node(&dir).0);
    assert_eq!(code, Some(1));
    assert!(said.contains("was interrupted") && said.contains("restore"), "{said}");

    let (code, _, err) = restore(&new, 1, &file);
    assert_eq!(code, Some(1));
    assert!(err.contains("remove it, and try again"), "{err}");

    fs::remove_dir_all(&dir).unwrap();
    assert_eq!(restore(&new, 1, &file).0, Some(0));
}

#[test]
fn the_advice_of_a_restore_on_a_full_disk_works() {
    let (_old, file) = one_with_backup();
    let mount_point = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(mount_point.path(), 100);
    let dir = disk.path().join("data");
    let mut restore = server();
    restore.args(["restore", "--snapshot"]).arg(file).arg("--data-dir").arg(&dir);

    disk.fill();
    let (code, _, error) = run(&mut restore);
    assert_eq!(code, Some(1));
    assert!(error.contains(&format!("empty {}", dir.display())), "{error}");

    disk.free();
    fs::remove_dir_all(&dir).unwrap();
    assert_eq!(run(&mut restore).0, Some(0));
}

#[test]
fn a_log_is_verified_in_one_sentence_or_its_damage_is_named() {
    let (mut cluster, _) = one_with_backup();
    cluster.stop(1);
    let dir = cluster.data_dir(1);
    let verify = || run(server().args(["log", "verify"]).arg(&dir));

    let (code, out, err) = verify();
    assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");
    let entries = out.split_once("is intact: it holds ").and_then(|(_, it)| it.split_once(' '));
    // The node appends entries of its own as time passes.
    assert!(entries.is_some_and(|(count, _)| count.parse::<u32>().unwrap() >= 54), "{out}");
    assert_eq!(out.lines().count(), 1, "{out}");

    let segment = dir.join("00000001.raft");
    let mut bytes = fs::read(&segment).unwrap();
    bytes[4 * 512 + 100] ^= 1;
    fs::write(&segment, bytes).unwrap();
    let (code, out, err) = verify();
    assert_eq!(code, Some(1), "{out}");
    assert!(out.contains("DAMAGED") && err.contains("00000001.raft"), "{out} {err}");

    let (code, _, err) = run(server().args(["log", "verify"]).arg(dir.join("nowhere")));
    assert_eq!(code, Some(1));
    assert!(err.contains("nowhere"), "{err}");
}

#[test]
fn a_node_that_starts_during_a_restore_is_not_overwritten() {
    let (_old, file) = one_with_backup();
    let mut new = Cluster::unstarted(1);
    let pipe = file.with_extension("pipe");
    assert_eq!(run(std::process::Command::new("mkfifo").arg(&pipe)).0, Some(0));

    let mut command = server();
    command.args(["restore", "--cluster", &new.member_list(), "--snapshot"]).arg(&pipe);
    command.arg("--data-dir").arg(new.data_dir(1));
    let restoring = std::thread::spawn(move || run(&mut command));

    // This waits until the command has checked the directory, and opens the snapshot.
    let mut slow = fs::File::options().write(true).open(&pipe).unwrap();
    new.restart(1);
    new.client().put(b"acknowledged", b"").unwrap();

    let bytes = fs::read(&file).unwrap();
    fs::rename(file, pipe).unwrap();
    std::io::Write::write_all(&mut slow, &bytes).unwrap();
    drop(slow);
    let (code, _, said) = restoring.join().unwrap();
    assert!(code == Some(1) && said.contains("is not empty"), "{said}");

    new.kill(1);
    new.restart(1);
    assert!(new.client().get(b"acknowledged").unwrap().reply.is_some());
}

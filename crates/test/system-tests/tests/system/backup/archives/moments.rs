//! Which state a time or a revision selects, and what the cluster knows about its backup.

use std::fs::File;
use std::time::Duration;

use kv_client::Client;
use kv_proto::{LeaseChange, LeaseCommand, LeaseId, Put, Setting};
use kv_testkit::{Cluster, Signal, programs, run, wait_until};

use super::keys::changes;
use super::{Archive, pairs_at, put, remove_log, revision, wait_for_metric};
use crate::backup::restore::restore;

fn put_leased(client: &mut Client, id: u64, ttl_millis: u64) {
    let key = format!("leased/{id}");
    let id = LeaseId::new(id);
    client.change_leases(&LeaseCommand::Grant { id: Some(id), ttl_millis }).unwrap();
    let put = Put { lease: LeaseChange::Attach(id), ..Put::new(key.as_bytes(), b"") };
    client.put_with(put).unwrap();
}

/// Puts eight keys with a lease each, and waits for their eight deletions. The leases are renewed
/// by one entry, so one tick expires them.
pub(super) fn expire_together(client: &mut Client) {
    let first = revision(client);
    for id in 1..=8 {
        put_leased(client, id, 8000);
    }

    client
        .change_leases(&LeaseCommand::Renew { ids: (1..=8).map(LeaseId::new).collect() })
        .unwrap();
    wait_until("the expiries", || revision(client) == first + 16);
}

#[test]
fn a_time_restores_keys_leases_users_and_settings_without_the_cluster() {
    let mut archive = Archive::new();
    archive.encrypt();
    let mut cluster = Cluster::start(1);
    let mut client = cluster.client();
    let mut archiver = archive.follow(&cluster, &[]);

    client.add_user("ann", None).unwrap();
    cluster.set(Setting::MaxLeases, 7);
    put_leased(&mut client, 5, 600_000);
    let before = put(&mut client, "a secret name");
    let time = archive.wait_for(before);
    let expected = pairs_at(&mut client, before);

    client.add_user("bob", None).unwrap();
    cluster.set(Setting::MaxLeases, 8);
    client.change_leases(&LeaseCommand::Revoke { id: LeaseId::new(5) }).unwrap();
    let last = put(&mut client, "last");

    // A graceful stop archives every write that was acknowledged before.
    archiver.stop();
    cluster.kill_all();

    let restored = archive.restore(&["--at", &time]).unwrap();
    let store = &restored.store;
    assert_eq!((restored.pairs(), store.lease_counts().live), (expected, 1));
    assert_eq!(store.auth().users(), ["ann"]);
    assert_eq!(store.settings().get(Setting::MaxLeases), Some(7));
    assert_eq!(archive.restore(&[]).unwrap().store.revision().get(), last);

    let file = archive.dir.path().join("etcd.db");
    let flags = ["--format", "etcd", "--at", &time, "--output", file.to_str().unwrap()];
    let (code, out, _) = run(archive.command("restore", &flags).env("TZ", "<+0530>-5:30"));
    assert!(
        code == Some(0) && out.contains("+05:30") && out.contains(&format!("revision {before},"))
    );

    let mut etcd = etcd_file::Reader::open(File::open(&file).unwrap()).unwrap();
    assert!(etcd.has_checksum());
    assert_eq!((etcd.compacted().unwrap(), etcd.leases().unwrap().len()), (before, 1));
    assert_eq!(run(&mut archive.command("restore", &flags)).0, Some(2), "the file exists");

    for name in archive.objects("") {
        let bytes = std::fs::read(archive.path(&name)).unwrap();
        assert!(!String::from_utf8_lossy(&bytes).contains("secret"), "{name}");
    }

    archive.variables.clear();
    let (code, said) = archive.restore(&[]).err().unwrap();
    assert!(code == 6 && said.contains("--identity"), "{said}");
    assert_eq!(run(&mut archive.command("verify", &[])).0, Some(6));
    assert_eq!(run(&mut archive.command("verify", &["--checksums-only"])).0, Some(0));
}

#[test]
fn each_of_several_revisions_of_one_entry_is_restored() {
    let archive = Archive::new();
    let cluster = Cluster::start(1);
    let mut client = cluster.client();
    let _archiver = archive.follow(&cluster, &[]);

    let first = revision(&mut client);
    expire_together(&mut client);
    archive.wait_for(first + 16);

    assert_eq!(changes(&archive, &["leased/", "--deleted"]).len(), 8);
    for revision in first + 8..=first + 16 {
        let restored = archive.restore_revision(revision).unwrap();
        assert_eq!(restored.store.revision().get(), revision);
        assert_eq!(restored.pairs(), pairs_at(&mut client, revision));
    }
}

#[test]
fn a_time_that_no_archiver_has_seen_is_an_error_but_its_revisions_are_there() {
    let archive = Archive::new();
    let cluster = Cluster::start(1);
    let mut client = cluster.client();
    cluster.set(Setting::BackupMaxAge, 5000);
    let mut archiver = archive.follow(&cluster, &[]);
    wait_for_metric(&cluster, "kv_backup_age_seconds ");
    wait_for_metric(&cluster, "kv_backup_stale 0");

    // The archiver pauses with a request in flight, and so wakes up to an outdated response.
    cluster.signal(1, Signal::STOP);
    std::thread::sleep(Duration::from_millis(500));
    archiver.signal(Signal::STOP);
    cluster.signal(1, Signal::CONT);

    wait_for_metric(&cluster, "kv_backup_stale 1");
    let unseen = put(&mut client, "a");
    let time = jiff::Timestamp::now().to_string();
    let last = put(&mut client, "b");
    let (_, out, _) = run(programs::cli(&cluster.endpoints()).arg("doctor"));
    assert!(out.contains("the continuous backup is stale"), "{out}");

    // A pause counts as a gap from ten seconds on.
    std::thread::sleep(Duration::from_secs(11));
    archiver.signal(Signal::CONT);
    archive.wait_for(last);
    wait_for_metric(&cluster, "kv_backup_stale 0");

    let (code, said) = archive.restore(&["--at", &time]).err().unwrap();
    let nearest = [format!("(revision {}) and", unseen - 1), format!("(revision {last})")];
    assert!(code == 1 && nearest.iter().all(|it| said.contains(it)), "{said}");
    assert_eq!(archive.restore_revision(unseen).unwrap().pairs(), pairs_at(&mut client, unseen));
    assert_eq!(archive.series().len(), 1);
    let listed = run(&mut archive.command("list", &[])).1;
    assert!(listed.contains("at unknown times"), "{listed}");

    let in_gap = changes(&archive, &["a", "--since", &time, "--until", &time]);
    assert!(in_gap[0]["revision"] == unseen && in_gap[0]["time"].is_null(), "{in_gap:?}");
}

#[test]
fn revisions_rise_with_each_restore_even_of_an_older_series() {
    let archive = Archive::new();
    let restored = |flags: &[&str]| {
        let mut cluster = Cluster::unstarted(1);
        let state = archive.restore(flags).unwrap();
        assert_eq!(restore(&cluster, 1, &state.file).0, Some(0));
        cluster.start_all();
        archive.follow(&cluster, &[]).stop();
        revision(&mut cluster.client())
    };

    archive.follow(&Cluster::start(1), &[]).stop();
    let first = archive.series()[0]["series"].as_str().unwrap().to_owned();
    let second = restored(&[]);
    let third = restored(&["--revision", &second.to_string()]);
    assert!(third > second && restored(&["--series", &first]) > third);
}

#[test]
fn the_log_waits_for_an_archiver_only_while_the_cluster_expects_one() {
    let archive = Archive::new();
    let cluster = Cluster::start_with(1, &["--log-keep-entries", "1"]);
    let mut client = cluster.client();
    let write = |client: &mut Client| {
        let puts = (0..30).map(|_| client.put(b"key", &vec![7; 200 << 10]).unwrap());
        puts.last().unwrap().header.revision.get()
    };

    archive.follow(&cluster, &[]).stop();
    let retained = write(&mut client);
    write(&mut client);
    archive.follow(&cluster, &[]).stop();
    assert_eq!(archive.restore_revision(retained).unwrap().store.revision().get(), retained);
    assert_eq!(archive.series().len(), 1);

    cluster.set(Setting::BackupMaxAge, 0);
    let lost = write(&mut client);
    remove_log(&cluster, &mut client);
    archive.follow(&cluster, &[]).wait_for_log("removed the next entry");
    assert_eq!(archive.series().len(), 2);
    let (code, said) = archive.restore_revision(lost).err().unwrap();
    assert!(code == 1 && said.contains("is in a gap"), "{said}");
    archive.assert_intact();
}

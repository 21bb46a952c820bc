//! A real S3 server on loopback, while the archiver, the leader and the storage are killed.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, thread};

use kv_client::Client;
use kv_proto::{Delete, LeaseChange, LeaseCommand, LeaseId, Put, Transaction};
use kv_testkit::workload::{StopOnDrop, sized};
use kv_testkit::{Cluster, Need, Process, free_ports, http, programs, require, run, wait_for_ok};
use tempfile::TempDir;

use super::{Archive, pairs_at, put, revision, wait_long};
use crate::backup::restore::restore;

const SERVICES: [&str; 4] = ["master", "volume", "filer", "s3"];

const USERS: &str = r#"{"identities": [{"name": "test", "actions": ["Admin"],
    "credentials": [{"accessKey": "key", "secretKey": "secret"}]}]}"#;

/// A SeaweedFS server with one bucket.
struct S3 {
    dir: TempDir,
    /// HTTP and gRPC, for each of the services.
    ports: Vec<u16>,
    process: Option<Process>,
}

impl S3 {
    fn start(archive: &mut Archive) -> Self {
        require(Need::Tool("weed"));

        let mut s3 = Self { dir: TempDir::new().unwrap(), ports: free_ports(8), process: None };
        fs::write(s3.dir.path().join("users.json"), USERS).unwrap();
        s3.restart();

        let filer = format!("127.0.0.1:{}", s3.ports[4]);
        let (status, body) = http::post_with(&filer, "/buckets/backups/", "", "");
        assert_eq!(status, 201, "{body}");

        archive.url = "s3://backups/a cluster/".into();
        archive.variables.extend([
            ("AWS_ENDPOINT_URL", format!("http://127.0.0.1:{}", s3.ports[6])),
            ("AWS_ACCESS_KEY_ID", "key".into()),
            ("AWS_SECRET_ACCESS_KEY", "secret".into()),
        ]);
        s3
    }

    fn restart(&mut self) {
        self.kill();

        let mut command = programs::command("weed");
        command.args(["server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"]);
        command.args(["-s3", "-s3.config=users.json"]);
        command.args(["-master.telemetry=false", "-master.peers=none", "-s3.port.iceberg=0"]);
        command.args(["-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock"]);
        command.args(["-master.volumeSizeLimitMB=64", "-volume.max=100", "-volume.minFreeSpace=0"]);
        for (service, ports) in SERVICES.iter().zip(self.ports.chunks(2)) {
            command.arg(format!("-{service}.port={}", ports[0]));
            command.arg(format!("-{service}.port.grpc={}", ports[1]));
        }

        self.process = Some(Process::spawn(command.current_dir(&self.dir)));
        wait_for_ok("S3", || TcpStream::connect(("127.0.0.1", self.ports[6])));
    }

    fn kill(&mut self) {
        self.process = None;

        // SeaweedFS has no flag for the paths of these sockets.
        for (service, ports) in SERVICES.iter().zip(self.ports.chunks(2)) {
            let _ = fs::remove_file(format!("/tmp/seaweedfs-{service}-grpc-{}.sock", ports[1]));
        }
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Returns a random number below `limit`.
fn below(limit: u64) -> u64 {
    RandomState::new().hash_one(0) % limit
}

/// Makes one write of a random kind. Its outcome does not matter: the cluster's history has it.
fn write(client: &mut Client) {
    let [key, other] = [(); 2].map(|()| format!("key/{}", below(200)));
    let value = below(u64::MAX).to_string().repeat(1 << below(6));
    let put = Put::new(key.as_bytes(), value.as_bytes());

    match below(10) {
        0 => drop(client.delete(key.as_bytes())),
        1 => {
            let operations = [put.into(), Delete::key(other.as_bytes()).into()];
            drop(client.transaction(&Transaction::new([], operations)));
        }
        2 => {
            let id = LeaseId::new(1 + below(1 << 40));
            let _ = client.change_leases(&LeaseCommand::Grant { id: Some(id), ttl_millis: 1000 });
            drop(client.put_with(Put { lease: LeaseChange::Attach(id), ..put }));
        }
        _ => drop(client.put_with(put)),
    }
}

#[test]
fn random_revisions_restore_exactly_after_kills_and_across_a_restore_of_the_cluster() {
    let mut archive = Archive::new();
    let mut s3 = S3::start(&mut archive);
    archive.encrypt();
    let mut cluster = Cluster::start_with(3, &["--keep-revisions", "1000000", "--keep-time", "0"]);
    let endpoints = cluster.endpoints().join(",");
    let start = || archive.start(&endpoints, &["--full-interval", "3s"]);
    let mut archiver = start();
    let mut client = cluster.client();

    // A new SeaweedFS takes no write for its first 15 seconds.
    wait_long("the first upload", || archiver.log().find("starting series"));
    let first = put(&mut client, "first");
    archive.wait_for(first);
    let first = first.max(archive.ranges()[0]["first_revision"].as_u64().unwrap());

    let should_stop = AtomicBool::new(false);
    let mut writer = cluster.client();
    thread::scope(|scope| {
        let _stop = StopOnDrop(&should_stop);
        scope.spawn(|| {
            while !should_stop.load(Ordering::Relaxed) {
                write(&mut writer);
                thread::sleep(Duration::from_millis(5));
            }
        });

        for _ in 0..sized(2, 20) {
            let offset = below(3);
            for victim in 0..3 {
                thread::sleep(Duration::from_millis(below(1500)));
                match (victim + offset) % 3 {
                    0 => {
                        archiver.kill();
                        archiver = start();
                    }
                    1 => {
                        let leader = cluster.leader();
                        cluster.kill(leader);
                        thread::sleep(Duration::from_millis(below(1000)));
                        cluster.restart(leader);
                    }
                    _ => s3.restart(),
                }
            }
            archive.wait_for(revision(&mut client));
        }
    });

    let last = put(&mut client, "last");
    let before = archive.wait_for(last);
    assert_eq!(archive.series().len(), 1, "no entry was lost");

    let revisions = std::iter::repeat_with(|| first + below(last - first + 1)).take(100);
    let expected: BTreeMap<_, _> = revisions.map(|it| (it, pairs_at(&mut client, it))).collect();
    let at_the_end = archive.restore(&["--at", &before]).unwrap();
    assert_eq!(at_the_end.pairs(), pairs_at(&mut client, at_the_end.store.revision().get()));

    // The same archiver follows a cluster that is restored at the same addresses.
    let highest = revision(&mut client);
    cluster.kill_all();
    let (middle, pairs) = expected.iter().nth(expected.len() / 2).unwrap();
    let restored = archive.restore_revision(*middle).unwrap();
    for id in 1..=3 {
        fs::remove_dir_all(cluster.data_dir(id)).unwrap();
        assert_eq!(restore(&cluster, id, &restored.file).0, Some(0));
    }
    cluster.start_all();

    let mut client = cluster.client();
    assert_eq!(restored.pairs(), *pairs);
    archive.wait_for(revision(&mut client));
    let newer = put(&mut client, "after the restore");
    assert!(newer > highest + 1_000_000);
    let after = archive.restore(&["--at", &archive.wait_for(newer)]).unwrap();
    assert_eq!(after.pairs(), pairs_at(&mut client, after.store.revision().get()));
    assert!(after.store.revision().get() >= newer);
    archiver.stop();
    cluster.kill_all();

    assert_eq!(archive.restore(&["--at", &before]).unwrap().pairs(), at_the_end.pairs());
    for (revision, pairs) in expected {
        let restored = archive.restore_revision(revision).unwrap();
        assert_eq!((restored.store.revision().get(), restored.pairs()), (revision, pairs));
    }
    archive.assert_intact();

    let (code, _, said) = run(archive.command("list", &[]).env("AWS_SECRET_ACCESS_KEY", "wrong"));
    assert!(code == Some(6) && said.contains("check the credentials"), "{said}");
}

//! The archiver's memory.

use kv_testkit::workload::incompressible;
use kv_testkit::{Cluster, memory_bytes};

use super::{Archive, wait_long};

#[test]
fn the_buffers_of_a_full_backup_return_to_the_system() {
    let _turn = crate::memory_turn();

    let archive = Archive::new();
    let cluster = Cluster::start(1);
    let mut client = cluster.client();
    for number in 0..34 {
        client.put(&[number], &incompressible(number.into(), 500 << 10)).unwrap();
    }

    let archiver = archive.follow(&cluster, &["--full-interval", "1ms", "--keep", "1ms"]);
    wait_long("ten full backups", || archiver.log().find("full backup 10 is complete"));

    // A backup that is in progress needs its buffers.
    wait_long("a moment with little memory", || {
        (memory_bytes(archiver.pid(), "RssAnon:") < 16 << 20).then_some(())
    });
}

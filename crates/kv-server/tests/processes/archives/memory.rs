//! The archiver's memory.

use super::{Archive, wait_for};
use crate::node::Cluster;
use crate::resources::memory_bytes;
use crate::snapshots::incompressible;

#[test]
fn the_buffers_of_a_full_backup_return_to_the_system() {
    let Some(archive) = Archive::new() else { return };
    let cluster = Cluster::start(1);
    let mut client = cluster.client();
    for number in 0..34 {
        client.put(&[number], &incompressible(number.into(), 500 << 10)).unwrap();
    }
    let archiver = archive.follow(&cluster, &["--full-interval", "1ms", "--keep", "1ms"]);
    archiver.wait_until_it_says("full backup 10 is complete");
    // A backup that is in progress needs its buffers.
    wait_for("a moment with little memory", || {
        (memory_bytes(archiver.child.id(), "RssAnon:") < 16 << 20).then_some(())
    });
}

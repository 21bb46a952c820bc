//! Nodes whose standard output and standard error are not read, for example because a log collector
//! hangs.

use std::io::{PipeReader, PipeWriter, Write as _, pipe};

use kv_testkit::workload::put_all;
use kv_testkit::{Cluster, Signal};

/// A pipe that is full as long as the reader exists.
fn full_pipe() -> (PipeReader, PipeWriter) {
    let (reader, writer) = pipe().unwrap();
    let mut filler = writer.try_clone().unwrap();
    std::thread::spawn(move || while filler.write_all(&[b'x'; 1024]).is_ok() {});
    (reader, writer)
}

/// Spawns node 1 with both streams connected to a full pipe.
fn spawn_unread(cluster: &mut Cluster) -> PipeReader {
    let (reader, writer) = full_pipe();
    let mut command = cluster.command(1);
    command.env_remove("RUST_LOG").arg("--verbose");
    command.stdout(writer.try_clone().unwrap()).stderr(writer);

    cluster.adopt(1, command.spawn().unwrap());
    reader
}

/// No thread of such a node may wait for the reader, because the cluster may need the node, and
/// SIGTERM must stop it.
#[test]
fn a_node_whose_log_is_not_read_remains_a_member_and_can_be_stopped() {
    let mut cluster = Cluster::unstarted(3);
    let _reader = spawn_unread(&mut cluster);
    cluster.start_together(&[2, 3]);
    put_all(&cluster, 0, 5);

    // Node 1 logs each of these changes.
    cluster.kill(3);
    put_all(&cluster, 5, 10);
    cluster.restart(3);
    put_all(&cluster, 10, 15);
    cluster.kill(2);
    put_all(&cluster, 15, 20);

    cluster.signal(1, Signal::TERM);
    assert_eq!(cluster.wait_for_exit(1).code(), Some(0));
}

/// A node that must stop immediately prints the reason, and does not wait until it is read.
#[test]
fn a_node_that_must_stop_does_not_wait_for_the_reader_of_its_reason() {
    let mut cluster = Cluster::unstarted(1);
    let _reader = spawn_unread(&mut cluster);
    put_all(&cluster, 0, 5);

    // A removal would fail if the node created a file meanwhile.
    std::fs::rename(cluster.data_dir(1), cluster.directory().join("moved")).unwrap();
    assert_eq!(cluster.wait_for_exit(1).code(), Some(1));
}

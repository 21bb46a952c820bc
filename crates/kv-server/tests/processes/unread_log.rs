//! Nodes whose standard output and standard error are not read, for example because a log collector
//! hangs.

use std::io::{PipeReader, PipeWriter, Write as _, pipe};
use std::process::Command;

use crate::crashes::put_all;
use crate::node::{Cluster, send_signal};

/// A pipe that is full as long as the reader exists.
fn full_pipe() -> (PipeReader, PipeWriter) {
    let (reader, writer) = pipe().unwrap();
    let mut filler = writer.try_clone().unwrap();
    std::thread::spawn(move || while filler.write_all(&[b'x'; 1024]).is_ok() {});
    (reader, writer)
}

/// The command that starts node `id` with both streams connected to a full pipe.
fn unread(cluster: &Cluster, id: usize) -> (PipeReader, Command) {
    let (reader, writer) = full_pipe();
    let mut command = cluster.command(id);
    command.arg("--verbose").stdout(writer.try_clone().unwrap()).stderr(writer);
    (reader, command)
}

/// No thread of such a node may wait for the reader, because the cluster may need the node, and
/// SIGTERM must stop it.
#[test]
fn a_node_whose_log_is_not_read_remains_a_member_and_can_be_stopped() {
    let mut cluster = Cluster::unstarted(3);
    let (_reader, command) = unread(&cluster, 1);
    cluster.spawn_as(1, command);
    cluster.restart(2);
    cluster.restart(3);
    put_all(&cluster, 0, 5);
    // Node 1 logs each of these changes.
    cluster.kill(3);
    put_all(&cluster, 5, 10);
    cluster.restart(3);
    put_all(&cluster, 10, 15);
    cluster.kill(2);
    put_all(&cluster, 15, 20);
    send_signal(cluster.pid(1), "-TERM");
    assert_eq!(cluster.wait_for_end(1).code(), Some(0));
}

/// A node that must stop at once prints the reason, and does not wait until it is read.
#[test]
fn a_node_that_must_stop_does_not_wait_for_the_reader_of_its_reason() {
    let mut cluster = Cluster::unstarted(1);
    let (_reader, command) = unread(&cluster, 1);
    cluster.spawn_as(1, command);
    put_all(&cluster, 0, 5);
    // A removal would fail if the node created a file meanwhile.
    std::fs::rename(cluster.data(1), cluster.folder().join("moved")).unwrap();
    assert_eq!(cluster.wait_for_end(1).code(), Some(1));
}

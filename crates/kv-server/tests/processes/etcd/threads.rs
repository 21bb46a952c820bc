//! What must hold across the threads that serve clients. Connections that are open at the same time
//! are on different threads, of which every node in these tests has four.

use std::fs;
use std::process::{Command, Stdio};
use std::thread;

use kv_gateway::etcd::messages::{
    CompactionRequest, CompactionResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    WatchCreateRequest, WatchRequest, WatchRequestRequestUnion as Asked, WatchResponse,
};
use tempfile::TempDir;

use super::client::{Client, Stream};
use super::{PUT, RANGE, connect, put, range, serve};
use crate::node::{Cluster, ready, single, terminate, wait_for};

/// Returns the number of threads that serve HTTP, and of those that serve the native protocol.
fn threads(pid: u32) -> [usize; 2] {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    let names: Vec<_> = tasks.flat_map(|it| fs::read_to_string(it.path().join("comm"))).collect();
    ["gateway-", "clients-"].map(|pool| names.iter().filter(|it| it.starts_with(pool)).count())
}

#[test]
fn a_node_has_threads_for_the_cores_that_it_may_use() {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let allowed = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:")).unwrap();
    let (allowed, cores) = (allowed.trim(), thread::available_parallelism().unwrap().get().min(32));
    let first = allowed.split([',', '-']).next().unwrap();
    for (list, flag, expected) in [
        (allowed, None, [cores, cores.div_ceil(2)]),
        (first, None, [1, 1]),
        (first, Some("--client-threads=5"), [5, 3]),
    ] {
        let folder = TempDir::new().unwrap();
        let (server, _) = single(folder.path());
        let mut pinned = Command::new("taskset");
        pinned.args(["-c", list]).arg(server.get_program()).args(server.get_args()).args(flag);
        let (mut child, _) = ready(pinned.stderr(Stdio::null()));
        // A thread sets its name when it first runs.
        wait_for("the threads", || (threads(child.id()) == expected).then_some(()));
        assert!(terminate(&mut child, "-TERM").success());
    }
}

/// Starts a cluster with write IDs, and returns it with its leader and a follower.
fn cluster() -> (Cluster, usize, usize) {
    let cluster = serve(3).cluster;
    cluster.wait_for_features();
    let leader = cluster.leader();
    (cluster, leader, leader % 3 + 1)
}

/// Begins to watch all keys from now on. Returns the stream, and the revision that it has.
fn watch(client: &mut Client) -> (Stream<'_>, i64) {
    let all = WatchCreateRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let mut stream = client.open("/etcdserverpb.Watch/Watch", &[]).unwrap();
    stream.send(&WatchRequest { request_union: Some(Asked::CreateRequest(all)) });
    let created: WatchResponse = stream.receive().unwrap().unwrap();
    (stream, created.header.unwrap().revision)
}

/// A follower learns of a commit only after it has the leader's response.
#[test]
fn a_follower_shows_a_write_to_its_other_connections() {
    let (cluster, _, follower) = cluster();
    let [mut writer, mut reader, mut watcher] = [(); 3].map(|()| connect(&cluster, follower));
    let stale = RangeRequest { serializable: true, ..range("key", "") };
    for round in 0..40 {
        let written: PutResponse = writer.call(PUT, &put("key", "value")).unwrap();
        let seen = if round % 2 == 0 {
            reader.call::<RangeResponse>(RANGE, &stale).unwrap().header.unwrap().revision
        } else {
            watch(&mut watcher).1
        };
        assert_eq!(seen, written.header.unwrap().revision, "round {round}");
    }
}

#[test]
fn a_follower_has_applied_a_compaction_when_it_responds() {
    let (cluster, _, follower) = cluster();
    let mut client = connect(&cluster, follower);
    for round in 0..10 {
        let [_, written] =
            [(); 2].map(|()| client.call::<PutResponse>(PUT, &put("key", "")).unwrap());
        let revision = written.header.unwrap().revision;
        let compact = CompactionRequest { revision, physical: false };
        client.call::<CompactionResponse>("/etcdserverpb.KV/Compact", &compact).unwrap();
        let stale = RangeRequest { serializable: true, revision: revision - 1, ..range("key", "") };
        let read = client.call::<RangeResponse>(RANGE, &stale);
        assert!(read.is_err_and(|it| it.message.contains("has been compacted")), "round {round}");
    }
}

#[test]
fn the_writes_of_all_threads_count_once_and_reach_watchers_in_order_when_the_leader_dies() {
    const WRITERS: i64 = 6;
    const WRITES: i64 = 40;
    let (mut cluster, leader, follower) = cluster();
    let mut watchers = [(); 2].map(|()| connect(&cluster, follower));
    let streams = watchers.each_mut().map(watch);
    let writers = (0..WRITERS).map(|writer| {
        let mut client = connect(&cluster, follower);
        let put = PutRequest { key: writer.to_string().into(), prev_kv: true, ..put("", "value") };
        thread::spawn(move || {
            for earlier in 0..WRITES {
                let written: PutResponse = client.call(PUT, &put).unwrap();
                assert_eq!(written.prev_kv.map_or(0, |pair| pair.version), earlier);
            }
        })
    });
    let (writers, mut victim): (Vec<_>, _) = (writers.collect(), Some(leader));
    for (mut stream, first) in streams {
        let mut last = first;
        while last < first + WRITERS * WRITES {
            for event in stream.receive::<WatchResponse>().unwrap().unwrap().events {
                last += 1;
                assert_eq!(event.kv.unwrap().mod_revision, last);
            }
            if let Some(leader) = victim.take_if(|_| last > first + 2 * WRITERS) {
                cluster.kill(leader);
            }
        }
    }
    for writer in writers {
        writer.join().unwrap();
    }
}

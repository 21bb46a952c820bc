//! What must hold across the threads that serve clients. Connections that are open at the same time
//! are on different threads, of which every node in these tests has four.

use std::{fs, thread};

use etcd_messages::{PutRequest, PutResponse, WatchResponse};
use kv_testkit::etcd::{PUT, connect, put, watch};
use kv_testkit::programs::{self, single_node};
use kv_testkit::{Cluster, Need, Process, require, wait_for};
use tempfile::TempDir;

/// Returns the number of threads that serve HTTP, and of those that serve the native protocol.
fn threads(pid: u32) -> [usize; 2] {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    let names: Vec<_> = tasks.flat_map(|it| fs::read_to_string(it.path().join("comm"))).collect();
    ["gateway-", "clients-"].map(|pool| names.iter().filter(|it| it.starts_with(pool)).count())
}

#[test]
fn a_node_has_threads_for_the_cores_that_it_may_use() {
    require(Need::Tool("taskset"));

    let status = fs::read_to_string("/proc/self/status").unwrap();
    let allowed = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:")).unwrap();
    let allowed = allowed.trim();
    let cores = thread::available_parallelism().unwrap().get().min(32);
    let first = allowed.split([',', '-']).next().unwrap();

    for (list, flag, expected) in [
        (allowed, None, [cores, cores.div_ceil(2)]),
        (first, None, [1, 1]),
        (first, Some("--client-threads=5"), [5, 3]),
    ] {
        let directory = TempDir::new().unwrap();
        let (server, _) = single_node(directory.path());
        let mut taskset = programs::command("taskset");
        taskset.args(["-c", list]);
        let mut child = Process::start_server(programs::wrap(taskset, &server).args(flag));

        // A thread sets its name when it first runs.
        wait_for("the threads", || (threads(child.pid()) == expected).then_some(()));
        child.stop();
    }
}

#[test]
fn the_writes_of_all_threads_count_once_and_reach_watchers_in_order_when_the_leader_dies() {
    const WRITERS: i64 = 6;
    const WRITES: i64 = 40;
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let follower = leader % 3 + 1;
    let mut watchers = [(); 2].map(|()| connect(&cluster, follower));
    let streams = watchers.each_mut().map(watch::watch_all);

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
    let writers: Vec<_> = writers.collect();

    let mut victim = Some(leader);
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

//! Clients that use up resources: the node keeps enough for itself.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

use kv_client::{Client, Options};
use kv_proto::{Put, Range, Rpc, RpcRequest, Watch};
use kv_store::{Position, Store};
use kv_testkit::native::RawClient;
use kv_testkit::programs::single_node;
use kv_testkit::workload::key;
use kv_testkit::{
    Cluster, Need, Process, Signal, TIMEOUT, programs, require, wait_for, wait_until,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tempfile::TempDir;

use crate::storage::snapshots::SHORT_LOG;

/// If idle clients used up all file descriptors, the log could not open its next file, and the node
/// would stop.
#[test]
fn idle_clients_cannot_take_the_files_that_the_log_needs() {
    let directory = TempDir::new().unwrap();
    let (server, port) = single_node(directory.path());
    let mut limited = Command::new("sh");
    limited.args(["-c", "ulimit -n 200; exec \"$0\" \"$@\""]);
    let mut child = Process::start_server(&mut programs::wrap(limited, &server));

    let address = format!("127.0.0.1:{port}");
    let mut client = Client::new([address.clone()], Options { timeout: TIMEOUT }).unwrap();
    client.put(b"first", b"value").unwrap();

    let idle: Vec<_> = (0..300).map(|_| TcpStream::connect(&address).unwrap()).collect();
    let value = vec![b'v'; 1 << 20];
    for number in 0..20_u32 {
        client.put(&number.to_le_bytes(), &value).unwrap();
    }

    drop(idle);
    child.stop();
}

const WAITING: &str = "waiting for a file descriptor";

/// Writes enough for new segments of the log and of the state.
fn fill_segments(client: &mut Client) {
    for number in 0..12 {
        client.put(&key(number), &vec![b'v'; 1 << 20]).unwrap();
    }
}

#[test]
fn a_limit_of_1024_descriptors_serves_800_watchers_beside_a_large_state() {
    require(Need::OpenFiles(4096));
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();

    let mut cluster = Cluster::start_with(1, &SHORT_LOG);
    cluster.client().put(b"first", b"value").unwrap();
    cluster.stop(1);

    // The state gets as many files as one of several gigabytes has.
    let options = kv_store::Options { segment_bytes: 1, ..kv_store::Options::default() };
    let mut store = Store::open(&cluster.data_dir(1), &options).unwrap();
    while crate::storage::damage::state_segments(&cluster.data_dir(1)).len() < 240 {
        let Position { term, index } = store.position();
        let mut put = Vec::new();
        kv_proto::Command::Put(Put::new(&index.to_be_bytes(), b"v")).encode(&mut put).unwrap();
        store.apply(Position { term, index: index + 1 }, &put).unwrap();
        store.flush().unwrap();
    }
    drop(store);

    let mut limited = Command::new("sh");
    limited.args(["-c", "ulimit -n 1024; exec \"$0\" \"$@\""]);
    cluster.restart_as(1, programs::wrap(limited, &cluster.command(1)));

    let address = cluster.client_address(1);
    let mut client = cluster.client();
    client.put(b"second", b"value").unwrap();
    let mut watchers: Vec<_> = (0..800).map(|_| watch(&address, "watched")).collect();
    let _surplus: Vec<_> = (0..250).map(|_| TcpStream::connect(&address).unwrap()).collect();
    cluster.wait_for_log(1, "are already connected");

    fill_segments(&mut client);
    client.put(b"watched", b"new value").unwrap();
    for watcher in &mut watchers {
        // Progress notifications may come first.
        let mut frames = std::iter::from_fn(|| watcher.receive()).take(100);
        assert!(frames.any(|frame| frame.windows(9).any(|bytes| bytes == b"new value")));
    }

    // The keys of the prepared segments begin with a zero.
    assert!(client.range(&Range::prefix(b"\0")).unwrap().reply.kvs.len() > 200);
    assert!(!cluster.log(1).contains(WAITING));
}

/// Opens a connection with one watch.
fn watch(address: &str, key: &str) -> RawClient {
    let mut request = Vec::new();
    RpcRequest::new(1, 30_000, Rpc::Watch(Watch::key(key))).write(&mut request).unwrap();

    let mut watcher = RawClient::greeted(address);
    watcher.send(&request);
    watcher.receive().expect("the watch is created");
    watcher
}

#[test]
fn clients_get_only_the_descriptors_that_the_rest_of_the_process_leaves() {
    require(Need::Tool("bash"));
    let mut cluster = Cluster::unstarted(1).with_flags(&SHORT_LOG);

    // The inherited descriptors stand for those of a program that embeds the node.
    let script = "ulimit -n 400; for _ in {1..240}; do exec {fd}</dev/null; done; exec \"$@\"";
    let mut limited = Command::new("bash");
    limited.args(["-c", script, "bash"]);
    cluster.restart_as(1, programs::wrap(limited, &cluster.command(1)));

    let mut client = cluster.client();
    client.put(b"second", b"value").unwrap();
    let connect = |number: usize| {
        let mut stream = TcpStream::connect(cluster.client_address(1)).unwrap();
        let starts = [&b""[..], b"GET /version HTTP/1.1\r\nHost: node\r\n\r\n"];
        // The node may have closed the connection already.
        let _ = stream.write_all(starts[number % 2]);
        stream
    };

    let mut idle: Vec<_> = (0..201).map(connect).collect();
    idle[200].set_read_timeout(Some(TIMEOUT)).unwrap();
    idle[200].read_to_end(&mut Vec::new()).expect("the last client is refused");

    fill_segments(&mut client);
    cluster.wait_for_log(1, "open file limit");
    let said = cluster.log(1);
    assert!(!said.contains(WAITING), "{said}");
    drop(idle);
    cluster.stop(1);
}

#[cfg(target_os = "linux")]
#[test]
fn a_node_without_descriptors_waits_for_them_and_says_so() {
    use rustix::process::{Pid, prlimit};

    // With its short segments, the log is the first to need a file. Otherwise the state is.
    for flags in [SHORT_LOG.as_slice(), &["--log-segment-size", "32MiB"]] {
        let mut cluster = Cluster::start_with(1, flags);
        let mut client = cluster.client();
        client.put(b"first", b"value").unwrap();

        let pid = Pid::from_raw(cluster.pid(1).cast_signed());
        let none = Rlimit { current: Some(3), ..getrlimit(Resource::Nofile) };
        let usual = prlimit(pid, Resource::Nofile, none).unwrap();
        let writer = std::thread::spawn(move || fill_segments(&mut client));
        wait_for("the node to wait", || {
            assert!(cluster.is_running(1), "{}", cluster.log(1));
            cluster.log(1).contains(WAITING).then_some(())
        });

        prlimit(pid, Resource::Nofile, usual).unwrap();
        writer.join().unwrap();

        cluster.stop(1);
        cluster.restart(1);
        assert!(cluster.client().get(&key(11)).unwrap().reply.is_some());
    }
}

/// The limit rises one by one, so that each step of the transfer and the installation meets it.
#[cfg(target_os = "linux")]
#[test]
fn a_follower_without_descriptors_waits_with_its_snapshot() {
    use rustix::process::{Pid, prlimit};

    use crate::storage::snapshots::{MANY, installs, is_log_compacted, put_many};

    let mut cluster = Cluster::start_with(3, &SHORT_LOG);
    cluster.stop(3);
    put_many(&cluster, 0, MANY);
    for id in [1, 2] {
        wait_until("the log to be cut", || is_log_compacted(&cluster, id));
    }

    // With calm timing, the limit would rise past several steps during an election or a redial.
    let mut cluster = cluster.with_preset_timing();
    for id in [1, 2] {
        cluster.stop(id);
        cluster.restart(id);
    }
    cluster.leader();

    (1..=2).for_each(|id| cluster.signal(id, Signal::STOP));
    cluster.restart(3);

    let pid = cluster.pid(3);
    let mut limit = std::fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count() as u64;
    let set_limit = |limit| {
        let limit = Rlimit { current: Some(limit), ..getrlimit(Resource::Nofile) };
        prlimit(Pid::from_raw(pid.cast_signed()), Resource::Nofile, limit).unwrap();
    };
    set_limit(limit);

    (1..=2).for_each(|id| cluster.signal(id, Signal::CONT));
    wait_for("the snapshot", || {
        std::thread::sleep(std::time::Duration::from_millis(300));
        limit += 1;
        assert!(cluster.is_running(3), "{}", cluster.log(3));
        set_limit(limit);
        (installs(&cluster, 3) > 0).then_some(())
    });

    let said = cluster.log(3);
    assert!(!said.contains("disk works") && !said.contains("check the disk"), "{said}");
}

//! Nodes at the limit of their memory or their disks.
//!
//! With `FULL_SIZE=1`, the tests take real control groups, larger disks and millions of keys.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kv_client::{Client, Error};
use kv_proto::{Compact, Delete, Operation, Put, Transaction};
use kv_testkit::faults::SmallDisk;
use kv_testkit::http::{metrics, post_with};
use kv_testkit::workload::{incompressible, sized};
use kv_testkit::{Cluster, Need, peak_memory_bytes, programs, require, wait_for_ok, wait_until};

const ALL: Delete<'static> = Delete { key: b"key/", range_end: b"key0", prev: false };

/// Puts 128 keys of this length, from the number `first` on.
fn put_keys(
    client: &mut Client,
    first: usize,
    key_bytes: usize,
    value: &[u8],
) -> Result<(), Error> {
    let digits = key_bytes - "key/".len();
    let keys: Vec<_> = (first..first + 128).map(|it| format!("key/{it:0digits$}")).collect();
    let puts = keys.iter().map(|key| Operation::Put(Put::new(key.as_bytes(), value)));
    client.transaction(&Transaction::new([], puts.collect::<Vec<_>>())).map(drop)
}

/// Puts keys until they are rejected with these words for a few seconds. Returns their number.
fn fill(client: &mut Client, key_bytes: usize, value: &[u8], words: &str) -> usize {
    let mut keys = 0;
    let mut rejections = 0;
    while rejections < 3 {
        assert!(keys < 2_000_000, "nothing is rejected");
        match put_keys(client, keys, key_bytes, value) {
            Ok(()) => {
                keys += 128;
                rejections = 0;
            }
            // The first rejections end when the history or the log is given up.
            Err(error) if error.to_string().contains(words) => {
                rejections += 1;
                std::thread::sleep(Duration::from_secs(1));
            }
            Err(error) => panic!("after {keys} keys: {error}"),
        }
    }
    keys
}

fn wait_long(what: &str, mut is_there: impl FnMut() -> bool) {
    let mut attempts = (0..600).inspect(|_| std::thread::sleep(Duration::from_millis(500)));
    assert!(attempts.any(|_| is_there()), "no {what}");
}

#[test]
fn the_smallest_voter_is_named_and_limits_the_keys_only_while_it_runs() {
    let mut cluster = Cluster::unstarted(3);
    (1..=2).for_each(|id| cluster.spawn(id));
    cluster.restart_with(3, &["--memory", "32MiB", "--never-lead"]);
    cluster.wait_for_features();

    let mut client = cluster.client();
    (0..2).for_each(|round| put_keys(&mut client, 128 * round, 4000, b"").unwrap());
    let limit = |cluster: &Cluster, id| {
        metrics(&cluster.client_address(id)).value("kv_store_memory_limit_bytes")
    };
    wait_until("the limit to be known", || (1..=2).all(|id| limit(&cluster, id) < 9e6));

    // 8 MiB hold about 2000 such keys. A busy leader may accept a few more before its alarm.
    let keys = fill(&mut client, 4000, b"", "NOSPACE");
    assert!((1900..3000).contains(&keys), "{keys}");
    cluster.wait_for_log(cluster.leader(), "memory that node 3 has");

    for command in [["status"].as_slice(), &["put", "key", "value"]] {
        // The leader's metrics are omitted if they are late.
        wait_until("kv-cli to name the voter", || {
            let output = programs::cli(&cluster.endpoints()).args(command).output().unwrap();
            format!("{output:?}").contains("node 3 allows 8.0 MiB")
        });
    }

    // The follower must drop the limit too, because it may be the next leader.
    cluster.kill(3);
    wait_until("the limit to be lifted", || (1..=2).all(|id| limit(&cluster, id) > 9e6));
    wait_for_ok("writes to resume", || client.put(b"after", b""));
}

#[test]
fn a_deletion_clears_the_alarm_also_where_the_history_is_compacted_seldom_or_never() {
    let flags = ["--memory=32MiB", "--keep-memory=unlimited", "--compaction-interval=5m"];
    let cluster = Cluster::start_with(1, &flags);
    let mut client = cluster.client();
    fill(&mut client, 4000, b"", "NOSPACE");
    client.delete_with(ALL).unwrap();
    wait_for_ok("writes to resume", || client.put(b"after", b""));
}

/// A control group below that of this process, removed when it is dropped.
struct Group(PathBuf);

impl Group {
    fn limited_to(bytes: u64, name: &str) -> Self {
        require(Need::Root);

        let groups = fs::read_to_string("/proc/self/cgroup").unwrap();
        let own = |key: &str| groups.lines().find_map(|line| Some(line.split_once(key)?.1));
        let (path, file) = match own(":memory:/") {
            Some(own) => (Path::new("/sys/fs/cgroup/memory").join(own), "memory.limit_in_bytes"),
            None => (Path::new("/sys/fs/cgroup").join(own("0::/").unwrap()), "memory.max"),
        };

        let group = Self(path.join(format!("kv-{}-{name}", std::process::id())));
        fs::create_dir(&group.0).unwrap();
        fs::write(group.0.join(file), bytes.to_string()).unwrap();
        group
    }

    /// Returns a command that runs its arguments in this group.
    fn entering(&self) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-c", r#"echo $$ > "$0/cgroup.procs" && exec "$@""#]).arg(&self.0);
        shell
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

/// Fills three nodes, restarts them, adds a fourth, deletes everything and fills them again. Node
/// `id` runs under `wrapper(id)`.
fn live_at_the_limit(
    mut cluster: Cluster,
    wrapper: impl Fn(usize) -> Command,
    fill: impl Fn(&mut Client) -> usize,
) {
    let spawn_node = |cluster: &mut Cluster, id| {
        let mut command = programs::wrap(wrapper(id), &cluster.command(id));
        if is_full_size() {
            command.env_remove("KV_LOG_SEGMENT_SIZE").env_remove("KV_LOG_RESERVE");
        }
        cluster.spawn_as(id, command);
    };
    let start = |cluster: &mut Cluster| {
        for id in 1..=3 {
            spawn_node(cluster, id);
        }
        cluster.wait_for_features();
    };
    let report = |cluster: &mut Cluster, what: &str| {
        assert!((1..=3).all(|id| cluster.is_running(id)), "a node has ended: {what}");
        let peaks = [1, 2, 3].map(|id| peak_memory_bytes(cluster.pid(id)) >> 20);
        println!("{what}: peaks of {peaks:?} MiB");
    };

    start(&mut cluster);
    let mut client = cluster.client();
    let keys = fill(&mut client);
    report(&mut cluster, &format!("filled with {keys} keys"));

    cluster.kill_all();
    start(&mut cluster);
    assert!(client.get(b"key/").is_ok());
    report(&mut cluster, "restarted");

    let fourth = cluster.add(&["--join", &cluster.raft_address(1)]);
    spawn_node(&mut cluster, fourth);
    wait_long("fourth voter", || client.membership().is_ok_and(|it| it.reply.voters.len() == 4));
    report(&mut cluster, "joined");

    let revision = client.delete_with(ALL).unwrap().header.revision;
    // The leader may have compacted by itself already.
    let _ = client.compact(Compact::Revision(revision));
    wait_long("write", || client.put(b"after", b"").is_ok());
    report(&mut cluster, "emptied");

    let again = fill(&mut client);
    report(&mut cluster, &format!("filled with {again} keys"));
    assert!(again > keys / 10 * 8);
    assert_eq!(cluster.exit_status(fourth), None);
    println!("the fourth node: a peak of {} MiB", peak_memory_bytes(cluster.pid(fourth)) >> 20);
}

fn is_full_size() -> bool {
    sized(false, true)
}

#[test]
fn nodes_at_their_limit_restart_and_grow_and_are_emptied_and_filled_again() {
    let _turn = crate::memory_turn();

    let plain = |_| Command::new("env");
    if !is_full_size() {
        let small = |id| {
            let mut command = plain(id);
            command.env("KV_MEMORY", "32MiB");
            command
        };
        let fill = |client: &mut Client| fill(client, 1000, b"", "NOSPACE");
        return live_at_the_limit(Cluster::unstarted(3), small, fill);
    }

    let groups = ["1", "2", "3", "4"].map(|name| Group::limited_to(256 << 20, name));
    for key_bytes in [16, 150] {
        let fill = |client: &mut Client| fill(client, key_bytes, &[7; 50], "NOSPACE");
        live_at_the_limit(Cluster::unstarted(3), |id| groups[id - 1].entering(), fill);
    }

    let cluster = Cluster::unstarted(3);
    let value = incompressible(1, 4000);
    let _disks = [1, 2, 3, 4].map(|id| SmallDisk::mount(&cluster.data_dir(id), 286));
    live_at_the_limit(cluster, plain, |client| fill(client, 60, &value, "is full"));
}

#[test]
fn a_restart_and_a_deletion_of_all_keys_need_little_more_memory_than_the_running_node() {
    let _turn = crate::memory_turn();

    let large = [(1_000_000, 16), (1_000_000, 150), (10_000_000, 60)];
    for &(keys, key_bytes) in if is_full_size() { &large[..] } else { &[(40_000, 4000)] } {
        let mut cluster = Cluster::start(1);
        let mut client = cluster.client();
        for first in (0..keys).step_by(128) {
            put_keys(&mut client, first, key_bytes, &[7; 50]).unwrap();
        }
        let running = kv_testkit::memory_bytes(cluster.pid(1), "VmRSS:");
        let percent = |cluster: &Cluster| 100 * peak_memory_bytes(cluster.pid(1)) / running;

        cluster.kill(1);
        cluster.spawn(1);
        wait_long("read", || client.get(b"key/").is_ok());
        let restart = percent(&cluster);

        client.delete_with(ALL).unwrap();
        client.put(b"after", b"").unwrap();
        client.compact(Compact::Keep(0)).unwrap();
        let counted = || metrics(&cluster.client_address(1)).value("kv_store_memory_bytes");
        wait_long("free memory", || counted() < 1e6);
        let deletion = percent(&cluster);

        println!(
            "{keys} keys of {key_bytes} bytes: {} MiB; restart {restart} %, deletion {deletion} %",
            running >> 20
        );
        // Buffers weigh more in a small node. One more copy of long keys would still show.
        assert!(restart < sized(160, 130));
        assert!(deletion < sized(160, 140));
    }
}

#[test]
fn a_transaction_reads_no_more_values_than_it_returns() {
    let _turn = crate::memory_turn();

    let mut cluster = Cluster::start(1);
    let mut client = cluster.client();
    for first in (0..16_000).step_by(128) {
        put_keys(&mut client, first, 16, &[7; 7500]).unwrap();
    }

    cluster.stop(1);
    cluster.restart(1);
    client.get(b"key/").unwrap();
    let before = peak_memory_bytes(cluster.pid(1));

    let newest = r#""limit":600,"sort_target":"MOD","sort_order":"DESCEND""#;
    // Each result exceeds what the node returns for a write. The range is from "key/" to "key0".
    for (option, has_values) in
        [(r#""keys_only":true"#, false), (r#""limit":600"#, true), (newest, true)]
    {
        let range = format!(r#"{{"key":"a2V5Lw==","range_end":"a2V5MA==",{option}}}"#);
        let txn = format!(
            r#"{{"success":[{{"request_put":{{"key":"YQ=="}}}},{{"request_range":{range}}}]}}"#
        );
        let (status, body) = post_with(&cluster.client_address(1), "/v3/kv/txn", "", &txn);

        // A chunk may end within a name. The lines between the chunks have their sizes.
        let json: String = body.split("\r\n").skip(1).step_by(2).collect();
        let values = json.matches("\"value\"").count();
        assert_eq!((status, values), (200, 600 * usize::from(has_values)), "{option}");
    }

    assert!(peak_memory_bytes(cluster.pid(1)) < before + (80 << 20));
}

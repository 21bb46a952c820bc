//! `cargo xtask bench state`: what three nodes read, write and keep for a large state.
//!
//! The nodes use etcd's timing, keep 100 revisions and 32 MiB of log, and have no memory limit. A
//! start lasts until the first stale read. Obsolete files are deleted after a delay, so the state
//! is largest immediately after the overwrites.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command as Program, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use kv_client::kv_proto::{
    Command, Compact, Delete, Operation, Put, Query, Range, Transaction, Write,
};
use kv_testkit::Cluster;
use xtask::failure::{Context, Failure};
use xtask::workspace::{self, Profile, succeed};

use super::client::{Client, PREFIX, PREFIX_END, pod};
use super::nodes;
use super::values::{self, scattered};

const VALUE_BYTES: usize = 4096;

/// The size of a key and its value.
const PAIR_BYTES: u64 = 58 + VALUE_BYTES as u64;

const CLIENTS: u64 = 8;
const PUTS_PER_WRITE: u64 = 32;

/// etcd's timing, because the nodes share a busy disk. Little history and a short log, so that the
/// figures are those of the state. The emptied follower's rejoin is timed without an operator.
const FLAGS: [&str; 7] = [
    "--auto-rejoin",
    "--heartbeat-interval=100ms",
    "--election-timeout-min=1s",
    "--election-timeout-max=2s",
    "--keep-revisions=100",
    "--log-keep-size=32MiB",
    "--snapshot-rate=0",
];

/// The options of `cargo xtask bench state`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// The size of the keys and values. The disk must hold three times as much
    #[arg(long, default_value_t = 1, value_parser = units::whole(1_u64..=1000))]
    gigabytes: u64,
    /// Also overwrite the data twice, to measure the write amplification
    #[arg(long)]
    overwrite: bool,
    /// Measure the kv-server and kv-cli in this directory instead of a new release build
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
}

/// Prints one line for each measurement.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let server = match &options.programs {
        Some(dir) => dir.join("kv-server"),
        None => workspace::build_programs(Profile::ReleaseLto)?.server,
    };
    let directory = tempfile::tempdir().context(|| "cannot create a directory".into())?;
    let cluster = nodes::start(&server, 3, directory.path(), &FLAGS)?;
    cluster.wait_for_features();

    let leader = cluster.leader();
    let keys = options.gigabytes * 1_000_000_000 / PAIR_BYTES;
    let mut bench = Bench { cluster, leader, follower: leader % 3 + 1, keys };

    let began = Instant::now();
    bench.put_all(|number| number)?;
    println!("fill: {} MB/s", per_second(keys * PAIR_BYTES, began) / 1_000_000);

    if options.overwrite {
        bench.measure_overwrites()?;
    }
    bench.measure_start()?;
    bench.measure_gets()?;
    bench.measure_list()?;

    // The backup reuses the follower's disk space.
    bench.cluster.kill(bench.follower);
    fs::remove_dir_all(bench.cluster.data_dir(bench.follower))
        .context(|| "cannot remove it".into())?;
    bench.measure_backup(&server.with_file_name("kv-cli"), &directory.path().join("backup"))?;
    bench.measure_replacement()?;
    bench.measure_deletion()?;

    let memory_kib = nodes::usage(&bench.cluster)?.iter().map(|usage| usage.memory_kib).max();
    println!("memory of the largest node: {} MB", memory_kib.unwrap_or(0) / 1000);
    Ok(())
}

struct Bench {
    cluster: Cluster,
    /// The numbers of two nodes.
    leader: usize,
    follower: usize,
    keys: u64,
}

impl Bench {
    fn leader_address(&self) -> String {
        self.cluster.client_address(self.leader)
    }

    /// Puts as many values as there are keys. `key` maps the number of a put to that of its key.
    fn put_all(&self, key: impl Fn(u64) -> u64 + Sync) -> Result<(), Failure> {
        self.in_parallel(self.keys.div_ceil(PUTS_PER_WRITE), |client, turn| {
            let numbers = turn * PUTS_PER_WRITE..self.keys.min((turn + 1) * PUTS_PER_WRITE);
            let mut names: Vec<_> = numbers.map(|number| pod(key(number))).collect();
            // A transaction may change each key only once.
            names.sort_unstable();
            names.dedup();

            let values: Vec<_> = names.iter().map(|_| values::generate(VALUE_BYTES)).collect();
            let puts = names.iter().zip(&values).map(|(key, value)| Put::new(key, value));
            let puts: Vec<Operation<'_>> = puts.map(Operation::from).collect();
            client.write(&Write::Transaction(Transaction::new([], puts))).map(drop)
        })
    }

    /// Spreads this many turns over several clients of the leader.
    fn in_parallel(
        &self,
        turns: u64,
        work: impl Fn(&mut Client, u64) -> Result<(), Failure> + Sync,
    ) -> Result<(), Failure> {
        let next_turn = AtomicU64::new(0);
        let leader = self.leader_address();
        let run = || -> Result<(), Failure> {
            let mut client = Client::open(&leader)?;
            loop {
                let turn = next_turn.fetch_add(1, Ordering::Relaxed);
                if turn >= turns {
                    return Ok(());
                }
                work(&mut client, turn)?;
            }
        };
        thread::scope(|scope| {
            let threads: Vec<_> = (0..CLIENTS).map(|_| scope.spawn(run)).collect();
            threads.into_iter().try_for_each(|thread| thread.join().map_err(|_| panicked())?)
        })
    }

    fn measure_overwrites(&self) -> Result<(), Failure> {
        let keys = self.keys;
        let data_bytes = keys * PAIR_BYTES;

        // The first round creates the usual amount of garbage.
        self.put_all(|number| scattered(number) % keys)?;

        let before = self.io_bytes(self.follower, "wchar");
        let began = Instant::now();
        self.put_all(|number| scattered(keys + number) % keys)?;

        println!(
            "overwrites: {} MB/s; a follower writes {} % of their size, and keeps {} % of the data",
            per_second(data_bytes, began) / 1_000_000,
            100 * (self.io_bytes(self.follower, "wchar") - before) / data_bytes,
            100 * self.file_bytes(self.follower, "state.") / data_bytes
        );
        Ok(())
    }

    fn measure_start(&mut self) -> Result<(), Failure> {
        // Otherwise the start would also finish a garbage collection.
        thread::sleep(Duration::from_secs(2));
        self.cluster.kill(self.follower);
        let [state, log] = ["state.", ".raft"].map(|name| self.file_bytes(self.follower, name));

        let seconds = self.restart_follower()?.as_secs_f64();

        println!(
            "start after a kill: {seconds:.2} s; reads {} MB; the log has {} MB, the state {} MB",
            self.io_bytes(self.follower, "rchar") / 1_000_000,
            log / 1_000_000,
            state / 1_000_000
        );
        Ok(())
    }

    /// Returns the time until the follower serves a stale read, which needs a complete state.
    fn restart_follower(&mut self) -> Result<Duration, Failure> {
        let began = Instant::now();
        let address = self.cluster.client_address(self.follower);
        self.cluster.spawn(self.follower);

        let stale = r#"{"key":"YQ==","serializable":true}"#;
        while Client::open(&address).and_then(|client| client.post("kv/range", stale)).is_err() {
            if began.elapsed() > Duration::from_hours(1) {
                return Err(Failure::new("the follower does not return"));
            }
            thread::sleep(Duration::from_millis(10));
        }
        Ok(began.elapsed())
    }

    fn measure_gets(&self) -> Result<(), Failure> {
        let gets = 40_000;
        let keys = self.keys;

        let before = self.io_bytes(self.leader, "rchar");
        let began = Instant::now();
        self.in_parallel(gets, |client, turn| {
            client.read(&Query::from(Range::key(pod(scattered(turn) % keys)))).map(drop)
        })?;

        println!(
            "gets by {CLIENTS} clients: {} a second; {} % of their size is read",
            per_second(gets, began),
            100 * (self.io_bytes(self.leader, "rchar") - before) / (gets * PAIR_BYTES)
        );
        Ok(())
    }

    fn measure_list(&self) -> Result<(), Failure> {
        let mut client = Client::open(&self.leader_address())?;
        let mut query = Query::from(Range::prefix(PREFIX));
        query.range.options.limit = Some(500);

        let before = self.io_bytes(self.leader, "rchar");
        let began = Instant::now();
        let mut bytes = 0;
        while bytes < 120_000_000 {
            let page = client.read(&query)?;
            bytes += page.kvs.len() as u64 * PAIR_BYTES;
            let next = page.next_key.ok_or_else(|| Failure::new("the list ends early"))?;
            query.range.key = next.to_vec();
        }

        println!(
            "a list of 120 MB: {:.2} s; {} % of its size is read",
            began.elapsed().as_secs_f64(),
            100 * (self.io_bytes(self.leader, "rchar") - before) / bytes
        );
        Ok(())
    }

    fn measure_backup(&self, cli: &Path, backup: &Path) -> Result<(), Failure> {
        let mut save = Program::new(cli);
        save.args(["--endpoints", &self.leader_address(), "snapshot", "save"]).arg(backup);

        let began = Instant::now();
        succeed(save.stdout(Stdio::null()))?;
        println!("backup: {:.1} s", began.elapsed().as_secs_f64());

        fs::remove_file(backup).context(|| "cannot remove the backup".into())
    }

    /// Starts the follower on an empty directory, while one client writes.
    fn measure_replacement(&mut self) -> Result<(), Failure> {
        let mut client = Client::open(&self.leader_address())?;
        let is_over = AtomicBool::new(false);

        thread::scope(|scope| {
            let client_thread = scope.spawn(|| write_until(&mut client, &is_over));

            let took = self.restart_follower();
            is_over.store(true, Ordering::Relaxed);
            let (writes, longest) = client_thread.join().map_err(|_| panicked())??;

            println!(
                "replacing a member: {:.1} s, beside {writes} writes, the slowest of {} ms",
                took?.as_secs_f64(),
                longest.as_millis()
            );
            Ok(())
        })
    }

    /// Deletes nine of ten keys, which are spread over all files.
    fn measure_deletion(&self) -> Result<(), Failure> {
        let mut client = Client::open(&self.leader_address())?;
        let key = [PREFIX, b"namespace-050"].concat();
        let delete = Delete { key: &key, range_end: PREFIX_END, prev: false };
        client.write(&Write::Command(Command::Delete(delete)))?;
        client.write(&Write::Command(Command::Compact(Compact::Keep(0))))?;

        // Garbage collection shrinks the states in the background.
        let began = Instant::now();
        let left_bytes = self.keys / 10 * PAIR_BYTES;
        let size_bytes = || (1..=3).map(|node| self.file_bytes(node, "state.")).max().unwrap_or(0);
        while size_bytes() > left_bytes * 3 / 2 + 128_000_000 && began.elapsed().as_secs() < 300 {
            thread::sleep(Duration::from_millis(100));
        }

        println!(
            "{:.1} s after deleting and compacting all but {} MB, the largest state has {} MB",
            began.elapsed().as_secs_f64(),
            left_bytes / 1_000_000,
            size_bytes() / 1_000_000
        );
        Ok(())
    }

    /// Returns a counter of a node in `/proc/PID/io`.
    fn io_bytes(&self, node: usize, name: &str) -> u64 {
        let text = fs::read_to_string(format!("/proc/{}/io", self.cluster.pid(node)));
        let value = |line: &str| line.strip_prefix(name)?.strip_prefix(": ")?.parse().ok();
        text.unwrap_or_default().lines().find_map(value).unwrap_or(0)
    }

    /// Returns the size of the files of a node whose names contain `part`.
    fn file_bytes(&self, node: usize, part: &str) -> u64 {
        let files = fs::read_dir(self.cluster.data_dir(node)).into_iter().flatten().flatten();
        let files = files.filter(|file| file.file_name().to_string_lossy().contains(part));
        files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
    }
}

/// Puts one value at a time. Returns the number of puts, and their highest latency.
fn write_until(client: &mut Client, is_over: &AtomicBool) -> Result<(u64, Duration), Failure> {
    let mut writes = 0;
    let mut longest = Duration::ZERO;

    while !is_over.load(Ordering::Relaxed) {
        let value = values::generate(VALUE_BYTES);
        let began = Instant::now();
        client.write(&Write::Command(Command::Put(Put::new(b"a", &value))))?;

        writes += 1;
        longest = longest.max(began.elapsed());
    }
    Ok((writes, longest))
}

fn panicked() -> Failure {
    Failure::new("a client has panicked")
}

fn per_second(count: u64, since: Instant) -> u128 {
    u128::from(count) * 1000 / since.elapsed().as_millis().max(1)
}

//! `cargo xtask bench scale`: what long reads, watches and large deletions cost as the store
//! grows, and how long a small get waits beside them.
//!
//! One node has keys of 60 bytes with a common prefix of 25 bytes, values of 8 bytes, and one
//! lease. The CPU time includes background work. The gets alternate between the native protocol and
//! JSON, and a page has 500 keys.

use std::fs;
use std::io::{BufRead, Read};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use kv_client::kv_proto::{
    Command, Compact, Delete, Direction, Filters, LeaseChange, LeaseCommand, LeaseId, Operation,
    Put, Query, Range, Revision, SortBy, Transaction, Write,
};
use kv_testkit::Cluster;
use xtask::failure::{Context, Failure};
use xtask::workspace::{self, Profile};

use super::client::{Client, PREFIX, PREFIX_END, pod};
use super::{nodes, values};

const LEASE: LeaseId = LeaseId::new(7);

/// The limit of a page, as Kubernetes sets it.
const PAGE_KEYS: u32 = 500;

/// A node is idle when it uses less than a tenth of a core for this long.
const IDLE: Duration = Duration::from_millis(100);

/// The options of `cargo xtask bench scale`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// The sizes of the store
    #[arg(long, value_delimiter = ',', default_value = "100000,1000000")]
    #[arg(value_parser = units::whole(1_000_u64..=100_000_000))]
    keys: Vec<u64>,
    /// Measure this kv-server instead of a new release build
    #[arg(long, value_name = "PATH")]
    server: Option<PathBuf>,
}

/// Measures one node at each size, and prints a table.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let server = match &options.server {
        Some(server) => server.clone(),
        None => workspace::build_programs(Profile::ReleaseLto)?.server,
    };

    let mut columns = Vec::new();
    for keys in &options.keys {
        let directory = tempfile::tempdir().context(|| "cannot create a directory".into())?;
        let cluster = nodes::start(&server, 1, directory.path(), &[])?;
        cluster.wait_for_features();

        let mut bench = Bench {
            client: Client::open(&cluster.client_address(1))?,
            cluster: &cluster,
            rows: Vec::new(),
        };
        bench.client.fill(*keys)?;
        bench.measure_reads()?;
        bench.measure_watches()?;
        bench.measure_deletions(*keys)?;
        columns.push(bench.rows);
    }

    let sizes = options.keys.iter().map(|keys| format!("{keys} keys: CPU | longest get"));
    println!("| operation | {} |", sizes.collect::<Vec<_>>().join(" | "));
    for (number, (name, _)) in columns.first().into_iter().flatten().enumerate() {
        let cells: Vec<_> = columns.iter().map(|rows| rows[number].1.as_str()).collect();
        println!("| {name} | {} |", cells.join(" | "));
    }
    Ok(())
}

struct Bench<'a> {
    cluster: &'a Cluster,
    client: Client,
    /// The name of each operation, and its cells.
    rows: Vec<(&'static str, String)>,
}

impl Bench<'_> {
    fn measure_reads(&mut self) -> Result<(), Failure> {
        let by_key = first_page(SortBy::Key, Direction::Ascending);
        let mut passing = Filters::default();
        passing.min_mod_revision = Some(Revision::FRESH);
        let mut selective = Filters::default();
        selective.max_mod_revision = Some(Revision::FRESH);

        self.measure("the first page, with its count", |client| client.read(&by_key).map(drop))?;

        for (name, query) in [
            ("all pages at one revision", by_key.clone()),
            ("the same, descending", first_page(SortBy::Key, Direction::Descending)),
            ("the same, with a filter that all keys pass", by_key.clone().filtered(passing)),
        ] {
            self.measure(name, |client| client.list(query))?;
        }

        let mut old = by_key.clone();
        old.range.options.revision = Some(self.client.touch()?);
        self.client.touch()?;
        for (name, query) in [
            ("the first page at an old revision", old),
            ("a filter that no key passes", by_key.filtered(selective)),
            ("the 500 newest keys", first_page(SortBy::ModRevision, Direction::Descending)),
        ] {
            self.measure(name, |client| client.read(&query).map(drop))?;
        }

        let [key, end] = [PREFIX, PREFIX_END].map(|key| BASE64_STANDARD.encode(key));
        let sorted = format!(
            r#"{{"key":"{key}","range_end":"{end}","sort_target":"MOD","keys_only":true}}"#
        );
        self.measure("all keys by age, in one JSON response", |client| {
            client.post("kv/range", &sorted)
        })?;

        let lease = format!(r#"{{"ID":{},"keys":true}}"#, LEASE.get());
        self.measure("all keys of a lease, in one JSON response", |client| {
            client.post("lease/timetolive", &lease)
        })
    }

    fn measure_watches(&mut self) -> Result<(), Failure> {
        let key = |key: &[u8]| format!(r#""key":"{}""#, BASE64_STANDARD.encode(key));
        let resumed = [format!(r#"{},"start_revision":2"#, key(&pod(777)))];
        self.measure("resuming a watch of one key from the first revision", |client| {
            client.watch(&resumed, 2).map(drop)
        })?;

        for (name, count) in [
            ("100 000 puts in transactions, beside 200 watches of other keys", 200),
            ("the same beside 20 000 watches", 20_000),
        ] {
            let others: Vec<_> =
                (0..count).map(|number| key(format!("/m/{number:05}").as_bytes())).collect();
            let _watches = self.client.watch(&others, count)?;

            let names: Vec<_> = (0..100).map(|number| format!("/z/{number}")).collect();
            let puts = names.iter().map(|name| Put::new(name.as_bytes(), b"").into());
            let write =
                Write::Transaction(Transaction::new([], puts.collect::<Vec<Operation<'_>>>()));

            self.measure(name, |client| {
                (0..1000).try_for_each(|_| client.write(&write).map(drop))
            })?;
        }
        Ok(())
    }

    fn measure_deletions(&mut self, keys: u64) -> Result<(), Failure> {
        let delete = Delete { key: PREFIX, range_end: PREFIX_END, prev: false };
        let compact = Write::Command(Command::Compact(Compact::Keep(0)));
        self.measure("a compaction", |client| client.write(&compact).map(drop))?;

        let in_transaction = Write::Transaction(Transaction::new([], [delete.into()]));
        let delete = Write::Command(Command::Delete(delete));
        self.measure("deleting the range", |client| client.write(&delete).map(drop))?;

        self.client.fill(keys)?;
        self.measure("the same in a transaction", |client| {
            client.write(&in_transaction).map(drop)
        })?;

        self.client.fill(keys)?;
        let revoke = Write::Lease(LeaseCommand::Revoke { id: LEASE });
        self.measure("revoking the lease", |client| client.write(&revoke).map(drop))
    }

    /// Runs an operation beside small gets, until the node has done all the work that it causes.
    fn measure(
        &mut self,
        name: &'static str,
        operation: impl FnOnce(&mut Client) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut prober = Client::open(&self.cluster.client_address(1))?;
        self.wait_until_idle(Duration::ZERO);

        let is_over = AtomicBool::new(false);
        thread::scope(|scope| {
            let longest = scope.spawn(|| prober.longest_get(&is_over));
            let cpu = self.cpu_of(operation);
            is_over.store(true, Ordering::Relaxed);
            let longest = longest.join().map_err(|_| Failure::new("a get has panicked"))??;

            let cpu_ms = cpu?.as_secs_f64() * 1e3;
            let longest_ms = longest.as_secs_f64() * 1e3;
            self.rows.push((name, format!("{cpu_ms:.0} ms | {longest_ms:.1} ms")));
            Ok(())
        })
    }

    /// Returns the node's CPU time for an operation, without the share of the concurrent gets.
    fn cpu_of(
        &mut self,
        operation: impl FnOnce(&mut Client) -> Result<(), Failure>,
    ) -> Result<Duration, Failure> {
        let probing = self.cpu_while_waiting();
        let before = self.cpu();
        let began = Instant::now();

        operation(&mut self.client)?;
        self.wait_until_idle(probing);

        let total = self.cpu().saturating_sub(before);
        let gets = probing.mul_f64(began.elapsed().div_duration_f64(IDLE));
        Ok(total.saturating_sub(gets))
    }

    /// Waits until the node uses little more than `probing` in the time [`IDLE`].
    fn wait_until_idle(&self, probing: Duration) {
        while self.cpu_while_waiting() > probing + IDLE / 10 {}
    }

    fn cpu_while_waiting(&self) -> Duration {
        let before = self.cpu();
        thread::sleep(IDLE);
        self.cpu().saturating_sub(before)
    }

    /// Returns the CPU time of the node's threads. That of the process has a resolution of 10 ms.
    fn cpu(&self) -> Duration {
        let threads = |pid| fs::read_dir(format!("/proc/{pid}/task")).ok();
        let threads = nodes::pids(self.cluster).into_iter().filter_map(threads).flatten().flatten();
        let nanos = threads.filter_map(|thread| {
            let stat = fs::read_to_string(thread.path().join("schedstat")).ok()?;
            stat.split(' ').next()?.parse::<u64>().ok()
        });
        Duration::from_nanos(nanos.sum())
    }
}

fn first_page(sort_by: SortBy, direction: Direction) -> Query {
    let mut query = Query::from(Range::prefix(PREFIX));
    query.range.options.sort_by = sort_by;
    query.range.options.direction = direction;
    query.range.options.limit = Some(PAGE_KEYS);
    query
}

impl Client {
    /// Puts keys like those of Kubernetes, out of order, all with one lease.
    fn fill(&mut self, keys: u64) -> Result<(), Failure> {
        self.write(&Write::Lease(LeaseCommand::Grant { id: Some(LEASE), ttl_millis: 3_600_000 }))?;

        for first in (0..keys).step_by(128) {
            let pairs: Vec<_> = (first..keys.min(first + 128))
                .map(|number| (pod(number), values::generate(8)))
                .collect();
            let lease = LeaseChange::Attach(LEASE);
            let puts: Vec<Operation<'_>> = pairs
                .iter()
                .map(|(key, value)| Put { lease, ..Put::new(key, value) }.into())
                .collect();

            self.write(&Write::Transaction(Transaction::new([], puts)))?;
        }
        Ok(())
    }

    /// Reads the keys of all pages as etcd's clients do, at a revision that is not the current one.
    fn list(&mut self, mut query: Query) -> Result<(), Failure> {
        query.range.options.revision = Some(self.touch()?);
        query.range.options.keys_only = true;
        self.touch()?;

        loop {
            let page = self.read(&query)?;
            let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(()) };
            match query.range.options.direction {
                Direction::Ascending => query.range.key = [&*last.key, b"\0"].concat(),
                Direction::Descending => query.range.range_end = last.key.to_vec(),
            }
        }
    }

    /// Reads one key through both protocols in turn. Returns the longest wait.
    fn longest_get(&mut self, is_over: &AtomicBool) -> Result<Duration, Failure> {
        let query = Query::from(Range::key("bench"));
        let mut longest = Duration::ZERO;

        while !is_over.load(Ordering::Relaxed) {
            let began = Instant::now();
            self.read(&query)?;
            let between = Instant::now();
            self.post("kv/range", r#"{"key":"YmVuY2g="}"#)?;

            longest = longest.max(between - began).max(between.elapsed());
            thread::sleep(Duration::from_millis(2));
        }
        Ok(longest)
    }

    /// Starts watches in one JSON stream, and waits for this many responses. The watches last until
    /// the result is dropped.
    fn watch(&self, requests: &[String], responses: usize) -> Result<impl Sized + use<>, Failure> {
        let body = requests.iter().map(|request| format!(r#"{{"create_request":{{{request}}}}}"#));
        let mut stream = self.stream("watch", &body.collect::<Vec<_>>().concat())?;

        let lines = stream.by_ref().lines().map_while(Result::ok);
        let found = lines.filter(|line| line.contains(r#""result""#)).take(responses).count();
        if found == responses { Ok(stream) } else { Err(Failure::new("a watch has ended")) }
    }
}

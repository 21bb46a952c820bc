//! A cluster with mutual TLS under the traffic of Kubernetes, for `control-plane` and `repair`.
//!
//! A benchmark is a sequence of [`Step`]s. Whenever a step waits, the [`Site`] samples the members,
//! and fails if one has exited or if the disk is nearly full.

mod memory_limit;
mod meter;
mod traffic;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use kv_testkit::{Cluster, Process, programs};
use rustix::fs::statvfs;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use units::{Size, whole};
use xtask::failure::{Context, Failure};
use xtask::workspace;

use self::memory_limit::MemoryLimit;
use self::meter::{Cost, Meter};
pub(super) use self::traffic::{Outcome, Schedule};
use super::certificates::Certificates;
use super::etcd_load::{EtcdClient, EtcdLoad};
use super::generator::Generator;
use super::server::{Server, ServerOptions};
use super::{program, run_dir, usage};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

/// How often the site checks whether a tool has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The options that both benchmarks have.
#[derive(Debug, clap::Args)]
pub(super) struct SiteOptions {
    /// Number of members
    #[arg(long, default_value_t = 3, value_parser = whole(1_usize..=7))]
    pub(super) members: usize,
    /// Writes per second; 667 are the traffic of 5,000 Kubernetes nodes
    #[arg(long, default_value_t = 667, value_parser = whole(10_u32..=1_000_000))]
    pub(super) rate: u32,
    /// Relative shares of the writes
    #[arg(long, value_name = "LEASES,PODS,EVENTS,NODES", default_value = "500,100,50,17")]
    #[arg(value_parser = traffic::parse_mix)]
    pub(super) mix: [u16; 4],
    /// Limit each member's memory, including its page cache (needs root)
    #[arg(long, value_name = "SIZE")]
    memory: Option<Size>,
    /// Keep the data below this directory [default: cargo's target directory]
    #[arg(long)]
    directory: Option<PathBuf>,
    /// Stop and delete the data when the disk has less free space than this
    #[arg(long, value_name = "SIZE", default_value = "3GiB")]
    min_free: Size,
    #[command(flatten)]
    servers: ServerOptions,
    /// Also measure this other build of kv-server
    #[arg(long, value_name = "BINARY")]
    baseline: Option<PathBuf>,
    /// Run this Go load generator instead of building one
    #[arg(long, value_name = "BINARY")]
    etcd_load: Option<PathBuf>,
}

impl SiteOptions {
    /// Returns the servers with their labels. Ours is the first.
    pub(super) fn servers(&self) -> Result<Vec<(&'static str, Server)>, Failure> {
        let labelled = |server| match server {
            Server::Quorate(_) => ("Quorate", server),
            Server::Etcd(_) => ("etcd", server),
        };
        let mut servers: Vec<_> = self.servers.find_or_build()?.into_iter().map(labelled).collect();
        servers.extend(self.baseline.clone().map(|binary| ("baseline", Server::Quorate(binary))));

        // A mistyped path must not fail only after the first server's long run.
        for (_, server) in &servers {
            program::version(server.binary())?;
        }
        Ok(servers)
    }

    pub(super) fn load(&self) -> Result<EtcdLoad, Failure> {
        EtcdLoad::new(EtcdClient::Go, self.etcd_load.as_deref())
    }

    pub(super) fn directory(&self) -> Result<PathBuf, Failure> {
        self.directory.clone().map_or_else(workspace::target_directory, Ok)
    }

    /// Fails unless the disk can take this many more bytes.
    pub(super) fn require_space(&self, bytes: u64) -> Result<(), Failure> {
        let directory = self.directory()?;
        let disk = statvfs(&directory).context(|| format!("cannot use {}", directory.display()))?;

        let free_bytes = disk.f_bavail * disk.f_frsize;
        let needed_bytes = bytes.saturating_add(self.min_free.0);
        if free_bytes < needed_bytes {
            return Err(Failure::new(format!(
                "{} has {} MB of free space, and needs {} MB including --min-free: \
                 use less data, or another --directory",
                directory.display(),
                free_bytes / 1_000_000,
                needed_bytes / 1_000_000,
            )));
        }
        Ok(())
    }
}

/// The measurements of one step.
pub(super) struct Step {
    /// The duration of the step's work, without the wait for the last responses and events.
    pub(super) elapsed: Duration,
    /// The duration including that wait, which is the period of the costs.
    pub(super) metered: Duration,
    pub(super) cost: Cost,
    pub(super) generator_cpu_micros: u64,
    pub(super) outcome: Outcome,
}

/// Dropping a site deletes the members' data and the backups, which may be huge, but not the logs.
pub(super) struct Site<'a> {
    options: &'a SiteOptions,
    pub(super) server: &'a Server,
    pub(super) certificates: Certificates,
    generator: Generator,
    pub(super) cluster: Cluster,
    /// One for each member, or none.
    limits: Vec<MemoryLimit>,
    meter: Meter,
}

/// Runs `benchmark` on a new, empty site.
pub(super) fn with_site<T>(
    options: &SiteOptions,
    server: &Server,
    load: &EtcdLoad,
    benchmark: impl FnOnce(&mut Site<'_>) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let directory = run_dir::create(&options.directory()?)?;
    let site = Site::start(options, server, load, directory.path());
    let result = site.and_then(|mut site| benchmark(&mut site));
    run_dir::keep_on_failure(result, directory, |kept| format!("see {}", kept.display()))
}

/// Starting and stopping members.
impl<'a> Site<'a> {
    fn start(
        options: &'a SiteOptions,
        server: &'a Server,
        load: &EtcdLoad,
        directory: &Path,
    ) -> Result<Self, Failure> {
        let certificates = Certificates::create(directory)?;
        let cluster = Cluster::unstarted(options.members).in_directory(directory);

        let mut limits = Vec::new();
        if let Some(size) = options.memory {
            for node in cluster.numbers() {
                limits.push(MemoryLimit::create(node, size)?);
            }
        }

        let mut command = load.command();
        command.args(["--workload=control-plane", "--endpoints", &cluster.endpoints().join(",")]);
        certificates.add_client_flags(&mut command);
        let generator = Generator::start(&mut command)?;
        let meter = Meter::default();
        let mut site = Self { options, server, certificates, generator, cluster, limits, meter };
        fs::create_dir(site.scratch_directory()).context(|| "cannot create a directory".into())?;
        for node in site.cluster.numbers() {
            site.spawn(node, "new");
        }

        server.wait_for_features(&site.cluster, Some(&site.certificates))?;
        site.leader()?;
        Ok(site)
    }

    fn spawn(&mut self, node: usize, cluster_state: &str) {
        let mut command = self.server.command(&self.cluster, node, Some(&self.certificates));
        command.args(["--initial-cluster-state", cluster_state]);

        // These are kubeadm's settings, and a quota that is never reached.
        command.args(["--snapshot-count=10000", "--watch-progress-notify-interval=5s"]);
        command.arg(format!("--quota-backend-bytes={}", 256_u64 << 30));

        command = with_low_priority(&command);
        if let Some(limit) = self.limits.get(node - 1) {
            command = limit.wrap(&command);
        }
        self.cluster.spawn_as(node, command);
    }

    /// Kills a member, drops its files from the page cache, and waits until it serves again.
    pub(super) fn restart_cold(&mut self, node: usize) -> Result<(), Failure> {
        self.cluster.kill(node);
        for path in files(&self.cluster.data_dir(node)) {
            evict(&path).context(|| format!("cannot evict {}", path.display()))?;
        }

        self.start_until_serving(node)
    }

    /// Deletes a member, and adds an empty one that has yet to start.
    pub(super) fn prepare_replacement(&mut self, node: usize) -> Result<(), Failure> {
        self.cluster.wipe(node);
        self.call("replace", json!({ "peer_url": self.peer_url(node) }))
    }

    pub(super) fn start_until_serving(&mut self, node: usize) -> Result<(), Failure> {
        self.spawn(node, "existing");
        self.call_at("await", node)
    }

    /// Kills all members, and deletes their data.
    pub(super) fn wipe_all(&mut self) {
        for node in self.cluster.numbers() {
            self.cluster.kill(node);
            // A member may have no directory.
            let _ = fs::remove_dir_all(self.cluster.data_dir(node));
        }
    }

    pub(super) fn peer_url(&self, node: usize) -> String {
        format!("https://{}", self.cluster.raft_address(node))
    }

    /// Returns a directory for large files, which is deleted with the site.
    pub(super) fn scratch_directory(&self) -> PathBuf {
        self.cluster.directory().join("scratch")
    }
}

/// Measuring.
impl Site<'_> {
    /// Measures `work`, under traffic if there is a schedule.
    pub(super) fn step(
        &mut self,
        schedule: Option<Schedule>,
        work: impl FnOnce(&mut Self) -> Result<(), Failure>,
    ) -> Result<Step, Failure> {
        self.sample()?;
        self.meter.take();
        let generator_before = usage::of(self.generator.pid())?;
        if let Some(schedule) = schedule {
            self.call::<()>("start-traffic", json!(schedule))?;
        }

        let began = Instant::now();
        work(self)?;
        let elapsed = began.elapsed();

        let outcome = match schedule {
            Some(_) => self.call("stop-traffic", json!({}))?,
            None => Outcome::default(),
        };
        self.sample()?;
        let metered = began.elapsed();

        let generator_after = usage::of(self.generator.pid())?;
        let generator_cpu_micros = generator_after.cpu_micros - generator_before.cpu_micros;
        Ok(Step { elapsed, metered, cost: self.meter.take(), generator_cpu_micros, outcome })
    }

    pub(super) fn wait(&mut self, duration: Duration) -> Result<(), Failure> {
        let began = Instant::now();
        while let Some(remaining) = duration.checked_sub(began.elapsed()) {
            thread::sleep(remaining.min(SAMPLE_INTERVAL));
            self.sample()?;
        }
        Ok(())
    }

    /// Runs a tool until it has succeeded. Its output goes to a file beside the members' logs.
    pub(super) fn run(&mut self, tool: &Command) -> Result<(), Failure> {
        let name = tool.get_program().display().to_string();
        let failed = || format!("cannot run {name}");
        let log = File::create(self.cluster.directory().join("tool.log")).context(failed)?;
        let mut tool = with_low_priority(tool);
        tool.stdout(log.try_clone().context(failed)?).stderr(log);

        let mut process = Process::adopt(tool.spawn().context(failed)?);
        let mut sampled_at = Instant::now();
        loop {
            match process.exit_status() {
                Some(status) if status.success() => return Ok(()),
                Some(status) => {
                    return Err(Failure::new(format!("{name} has ended with {status}")));
                }
                None => thread::sleep(POLL_INTERVAL),
            }
            if sampled_at.elapsed() >= SAMPLE_INTERVAL {
                self.sample()?;
                sampled_at = Instant::now();
            }
        }
    }

    /// Runs a command of `xtask/etcd/load/control_plane.go`.
    pub(super) fn call<T: DeserializeOwned>(
        &mut self,
        name: &str,
        mut command: Value,
    ) -> Result<T, Failure> {
        command["name"] = json!(name);
        self.generator.send(&command)?;

        loop {
            // The exit of a member explains that of the generator, so it is reported first.
            let response = self.generator.receive(SAMPLE_INTERVAL);
            self.sample()?;
            if let Some(line) = response.context(|| name.into())? {
                return serde_json::from_str(&line).context(|| format!("{name} returned {line}"));
            }
        }
    }

    pub(super) fn call_at(&mut self, name: &str, node: usize) -> Result<(), Failure> {
        self.call(name, json!({ "member": node - 1 }))
    }

    pub(super) fn leader(&mut self) -> Result<usize, Failure> {
        Ok(self.call::<usize>("leader", json!({}))? + 1)
    }

    /// Returns the size of the largest data directory.
    pub(super) fn file_bytes(&self) -> u64 {
        let size = |node| {
            let paths = files(&self.cluster.data_dir(node));
            paths.iter().flat_map(fs::metadata).map(|file| file.len()).sum()
        };
        self.cluster.numbers().map(size).max().unwrap_or_default()
    }

    fn sample(&mut self) -> Result<(), Failure> {
        let mut pids = Vec::new();
        for node in self.cluster.numbers() {
            if !self.cluster.is_started(node) {
                continue;
            }
            if let Some(status) = self.cluster.exit_status(node) {
                return Err(Failure::new(format!("member n{node} has exited with {status}")));
            }
            pids.push(self.cluster.pid(node));
        }

        self.meter.sample(&pids);
        self.options.require_space(0)
    }
}

impl Drop for Site<'_> {
    fn drop(&mut self) {
        self.wipe_all();
        let _ = fs::remove_dir_all(self.scratch_directory());
    }
}

/// On saturated cores, the many threads of members and tools would starve the generator, and its
/// late reads would count as delays of the store.
fn with_low_priority(command: &Command) -> Command {
    let mut nice = programs::command("nice");
    nice.args(["-n", "10"]);
    programs::wrap(nice, command)
}

/// Lists the regular files below a directory, which a running member may be changing.
fn files(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_file() { vec![path] } else { files(&path) }).collect()
}

fn evict(path: &Path) -> io::Result<()> {
    // The kernel drops only clean pages.
    let file = File::open(path)?;
    file.sync_data()?;

    #[cfg(target_os = "linux")]
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
    Ok(())
}

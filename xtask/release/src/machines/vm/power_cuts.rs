//! Cuts a machine's power during writes, and checks that no acknowledged write is lost.
//!
//! The machine has one [`Disk`] for each file system. Each disk holds a single-node cluster, where
//! no replica can hide a loss, and one member of a three-node cluster. In each round:
//!
//! 1. A client of each cluster writes numbered keys, and reports every response to the host.
//! 2. After a random number of writes, each disk stalls in its next flush. The machine runs a
//!    little longer, so a node that does not wait for the flush has time to acknowledge a write.
//! 3. QEMU is killed, and the disks lose some or all of their unflushed sectors.
//! 4. The machine boots. Every node must start unaided, and have the writes of all rounds.
//!
//! A final round is the control: its disks ignore flushes, so every node must be found to lack
//! writes.
//!
//! What this does not do: cut the power during a node's startup, or corrupt flushed sectors.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use xtask::failure::{Context, Failure};

use super::disk::{Disk, OnFlush};
use super::qemu::{Hardware, Init, REPORT_PORT, TIMEOUT, Vm};
use crate::dist::temporary_directory;
use crate::machines::shell::Shell;

/// Each file system, with its device.
const FILE_SYSTEMS: [(&str, &str); 3] =
    [("ext4", "/dev/vdc"), ("xfs", "/dev/vdd"), ("btrfs", "/dev/vde")];

const DISK_BYTES: usize = 1 << 30;

/// The percentages of unflushed sectors that successive cuts lose.
const LOSS_PERCENTAGES: [usize; 3] = [50, 5, 100];

/// The short log and history make the nodes compact during the test. The slow timing saves work.
const SERVER: &str = "/packages/bin/kv-server --log-keep-entries 100 --keep-revisions 100 \
    --heartbeat-interval 500ms --election-timeout-min 3s --election-timeout-max 6s \
    --event-loop-delay 100ms";

const CLI: &str = "/packages/bin/kv-cli --timeout 120s";

pub(super) fn run(hardware: &Hardware, cuts: u32) -> Result<(), Failure> {
    let sockets = temporary_directory()?;
    let mut test = PowerCutTest {
        hardware,
        disks: FILE_SYSTEMS.map(|_| Disk::new(DISK_BYTES)),
        sockets: FILE_SYSTEMS.map(|(name, _)| sockets.path().join(name)),
        clusters: [
            Cluster::new("ext4", &[("ext4", 8001)]),
            Cluster::new("xfs", &[("xfs", 8002)]),
            Cluster::new("btrfs", &[("btrfs", 8003)]),
            Cluster::new("replicated", &[("ext4", 8011), ("xfs", 8012), ("btrfs", 8013)]),
        ],
    };
    let mut vm = test.set_up()?;

    for (cut, loss_percent) in (1..=cuts).zip(LOSS_PERCENTAGES.into_iter().cycle()) {
        let lost_sectors = test.write_and_cut(vm, loss_percent)?;
        vm = test.boot()?;

        let losses = test.find_losses(&vm)?;
        if !losses.is_empty() {
            return Err(vm.failure(&format!("after cut {cut}:\n{}", losses.join("\n"))));
        }
        let writes: usize = test.clusters.iter().map(|cluster| cluster.acknowledged.len()).sum();
        println!("cut {cut}: {lost_sectors} sectors lost, all {writes} acknowledged writes intact");
    }

    test.run_control(vm)
}

struct PowerCutTest<'a> {
    hardware: &'a Hardware,
    disks: [Disk; 3],
    sockets: [PathBuf; 3],
    clusters: [Cluster; 4],
}

impl PowerCutTest<'_> {
    fn set_up(&self) -> Result<Vm, Failure> {
        for (disk, socket) in self.disks.iter().zip(&self.sockets) {
            disk.listen(socket).context(|| format!("cannot listen on {}", socket.display()))?;
        }

        let vm = self.hardware.boot(Init::Agent, &self.sockets)?;
        for (name, device) in FILE_SYSTEMS {
            vm.run(&format!("mkfs.{name} -q {device}"))?;
        }
        self.start_nodes(&vm)?;
        Ok(vm)
    }

    fn boot(&self) -> Result<Vm, Failure> {
        let vm = self.hardware.boot(Init::Agent, &self.sockets)?;
        self.start_nodes(&vm)?;
        Ok(vm)
    }

    fn start_nodes(&self, vm: &Vm) -> Result<(), Failure> {
        for (name, device) in FILE_SYSTEMS {
            vm.run(&format!("mount --mkdir -t {name} {device} /{name}"))?;
        }
        self.clusters.iter().try_for_each(|cluster| cluster.start(vm))
    }

    /// Returns the number of sectors that the cut has lost.
    fn write_and_cut(&mut self, vm: Vm, loss_percent: usize) -> Result<usize, Failure> {
        // Keys of their own keep this round's writes from replacing a lost write.
        let prefix = format!("key/{:08x}/", random_below(1 << 32));
        for cluster in &self.clusters {
            cluster.start_clients(&vm, &prefix)?;
        }

        let minimum_writes = 10 + random_below(20);
        for cluster in &self.clusters {
            wait_for(&vm, "the writes", || {
                let reports = self.hardware.reports()?;
                Ok(count_acknowledged(&reports, cluster.name)? >= minimum_writes)
            })?;
        }

        for disk in &self.disks {
            disk.on_flush(OnFlush::Stall);
        }
        wait_for(&vm, "a flush of each disk", || Ok(self.disks.iter().all(Disk::is_stalled)))?;
        vm.run("sleep 0.3")?;
        vm.cut_power();

        let reports = self.hardware.reports()?;
        for cluster in &mut self.clusters {
            let numbers = 1..=count_acknowledged(&reports, cluster.name)?;
            let writes = numbers.map(|number| format!("{prefix}{number}\t{number}"));
            cluster.acknowledged.extend(writes);
        }

        let mut lost_sectors = 0;
        for disk in &self.disks {
            lost_sectors += disk.lose_power(|| random_below(100) < loss_percent);
        }
        Ok(lost_sectors)
    }

    /// Returns a message for each node that lacks acknowledged writes.
    fn find_losses(&self, vm: &Vm) -> Result<Vec<String>, Failure> {
        let mut losses = Vec::new();
        for cluster in &self.clusters {
            losses.extend(cluster.find_losses(vm)?);
        }
        Ok(losses)
    }

    /// Shows that the check can fail. Losing everything since the last honest flush leaves the file
    /// systems consistent, so only the comparison of the keys can notice the loss.
    fn run_control(&mut self, vm: Vm) -> Result<(), Failure> {
        for disk in &self.disks {
            disk.on_flush(OnFlush::Lie);
        }
        self.write_and_cut(vm, 100)?;

        let losses = self.find_losses(&self.boot()?)?;
        println!("control, on disks that ignore flushes:\n  {}", losses.join("\n  "));

        let nodes: usize = self.clusters.iter().map(|cluster| cluster.nodes.len()).sum();
        if losses.len() != nodes {
            return Err(Failure::new(format!("the control must find losses on all {nodes} nodes")));
        }
        Ok(())
    }
}

struct Cluster {
    name: &'static str,
    /// The file system and the Raft port of each node.
    nodes: &'static [(&'static str, u16)],
    /// The keys and values, as `kv-cli list --values` prints them.
    acknowledged: Vec<String>,
}

impl Cluster {
    fn new(name: &'static str, nodes: &'static [(&'static str, u16)]) -> Self {
        Self { name, nodes, acknowledged: Vec::new() }
    }

    fn members(&self) -> String {
        let addresses: Vec<_> =
            self.nodes.iter().map(|(_, port)| format!("127.0.0.1:{port}")).collect();
        addresses.join(",")
    }

    fn start(&self, vm: &Vm) -> Result<(), Failure> {
        let name = self.name;
        let members = self.members();
        for (id, (file_system, _)) in (1..).zip(self.nodes) {
            vm.run(&format!(
                "{SERVER} --cluster {members} --node-id {id} --data-dir /{file_system}/{name} \
                 &>/run/{name}-{id}.log &"
            ))?;
        }
        Ok(())
    }

    /// Starts the reporting client, and a second client whose large values span many sectors.
    fn start_clients(&self, vm: &Vm, prefix: &str) -> Result<(), Failure> {
        let name = self.name;
        let cli = format!("{CLI} --cluster {}", self.members());
        vm.run(&format!(
            r#"seq inf | sed 's|.*|put {prefix}& &|' | {cli} 2>&1 |
                while read -r response; do echo "{name} $response"; done >{REPORT_PORT} &
            {cli} bench --connections 1 --in-flight 1 --value-size 32KiB --keys 50 --keep-keys \
                &>/run/{name}-bench.log &"#
        ))?;
        Ok(())
    }

    fn find_losses(&self, vm: &Vm) -> Result<Vec<String>, Failure> {
        // A node that has applied this write has applied all earlier ones.
        let marker = format!("key/marker-{}", self.acknowledged.len());
        vm.run(&format!("{CLI} --cluster {} put {marker} ''", self.members()))?;

        let mut losses = Vec::new();
        for (file_system, port) in self.nodes {
            // A node serves a stale read from its own copy.
            vm.wait_until(&format!(
                "{CLI} --cluster 127.0.0.1:{port} list key/ --values --consistency stale \
                 >/run/keys && grep -w {marker} /run/keys"
            ))?;
            let listed = vm.run("cat /run/keys")?;

            let stored: HashSet<_> = listed.lines().collect();
            let lost =
                self.acknowledged.iter().filter(|write| !stored.contains(write.as_str())).count();
            if lost > 0 {
                losses.push(format!(
                    "the node in /{file_system}/{} lacks {lost} acknowledged writes",
                    self.name
                ));
            }
        }
        Ok(losses)
    }
}

/// Returns how many writes a cluster has acknowledged. The client sends one write at a time, so
/// these are the writes with the lowest numbers.
fn count_acknowledged(reports: &str, cluster: &str) -> Result<usize, Failure> {
    // The power cut may have truncated the last line.
    let lines = reports.split_inclusive('\n').filter(|line| line.ends_with('\n'));

    let mut count = 0;
    for response in lines.filter_map(|line| line.strip_prefix(cluster)).map(str::trim) {
        if response != "ok" {
            return Err(Failure::new(format!(
                "a write to the cluster {cluster} failed: {response}"
            )));
        }
        count += 1;
    }
    Ok(count)
}

fn wait_for(
    vm: &Vm,
    event: &str,
    has_happened: impl Fn() -> Result<bool, Failure>,
) -> Result<(), Failure> {
    let deadline = Instant::now() + TIMEOUT;
    while !has_happened().map_err(|failure| vm.failure(&failure.to_string()))? {
        if Instant::now() > deadline {
            return Err(vm.failure(&format!("timed out waiting for {event}")));
        }
        thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

/// There is no seed, because the guest's timing would make a run unrepeatable anyway.
fn random_below(limit: usize) -> usize {
    usize::try_from(RandomState::new().hash_one(()) % limit as u64).expect("it is below a usize")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_reports_of_the_same_cluster_count() {
        let reports = "xfs ok\r\next4 ok\r\nxfs ok\r\nbtrfs kv-cli: timed out\r\nxfs o";
        assert_eq!(count_acknowledged(reports, "xfs"), Ok(2));
        assert!(count_acknowledged(reports, "btrfs").is_err());
    }
}

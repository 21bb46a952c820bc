//! [`Members`]: a cluster of etcd or Quorate, under the faults of a condition.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::thread;
use std::time::Duration;

use kv_testkit::faults::{NameServer, SlowNetwork, SmallDisk, Throttle, with_slow_syncs};
use kv_testkit::{programs, run};
use xtask::workspace::succeed;

use super::condition::{Condition, Throttling};
use super::verdict::Subject;

pub(super) const COUNT: u8 = 3;

/// The processes end with the PID namespace of their trial.
pub(super) struct Members {
    pub(super) subject: Subject,
    program: PathBuf,
    directory: PathBuf,
    sync: Duration,
    network: SlowNetwork,
    processes: BTreeMap<u8, Child>,
    throttles: Vec<Throttle>,
    name_server: NameServer,
    disks: Vec<SmallDisk>,
}

impl Members {
    /// Starts the members with slow disks and links. Their logs are written to `directory`.
    pub(super) fn start(
        subject: Subject,
        program: &Path,
        condition: &Condition,
        directory: &Path,
    ) -> Self {
        // On a real disk, concurrent clusters would add to each other's sync times.
        let disk = |member| SmallDisk::mount(&directory.join(format!("m{member}")), 2048);
        let mut members = Self {
            subject,
            program: program.to_owned(),
            directory: directory.to_owned(),
            sync: condition.sync,
            network: SlowNetwork::create(COUNT, condition.link()),
            processes: BTreeMap::new(),
            throttles: Vec::new(),
            name_server: start_name_server(&directory.join("resolv.conf")),
            disks: (1..=COUNT).map(disk).collect(),
        };

        if subject == Subject::Defaults {
            members.resolve(1, "data", "--bootstrap").unwrap();
        }
        for member in 1..=COUNT {
            members.spawn(member, "data");
        }
        members
    }

    /// Starts a member on the data directory with this name.
    fn spawn(&mut self, member: u8, name: &str) {
        let mut server = command(self.subject, &self.program, member, self.path(member, name));
        // With etcd's flags, a member's record would otherwise stop the founding of the next trial.
        server.env("XDG_STATE_HOME", self.path(member, "state"));
        if !self.sync.is_zero() {
            let trace = self.directory.join(format!("m{member}.syncs"));
            server = with_slow_syncs(&server, self.sync, &trace);
        }

        let log = self.directory.join(format!("m{member}.log"));
        let log = File::options().create(true).append(true).open(log).unwrap();
        let mut server = self.network.on_host(member, &server);
        server.stdout(log.try_clone().unwrap()).stderr(log);
        self.processes.insert(member, server.spawn().unwrap());
    }

    /// Starts a killed member of Quorate without its data.
    pub(super) fn replace(&mut self, member: u8) {
        self.spawn(member, "empty");
    }

    /// Lets a [replaced](Self::replace) member rejoin. Fails until the member waits for that.
    pub(super) fn confirm_rejoin(&self, member: u8) -> Result<(), String> {
        self.resolve(member, "empty", "--rejoin")
    }

    /// Runs `kv-server resolve` on the data directory with this name.
    fn resolve(&self, member: u8, name: &str, flag: &str) -> Result<(), String> {
        let mut resolve = programs::command(&self.program);
        let (code, _, error) = run(resolve.arg("resolve").arg(self.path(member, name)).arg(flag));
        if code == Some(0) { Ok(()) } else { Err(error) }
    }

    fn path(&self, member: u8, name: &str) -> PathBuf {
        self.disks[usize::from(member) - 1].path().join(name)
    }

    /// Adds the faults that begin once the cluster has formed.
    pub(super) fn add_remaining_faults(&mut self, condition: &Condition) {
        if condition.has_dns_outage {
            self.name_server.silence();
        }

        if let Some(Throttling { pause, period }) = condition.throttling {
            for process in self.processes.values() {
                self.throttles.push(Throttle::start(process.id(), pause, period));
                // Separate machines do not pause at the same moment.
                thread::sleep(period / u32::from(COUNT));
            }
        }
    }

    pub(super) fn kill(&mut self, member: u8) {
        self.processes.get_mut(&member).unwrap().kill().unwrap();
    }
}

pub(super) fn client_address(member: u8) -> String {
    format!("{}:2379", SlowNetwork::address(member))
}

pub(super) fn next(member: u8) -> u8 {
    member % COUNT + 1
}

fn host_name(member: u8) -> String {
    format!("m{member}.parity.test")
}

fn start_name_server(configuration: &Path) -> NameServer {
    fs::write(configuration, format!("nameserver {}\n", SlowNetwork::ROUTER)).unwrap();
    let mut mount = Command::new("mount");
    succeed(mount.arg("--bind").arg(configuration).arg("/etc/resolv.conf")).unwrap();

    let names = (1..=COUNT).map(|member| (host_name(member), SlowNetwork::address(member)));
    NameServer::start(SlowNetwork::ROUTER, names.collect())
}

/// Returns a command that sets only plaintext addresses and the data directory.
fn command(subject: Subject, program: &Path, member: u8, data_dir: PathBuf) -> Command {
    let name = host_name(member);
    let address = SlowNetwork::address(member);
    let list = |entry: fn(u8) -> String| (1..=COUNT).map(entry).collect::<Vec<_>>().join(",");

    let mut server = programs::command(program);
    if subject == Subject::EtcdFlags {
        server.arg("etcd");
    }
    server.arg("--data-dir").arg(data_dir);

    if subject == Subject::Defaults {
        server.arg("--insecure").args([
            format!("--node-id={member}"),
            format!("--cluster={}", list(|id| format!("{id}={}:2380", host_name(id)))),
            format!("--bind={address}:2380"),
            format!("--advertise={name}:2380"),
            format!("--client-bind={address}:2379"),
            format!("--client-advertise={name}:2379"),
        ]);
    } else {
        let cluster = list(|id| format!("m{id}=http://{}:2380", host_name(id)));
        server.args([
            format!("--name=m{member}"),
            format!("--initial-cluster={cluster}"),
            format!("--listen-peer-urls=http://{address}:2380"),
            format!("--initial-advertise-peer-urls=http://{name}:2380"),
            format!("--listen-client-urls=http://{address}:2379"),
            format!("--advertise-client-urls=http://{name}:2379"),
        ]);
    }
    server
}

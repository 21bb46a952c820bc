//! Load through the native protocol: `kv-server`, measured by `kv-cli bench`.

use std::path::{Path, PathBuf};
use std::process::Command;

use kv_client::Client;
use kv_client::kv_proto::auth::{AuthCommand, Permission, ROOT, Right};
use xtask::failure::{Context, Failure};
use xtask::workspace::Programs;

use super::stalls::Stalls;
use super::{Figures, System, monitor, saves};
use crate::cluster::nodes;
use crate::cluster::shape::{SecondPhase, Shape, Target};

/// Maximum duration of the measurement at full load, before the one at half load.
const FULL_SECONDS: u64 = 20;

pub(crate) struct Native {
    pub(crate) name: &'static str,
    pub(crate) server: PathBuf,
    pub(crate) cli: PathBuf,
    pub(crate) has_write_ids: bool,
    pub(crate) protection: Option<Protection>,
}

/// A security feature whose cost is measured.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protection {
    Tls,
    /// Also turns the audit log on.
    Users,
}

/// The name of the user and its role, and its password.
const USER: &str = "bench";

/// Lets [`USER`] use all keys through a role, and enables authentication.
fn require_login(client: &mut Client) -> Result<(), kv_client::Error> {
    let permission = Permission::prefix(Right::ReadWrite, b"");
    for name in [ROOT, USER] {
        client.add_user(name, Some(USER.into()))?;
        client.change_auth(AuthCommand::AddRole { name: name.into() })?;
        client.change_auth(AuthCommand::GrantRole { user: name.into(), role: name.into() })?;
    }

    client.change_auth(AuthCommand::GrantPermission { role: USER.into(), permission })?;
    client.change_auth(AuthCommand::Enable).map(drop)
}

impl System for Native {
    fn name(&self) -> &'static str {
        self.name
    }

    fn supports(&self, shape: &Shape) -> bool {
        !shape.workload.is_kubernetes() && shape.target == Target::Leader
    }

    fn run(&self, shape: &Shape, seconds: u64, directory: &Path) -> Result<Figures, Failure> {
        // With `--tls=dial`, the nodes also serve the plaintext client that waits for them.
        let tls = ["--auto-tls", "--peer-auto-tls", "--tls=dial"];
        let flags = if self.protection == Some(Protection::Tls) { &tls[..] } else { &[] };
        let cluster = nodes::start(&self.server, shape.nodes, directory, flags)?;

        if self.has_write_ids {
            cluster.wait_for_features();
        }
        if self.protection == Some(Protection::Users) {
            require_login(&mut cluster.client()).context(|| "cannot add users".into())?;
        }

        let endpoints = cluster.endpoints().join(",");
        let measurement = Measurement {
            system: self,
            shape,
            seconds,
            directory,
            endpoints: &endpoints,
            pids: nodes::pids(&cluster),
        };
        measurement.run()
    }
}

/// A running cluster with a leader, and the workload.
struct Measurement<'a> {
    system: &'a Native,
    shape: &'a Shape,
    seconds: u64,
    directory: &'a Path,
    endpoints: &'a str,
    pids: Vec<u32>,
}

impl Measurement<'_> {
    fn run(&self) -> Result<Figures, Failure> {
        match self.shape.second_phase {
            None => self.measure(),
            Some(SecondPhase::Snapshots) => self.beside_snapshots(),
            Some(SecondPhase::Half) => self.at_half(),
        }
    }

    fn measure(&self) -> Result<Figures, Failure> {
        Figures::measure(&mut self.load(self.seconds), &self.pids)
    }

    fn beside_snapshots(&self) -> Result<Figures, Failure> {
        self.write_all()?;
        let mut before = self.measure()?;

        let file = self.directory.join("snapshot");
        let save = saves::save(&self.system.cli, self.endpoints, &file);
        let (figures, snapshots) = saves::during(save, || self.measure())?;

        before.slowest_us = before.timeline.in_intervals_like(&snapshots);
        let during = snapshots.iter().filter_map(|span| figures.timeline.during(span));
        let slowest_us = during.collect();
        Ok(Figures { before: Some(Box::new(before)), slowest_us, ..figures })
    }

    fn at_half(&self) -> Result<Figures, Failure> {
        self.write_all()?;
        let before = Figures::measure(&mut self.load(self.seconds.min(FULL_SECONDS)), &self.pids)?;

        let mut load = self.load(self.seconds);
        load.arg(format!("--rate={:.0}", before.ops_per_s / 2.0));
        let (figures, standstills) =
            monitor::during(self.directory, || Figures::measure(&mut load, &self.pids))?;

        let stalls = Some(Stalls::at_half(&figures.timeline, &standstills));
        Ok(Figures { before: Some(Box::new(before)), stalls, ..figures })
    }

    fn write_all(&self) -> Result<(), Failure> {
        let mut load = self.system.command(self.shape, self.endpoints);
        load.arg("--distribution=sequential").arg(format!("--total={}", self.shape.keys));
        Figures::measure(&mut load, &self.pids).map(|_| ())
    }

    fn load(&self, seconds: u64) -> Command {
        let mut load = self.system.command(self.shape, self.endpoints);
        match self.shape.total {
            Some(total) => load.arg("--total").arg(total.to_string()),
            None => load.arg("--warm-up=1s").arg(format!("--duration={seconds}s")),
        };
        load
    }
}

impl Native {
    /// Returns a system with write IDs, and without security features.
    pub(crate) fn new(name: &'static str, programs: &Programs) -> Self {
        Self {
            name,
            server: programs.server.clone(),
            cli: programs.cli.clone(),
            has_write_ids: true,
            protection: None,
        }
    }

    /// Returns the `kv-cli bench` of a workload, without the length of the run.
    fn command(&self, shape: &Shape, endpoints: &str) -> Command {
        let mut load = Command::new(&self.cli);
        load.args(["--endpoints", endpoints, "--output", "json", "--timeout", "30s"]);
        match self.protection {
            Some(Protection::Tls) => load.arg("--insecure-skip-tls-verify"),
            Some(Protection::Users) => load.args(["--user", USER]).env("KV_PASSWORD", USER),
            None => &mut load,
        };

        // The next run reads the keys of this one.
        load.args(["bench", "--keep-keys"]);
        load.args(self.has_write_ids.then_some("--write-ids"));
        load.args(["--workload", shape.workload.name()]);

        let numbers = [
            ("--connections", u64::from(shape.connections)),
            ("--in-flight", u64::from(shape.in_flight)),
            ("--value-size", shape.value_size as u64),
            ("--keys", shape.keys),
            ("--idle", u64::from(shape.idle)),
        ];
        for (flag, number) in numbers {
            load.arg(flag).arg(number.to_string());
        }
        load
    }
}

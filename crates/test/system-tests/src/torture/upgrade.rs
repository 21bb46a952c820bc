//! `cargo xtask upgrade`: upgrades a cluster of the latest release node by node, during writes, and
//! then returns it to that release.
//!
//! Each node is stopped cleanly, and restarted with the other program on the same data. After each
//! node, the results of all writes are compared with the store, and the states of all nodes with
//! each other. The steps are:
//!
//! 1. `--check-config` must name what the operator has to change before the upgrade.
//! 2. The followers are upgraded, so that a released leader has to work with them. One of them
//!    loses its data, and must wait for the operator before it rejoins.
//! 3. The leader is upgraded. The cluster must then be at the floor of the feature levels, and not
//!    above it. A fourth node joins, which in production takes `member add`.
//! 4. Every node returns to the release, including the one that the release has never run on.
//!
//! All of this runs for each [`Setup`], in a network namespace. There, a node can listen beyond
//! loopback without being open to other machines.

use std::path::Path;
use std::process::{self, Command};
use std::{env, fs};

use kv_client::kv_proto::levels::MIN_FEATURE_LEVEL;
use kv_testkit::{Cluster, Need, TIMEOUT, rejected, require, wait_until};
use xtask::failure::{Context, Failure};
use xtask::releases::LATEST;
use xtask::workspace::{Programs, succeed};

use super::{Torture, WRITES_BETWEEN_EVENTS, nodes, rejections};
use crate::cli::Cli;

const NAMESPACES: [&str; 5] = ["--net", "--pid", "--fork", "--kill-child", "--mount-proc"];

/// The namespace's address beyond loopback, from a range for documentation.
const NETWORK_HOST: &str = "192.0.2.1";

/// How the operator runs the release.
#[derive(Clone, Copy, Debug)]
struct Setup {
    is_on_network: bool,
    has_production_flag: bool,
}

impl Setup {
    fn all() -> impl Iterator<Item = Self> {
        [false, true].into_iter().flat_map(|is_on_network| {
            [false, true].map(|has_production_flag| Self { is_on_network, has_production_flag })
        })
    }

    /// Returns whether the current server treats the cluster as one in production.
    fn is_in_production(self) -> bool {
        self.is_on_network || self.has_production_flag
    }

    fn describe(self) -> String {
        let place = if self.is_on_network { "a network" } else { "loopback" };
        let with = if self.has_production_flag { "with" } else { "without" };
        format!("upgrade from {LATEST} on {place}, {with} --production")
    }

    fn cluster(self) -> Cluster {
        let flags: &[&str] = if self.has_production_flag { &["--production"] } else { &[] };
        let mut cluster = Cluster::unstarted(3).with_flags(flags);
        if !self.is_on_network {
            return cluster;
        }

        let list = self.reachable(&cluster.member_list());
        for node in cluster.numbers() {
            self.place(&mut cluster, node, &["--node-id", &node.to_string(), "--cluster", &list]);
        }
        // Without `--production`, the upgrade changes the default timing. The members then disagree
        // about it until the last one is upgraded.
        cluster.with_preset_timing()
    }

    /// Sets the member flags of a node, and its listeners.
    fn place(self, cluster: &mut Cluster, node: usize, flags: &[&str]) {
        let raft = self.reachable(&cluster.raft_address(node));
        let mut client = cluster.client_address(node);
        if self.is_on_network {
            // The test kit still connects through loopback.
            client = client.replace("127.0.0.1", "0.0.0.0");
        }

        let listeners = ["--bind", &raft, "--client-bind", &client];
        cluster.set_member_flags(node, &[flags, &listeners].concat());
    }

    /// Converts Raft addresses of the test kit into those of this setup.
    fn reachable(self, addresses: &str) -> String {
        let host = if self.is_on_network { NETWORK_HOST } else { "127.0.0.1" };
        addresses.replace("127.0.0.1", host)
    }
}

/// Upgrades a cluster of each setup, in a child process with its own namespaces.
///
/// # Errors
///
/// If a step fails. The child has then printed why, and where the nodes' data and logs are kept.
pub(crate) fn run(released: &Programs, current: &Programs) -> Result<(), Failure> {
    require(Need::NetworkNamespaces);
    let this_program = env::current_exe().context(|| "cannot find this program".into())?;

    let mut child = Command::new("unshare");
    child.args(NAMESPACES).arg(this_program).arg("upgrade-in-namespaces");
    succeed(child.args([&released.server, &current.server]))
}

/// The child process of [`run`]. `old` and `new` are the two builds of `kv-server`.
pub(crate) fn run_in_namespaces(old: &Path, new: &Path) -> Result<(), Failure> {
    if process::id() != 1 {
        return Err(Failure::new("this needs its own namespaces: use `cargo xtask upgrade`"));
    }
    succeed(Command::new("ip").args(["link", "set", "lo", "up"]))?;
    succeed(Command::new("ip").args(["address", "add", NETWORK_HOST, "dev", "lo"]))?;

    for setup in Setup::all() {
        println!("{}", setup.describe());
        let result = nodes::run_scenario(setup.cluster().with_program(old), |cluster| {
            bootstrap(cluster, setup);
            Upgrade { torture: Torture::new(cluster), setup, old, new }.steps()
        });
        result.context(|| setup.describe())?;
    }
    Ok(())
}

/// Starts the nodes of the release for the first time.
fn bootstrap(cluster: &mut Cluster, setup: Setup) {
    for node in cluster.numbers() {
        let mut command = cluster.command(node);
        command.args(setup.has_production_flag.then_some("--bootstrap=all"));
        cluster.spawn_as(node, command);
    }

    for node in cluster.numbers() {
        cluster.wait_until_ready(node);
    }
    cluster.wait_for_features();
}

struct Upgrade<'a> {
    torture: Torture<'a>,
    setup: Setup,
    old: &'a Path,
    new: &'a Path,
}

impl Upgrade<'_> {
    fn steps(&mut self) -> Result<(), Failure> {
        // Outcomes that the release has stored are part of the state that is upgraded.
        self.check_rejections(&[1])?;

        let leader = self.torture.cluster.leader();
        let followers = [leader % 3 + 1, (leader + 1) % 3 + 1];
        self.check_configuration(followers[0])?;

        for node in followers {
            self.upgrade(node)?;
            self.check_rejections(&[node, leader])?;
        }
        self.while_writing("an emptied member has waited, and rejoined", |upgrade| {
            upgrade.lose_data(followers[0])
        })?;

        self.upgrade(leader)?;
        self.check_level()?;
        self.while_writing("a fourth node has joined", Self::grow)?;

        for node in self.torture.cluster.numbers() {
            self.while_writing(&format!("n{node} runs the release"), |upgrade| {
                upgrade.restart(node, upgrade.old, &[]);
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Checks the options of a running node of the release with the current program.
    fn check_configuration(&mut self, node: usize) -> Result<(), Failure> {
        let mut check = |flags: &[&str], has_consent: bool| {
            let mut command = self.command(node, self.new);
            if !has_consent {
                command.env_remove("KV_INSECURE");
            }
            command.arg("--check-config").args(flags);
            command
        };

        let mut mistakes = vec![
            (check(&["--bootstrap=all"], true), "--bootstrap"),
            (check(&["--open-join=false"], true), "--open-join"),
        ];
        let unchanged = check(&[], false);
        let mut corrected = check(&[], true);
        if self.setup.is_on_network {
            mistakes.push((unchanged, "--insecure"));
        }

        for (mut command, option) in mistakes {
            let (code, said) = rejected(&mut command);
            if code == Some(0) || !said.contains(option) {
                return Err(Failure::new(format!("--check-config does not name {option}: {said}")));
            }
        }

        match kv_testkit::run(&mut corrected) {
            (Some(0), ..) => Ok(()),
            (_, _, error) => Err(Failure::new(format!("--check-config fails: {error}"))),
        }
    }

    fn upgrade(&mut self, node: usize) -> Result<(), Failure> {
        self.while_writing(&format!("n{node} is upgraded"), |upgrade| {
            upgrade.restart(node, upgrade.new, &[]);
            check_log_names(&upgrade.torture.cluster.data_dir(node))
        })
    }

    /// Checks the feature level of every node. They have equal states, with an upgraded leader.
    fn check_level(&self) -> Result<(), Failure> {
        let cluster = &*self.torture.cluster;
        for node in cluster.numbers() {
            let health = cluster.client().health(&cluster.client_address(node));
            let health = health.context(|| format!("cannot read the health of n{node}"))?.reply;

            let level = health.feature_level;
            if level != MIN_FEATURE_LEVEL {
                return Err(Failure::new(format!("n{node} has feature level {level}")));
            }
        }
        Ok(())
    }

    /// Empties an upgraded member.
    fn lose_data(&mut self, node: usize) -> Result<(), Failure> {
        let command = self.command(node, self.new);
        let cluster = &mut *self.torture.cluster;
        cluster.wipe(node);
        cluster.spawn_as(node, command);

        // The node names the way forward only once it has found its cluster, and decided to wait.
        cluster.wait_for_log(node, "--rejoin");
        if cluster.ready_as(node).is_some() {
            return Err(Failure::new("an emptied member serves without a confirmation"));
        }

        cluster.kill(node);
        self.restart(node, self.new, &["--rejoin"]);
        self.torture.cluster.wait_for_log(node, "can vote again");
        Ok(())
    }

    fn grow(&mut self) -> Result<(), Failure> {
        let contacts = self.setup.reachable(&self.torture.cluster.contacts(&[1, 2, 3]));
        let node = self.torture.cluster.add(&[]);
        self.setup.place(self.torture.cluster, node, &["--join", &contacts]);

        if self.setup.is_in_production() {
            self.check_not_admitted(node)?;

            let cli = Cli::new(&self.new.with_file_name("kv-cli"));
            let cli = cli.with("--endpoints", self.torture.cluster.client_address(1));
            let address = self.setup.reachable(&self.torture.cluster.raft_address(node));
            cli.with("--timeout", "20s").run(&format!("member add {address}"))?;
        }

        self.restart(node, self.new, &[]);
        self.torture.cluster.wait_for_voters(&[1, 2, 3, 4]);
        Ok(())
    }

    fn check_not_admitted(&mut self, node: usize) -> Result<(), Failure> {
        let command = self.command(node, self.new);
        let cluster = &mut *self.torture.cluster;
        cluster.spawn_as(node, command);
        wait_until("the leader's decision", || {
            cluster.ready_as(node).is_some() || cluster.latest_log(node).contains("cannot join")
        });
        cluster.kill(node);

        let members = cluster.client().membership().context(|| "cannot list members".into())?.reply;
        if members.voters.len() + members.learners.len() != 3 {
            return Err(Failure::new("a server has joined without `member add`"));
        }
        Ok(())
    }

    /// Returns the command of a node, after the one step that the upgrade demands on a network.
    /// The release ignores that variable, so it also stays for the rollback.
    fn command(&mut self, node: usize, server: &Path) -> Command {
        self.torture.cluster.set_program(node, server);
        let mut command = self.torture.cluster.command(node);
        if self.setup.is_on_network {
            command.env("KV_INSECURE", "true");
        }
        command
    }

    /// Shuts a node down if it runs, starts it with this server, and waits until it has caught up.
    fn restart(&mut self, node: usize, server: &Path, flags: &[&str]) {
        let mut command = self.command(node, server);
        command.args(flags);

        let cluster = &mut *self.torture.cluster;
        if cluster.is_started(node) {
            cluster.stop(node);
        }
        cluster.restart_as(node, command);
        nodes::wait_until_caught_up(cluster, node);
    }

    /// Runs a step during writes. Then checks their results, and compares the states.
    fn while_writing(
        &mut self,
        outcome: &str,
        step: impl FnOnce(&mut Self) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let run = || {
            let writers = self.torture.start_writers()?;
            writers.wait_for_more(WRITES_BETWEEN_EVENTS, TIMEOUT)?;
            step(self)?;
            writers.wait_for_more(WRITES_BETWEEN_EVENTS, TIMEOUT)?;
            self.torture.ledgers = writers.stop()?;

            // The next restart would hide an exit.
            nodes::check_running(self.torture.cluster)?;
            self.torture.check_ledgers()?;
            nodes::compare_states(self.torture.cluster)
        };
        run().context(|| format!("expected that {outcome}"))?;

        println!("{outcome}; {}: all there, all states equal", self.torture.tally());
        Ok(())
    }

    /// Sends the writes of `rejections` to every node, under each of these leaders.
    fn check_rejections(&self, leaders: &[usize]) -> Result<(), Failure> {
        // They do not depend on the setup. Each is sent only once, so they need the calm timing
        // that the setups on loopback have.
        if self.setup.is_in_production() {
            return Ok(());
        }

        let cluster = &*self.torture.cluster;
        for &leader in leaders {
            nodes::transfer_leadership(cluster, leader)?;
            cluster.client().put(b"leader", b"").context(|| "cannot write".into())?;
            nodes::compare_states(cluster)?;

            let checked = rejections::check(cluster);
            checked.context(|| format!("a write that leader n{leader} must reject"))?;
            nodes::compare_states(cluster)?;
        }
        Ok(())
    }
}

/// Checks that a cleaner of `*.log` files would leave the Raft log in this directory alone.
fn check_log_names(dir: &Path) -> Result<(), Failure> {
    let entries = fs::read_dir(dir).context(|| format!("cannot read {}", dir.display()))?;
    let files: Vec<_> = entries.filter_map(|entry| Some(entry.ok()?.path())).collect();

    let has = |extension: &str| files.iter().any(|it| it.extension() == Some(extension.as_ref()));
    if has("log") || !has("raft") {
        return Err(Failure::new(format!("the log's files do not end in .raft: {files:?}")));
    }
    Ok(())
}

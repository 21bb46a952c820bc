//! `cargo xtask upgrade`: upgrades a cluster of a released version node by node, during writes.
//!
//! Each node is stopped cleanly and restarted with the current program on the same data. After each
//! node the cluster is mixed: the results of all writes are compared with the store, and the states
//! of all nodes with each other. Under a leader of each version, every node gets the requests of
//! `features`, and the writes of `rejections`. What the released version does not know is rejected
//! until the last node is upgraded.
//!
//! If the default feature level is above that of the release, it must rise after the last node and
//! no earlier. From then on, the release must refuse to start with the data, with a clear message.
//! If the levels are equal, a rollback stays possible: a node returns to the release after the
//! upgrade. Only `raised_limits` then raises the level, which rules out a rollback to 0.2.0.
//!
//! Before its rollback, a node runs with `--production`. The release must then reject the directory
//! without changing it, and open it after one start without that switch.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use clap::Args;
use clap::builder::PossibleValuesParser;
use kv_client::kv_proto::levels::{DEFAULT_LEVEL, LARGE_REQUESTS_LEVEL};
use kv_testkit::{Cluster, TIMEOUT, programs};
use xtask::failure::{Context, Failure};
use xtask::workspace::succeed;

use super::{Torture, WRITES_BETWEEN_EVENTS, features, nodes, raised_limits, rejections};
use crate::released::{RELEASES, Release};

/// Releases with this feature level or a later one keep their state in segment files. `kv-server
/// downgrade` converts a state for the earlier ones.
const SEGMENT_FILES_SINCE_LEVEL: u32 = 5;

/// The kit sets this timing through environment variables, which the first release ignores.
const CALM_TIMING: [&str; 3] =
    ["--heartbeat-interval=100ms", "--election-timeout-min=1s", "--election-timeout-max=2s"];

/// Options of `cargo xtask upgrade`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Options {
    /// Upgrade only from this release
    #[arg(long, value_name = "COMMIT")]
    #[arg(value_parser = PossibleValuesParser::new(RELEASES.map(|release| release.commit)))]
    pub(crate) from: Option<String>,
}

impl Options {
    pub(crate) fn releases(&self) -> impl Iterator<Item = &'static Release> {
        RELEASES.iter().filter(|it| self.from.as_ref().is_none_or(|from| from == it.commit))
    }
}

/// Upgrades a cluster of three nodes from `old`, the `kv-server` of `release`, to `new`.
///
/// # Errors
///
/// The first violation, or the reason why the upgrade could not continue. The data and logs of
/// every node are kept then, and the message contains their path.
pub(crate) fn run(release: &Release, old: &Path, new: &Path) -> Result<(), Failure> {
    println!("upgrade from {}", release.commit);

    let cluster = Cluster::unstarted(3).with_program(old).with_flags(&CALM_TIMING);
    nodes::run_scenario(cluster, |cluster| {
        Torture::start(cluster).upgrade(release.default_level(), old, new)?;
        grow(cluster, new)?;

        if release.feature_level >= LARGE_REQUESTS_LEVEL {
            return raised_limits::check_supported(cluster, old, new);
        }
        if release.feature_level == DEFAULT_LEVEL {
            raised_limits::check(cluster, old, new)?;
        }
        check_too_old(cluster, old)
    })
}

impl Torture<'_> {
    fn upgrade(&mut self, old_level: u32, old: &Path, new: &Path) -> Result<(), Failure> {
        if old_level > 0 {
            // Outcomes that the release has stored are part of the state that is upgraded.
            nodes::wait_for_level(self.cluster, old_level);
            self.check_requests(old_level)?;
        }

        // The leader is upgraded last, so that an old leader has to work with new followers.
        let last = self.cluster.leader();
        let first = last % 3 + 1;
        self.upgrade_node(first, new)?;
        self.try_production(first, old, new)?;
        self.roll_back(first, old_level, old, new)?;

        for id in (1..=3).filter(|id| *id != last) {
            self.upgrade_node(id, new)?;
            if old_level > 0 {
                for (leader, version) in [(id, "an upgraded"), (last, "a released")] {
                    nodes::transfer_leadership(self.cluster, leader)?;
                    self.check_requests(old_level).context(|| format!("under {version} leader"))?;
                }
                println!("under a leader of each version, requests at every node are correct");
            }
        }

        if old_level == 0 {
            self.check_requests(old_level)?;
            // The first release has no request for a leader transfer. A restart makes its node a
            // follower, which a new leader could send unknown commands.
            nodes::replace(self.cluster, last, old);
            self.check_requests(old_level)?;
            println!("with n{last} left, new features are rejected by name or do no harm");
        }

        for level in (old_level..DEFAULT_LEVEL).map(|below| below + 1) {
            if (1..=3).any(|id| nodes::has_reached(self.cluster, id, level)) {
                return Err(Failure::new("the feature level rose before all nodes support it"));
            }
        }

        self.upgrade_node(last, new)?;
        nodes::wait_for_level(self.cluster, DEFAULT_LEVEL);
        // Entries after the one that raised the level must have the same effect on all nodes, too.
        self.while_writing(|_| Ok(()))?;
        self.check_requests(DEFAULT_LEVEL)?;
        println!("all features of level {DEFAULT_LEVEL} work; {}: all there", self.tally());

        if old_level == DEFAULT_LEVEL {
            self.roll_back(first, old_level, old, new)?;
        }
        Ok(())
    }

    /// Lets an upgraded node adopt `--production`, and drop it again.
    fn try_production(&mut self, id: usize, old: &Path, new: &Path) -> Result<(), Failure> {
        let tried = self.while_writing(|torture| {
            torture.cluster.stop(id);
            torture.cluster.restart_with(id, &["--production"]);
            torture.cluster.kill(id);

            check_rejected_unchanged(torture.cluster, id, old)?;
            nodes::replace(torture.cluster, id, new);
            Ok(())
        });
        tried.context(|| format!("--production on n{id}"))?;
        println!("the release rejects the directory of --production, and leaves it unchanged");
        Ok(())
    }

    /// Returns an upgraded node to the release.
    fn roll_back(
        &mut self,
        id: usize,
        old_level: u32,
        old: &Path,
        new: &Path,
    ) -> Result<(), Failure> {
        let rolled_back = self.while_writing(|torture| {
            torture.cluster.stop(id);
            if old_level < SEGMENT_FILES_SINCE_LEVEL {
                succeed(programs::command(new).arg("downgrade").arg(torture.cluster.data_dir(id)))?;
            }
            nodes::replace(torture.cluster, id, old);
            Ok(())
        });
        rolled_back.context(|| format!("the rollback of n{id}"))?;
        println!("n{id} runs the released version again; {}: all there", self.tally());
        Ok(())
    }

    fn upgrade_node(&mut self, id: usize, new: &Path) -> Result<(), Failure> {
        let upgraded = self.while_writing(|torture| {
            nodes::replace(torture.cluster, id, new);
            Ok(())
        });
        upgraded.context(|| format!("the upgrade of n{id}"))?;
        println!("n{id} upgraded; {}: all there, all states equal", self.tally());
        Ok(())
    }

    /// Runs `event` during writes. Then checks their results, and compares the states.
    fn while_writing(
        &mut self,
        event: impl FnOnce(&mut Self) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let writers = self.start_writers()?;
        writers.wait_for_more(WRITES_BETWEEN_EVENTS, TIMEOUT)?;
        event(self)?;
        writers.wait_for_more(WRITES_BETWEEN_EVENTS, TIMEOUT)?;
        self.ledgers = writers.stop()?;

        self.check_ledgers()?;
        nodes::compare_states(self.cluster)
    }

    /// Sends every kind of request to every node of a cluster at this feature level.
    fn check_requests(&self, level: u32) -> Result<(), Failure> {
        // Each request is sent only once, so no election may be in progress.
        self.cluster.client().put(b"leader", b"").context(|| "cannot write".into())?;
        nodes::compare_states(self.cluster)?;

        features::check(&self.cluster.endpoints(), level)?;
        if level >= features::LEVEL {
            rejections::check(self.cluster).context(|| "a write that must be rejected".into())?;
        }
        nodes::compare_states(self.cluster)
    }
}

/// Lets a fourth node join, and checks that it gets the same state as the others.
fn grow(cluster: &mut Cluster, server: &Path) -> Result<(), Failure> {
    let node = cluster.add(&["--join", &cluster.contacts(&[1, 2, 3])]);
    nodes::replace(cluster, node, server);

    nodes::compare_states(cluster)?;
    println!("a fourth node has joined, and has the same state");
    Ok(())
}

/// Checks that the released server rejects the log of a stopped node, and changes no file.
fn check_rejected_unchanged(cluster: &mut Cluster, id: usize, old: &Path) -> Result<(), Failure> {
    let dir = cluster.data_dir(id);
    let read = || contents(&dir).context(|| format!("cannot read {}", dir.display()));
    let before = read()?;

    cluster.set_program(id, old);
    cluster.spawn(id);
    let status = cluster.wait_for_exit(id);

    if status.success() || !cluster.latest_log(id).contains("format version 2") {
        return Err(Failure::new(format!("the release does not reject the log: {status}")));
    }
    if read()? != before {
        return Err(Failure::new("the release has changed the directory that it rejects"));
    }
    Ok(())
}

/// Returns the files in `dir` and its subdirectories.
fn contents(dir: &Path) -> io::Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(contents(&path)?);
        } else {
            let bytes = fs::read(&path)?;
            files.insert(path, bytes);
        }
    }
    Ok(files)
}

/// Checks that the released server does not start on upgraded data, and reports that it is too old.
fn check_too_old(cluster: &mut Cluster, old: &Path) -> Result<(), Failure> {
    cluster.stop(1);
    cluster.set_program(1, old);
    cluster.spawn(1);
    let status = cluster.wait_for_exit(1);

    // The release finds either a newer file format, or a higher feature level.
    let reasons = ["or a newer one", "knows levels up to", "supports levels up to"];
    let log = cluster.latest_log(1);
    if status.success() || !reasons.iter().any(|reason| log.contains(reason)) {
        return Err(Failure::new(format!("the release does not say that it is too old: {status}")));
    }

    println!("the earlier release rejects the data of n1, and says why");
    Ok(())
}

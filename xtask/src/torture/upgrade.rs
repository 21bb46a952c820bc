//! `cargo xtask upgrade`: upgrades a cluster of a released version node by node, during writes.
//!
//! Each node is stopped cleanly and restarted with the current program on the same data. After each
//! node the cluster is mixed: the results of all writes are compared with the store, and the states
//! of all nodes with each other. Under a leader of each version, every node gets the requests of
//! `features`, and the writes of `rejections`. What the released version does not know is rejected
//! until the last node is upgraded.
//!
//! If the current feature level is above that of the release, it must rise after the last node and
//! no earlier. From then on, the release must refuse to start with the data, with a clear message.
//! If the levels are equal, the way back stays open: a node returns to the release at the very end.

use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use clap::builder::PossibleValuesParser;
use kv_client::kv_proto::FEATURE_LEVEL;

use super::fleet::{Fleet, TIMEOUT};
use super::ledger::Ledger;
use super::{Torture, WRITERS, WRITES_BETWEEN_EVENTS, features, rejections};
use crate::failure::{Context, Failure};
use crate::members::{Member, Members};
use crate::released::{self, RELEASES, Release};

/// Releases with this feature level or a later one keep their state in segment files. `kv-server
/// downgrade` converts a state for the earlier ones.
const SEGMENT_FILES_SINCE_LEVEL: u32 = 5;

/// Options of `cargo xtask upgrade`.
#[derive(Args, Clone, Debug)]
pub struct Options {
    /// Upgrade only from this release
    #[arg(long, value_name = "COMMIT")]
    #[arg(value_parser = PossibleValuesParser::new(RELEASES.map(|release| release.commit)))]
    pub from: Option<String>,
}

impl Options {
    pub fn releases(&self) -> impl Iterator<Item = &'static Release> {
        RELEASES.iter().filter(|it| self.from.as_ref().is_none_or(|from| from == it.commit))
    }
}

/// Upgrades a cluster of three nodes from `release` to the `kv-server` at `new`.
///
/// # Errors
///
/// The first violation, or the reason why the upgrade could not continue. The data and logs of
/// every node are kept then, and the message contains their path.
pub fn run(release: &Release, new: &Path) -> Result<(), Failure> {
    let old = released::server(release.commit)?;
    println!("upgrade from {}", release.commit);
    super::in_folder(|folder| {
        let mut torture = Torture {
            fleet: Fleet::start(&old, folder, 3)?,
            ledgers: (0..WRITERS).map(Ledger::new).collect(),
        };
        let upgraded = torture.upgrade(release.feature_level, &old, new);
        upgraded.map_err(|failure| torture.fleet.explain(&failure))?;
        if release.feature_level < FEATURE_LEVEL { torture.fleet.refuses(1, &old) } else { Ok(()) }
    })
}

/// Returns a part of a node's log message when the cluster has reached this feature level.
pub(super) fn reached(level: u32) -> String {
    format!("has feature level {level}")
}

impl Torture {
    fn upgrade(&mut self, old_level: u32, old: &Path, new: &Path) -> Result<(), Failure> {
        if old_level > 0 {
            // Outcomes that the release has stored are part of the state that is upgraded.
            self.wait_for_level(old_level)?;
            self.check_requests(old_level)?;
        }
        // The leader is upgraded last, so that an old leader has to work with new followers.
        let last = self.fleet.leader()?;
        let first = last % 3 + 1;
        self.upgrade_node(first, new)?;
        self.roll_back(first, old_level, old, new)?;
        for id in (1..=3).filter(|id| *id != last) {
            self.upgrade_node(id, new)?;
            if old_level > 0 {
                for (leader, version) in [(id, "an upgraded"), (last, "a released")] {
                    self.fleet.transfer_leadership(leader)?;
                    self.check_requests(old_level).context(|| format!("under {version} leader"))?;
                }
                println!("under a leader of each version, requests at every node are correct");
            }
        }
        if old_level == 0 {
            self.check_requests(old_level)?;
            // The first release has no request for a leader transfer. A restart makes its node a
            // follower, which a new leader could send unknown commands.
            self.fleet.replace(last, old)?;
            self.check_requests(old_level)?;
            println!("with n{last} left, new features are rejected by name or do no harm");
        }
        for level in (old_level..FEATURE_LEVEL).map(|below| below + 1) {
            if (1..=3).any(|id| self.fleet.has_said(id, &reached(level))) {
                return Err(Failure::new("the feature level rose before all nodes support it"));
            }
        }
        self.upgrade_node(last, new)?;
        self.wait_for_level(FEATURE_LEVEL)?;
        // Entries after the one that raised the level must have the same effect on all nodes, too.
        self.while_writing(|_| Ok(()))?;
        self.check_requests(FEATURE_LEVEL)?;
        println!("all features of level {FEATURE_LEVEL} work; {}: all there", self.tally());
        if old_level == FEATURE_LEVEL {
            self.roll_back(first, old_level, old, new)?;
        }
        self.grow(new)
    }

    /// Returns an upgraded node to the release.
    fn roll_back(
        &mut self,
        id: u16,
        old_level: u32,
        old: &Path,
        new: &Path,
    ) -> Result<(), Failure> {
        let rolled_back = self.while_writing(|torture| {
            if old_level < SEGMENT_FILES_SINCE_LEVEL {
                torture.fleet.downgrade(id, new, old)
            } else {
                torture.fleet.replace(id, old)
            }
        });
        rolled_back.context(|| format!("the rollback of n{id}"))?;
        println!("n{id} runs the released version again; {}: all there", self.tally());
        Ok(())
    }

    fn upgrade_node(&mut self, id: u16, new: &Path) -> Result<(), Failure> {
        let upgraded = self.while_writing(|torture| torture.fleet.replace(id, new));
        upgraded.context(|| format!("the upgrade of n{id}"))?;
        println!("n{id} upgraded; {}: all there, all states equal", self.tally());
        Ok(())
    }

    /// Runs `event` during writes. Then checks their results, and compares the states.
    fn while_writing(
        &mut self,
        event: impl FnOnce(&mut Self) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let writers = self.write()?;
        writers.wait_for_more(WRITES_BETWEEN_EVENTS, TIMEOUT)?;
        event(self)?;
        writers.wait_for_more(WRITES_BETWEEN_EVENTS, TIMEOUT)?;
        self.ledgers = writers.stop()?;
        self.check_promises()?;
        self.fleet.compare_states()
    }

    fn wait_for_level(&mut self, level: u32) -> Result<(), Failure> {
        (1..=3).try_for_each(|id| self.fleet.wait_until_said(id, &reached(level)))
    }

    /// Sends every kind of request to every node of a cluster at this feature level.
    fn check_requests(&mut self, level: u32) -> Result<(), Failure> {
        let nodes = self.fleet.client_addresses();
        features::check(&nodes, level)?;
        if level >= features::LEVEL {
            rejections::check(&nodes)?;
        }
        self.fleet.compare_states()
    }

    /// Lets a fourth node join, and waits until it has the same state as the others.
    fn grow(&mut self, program: &Path) -> Result<(), Failure> {
        // A new node looks for the client port of its contact at the offset of its own.
        let is_adjacent = |it: &Member| it.raft.port() + 1 == it.client.port();
        let member = Members::on_free_ports(3)?.iter().find(is_adjacent);
        let Some((member, contact)) = member.zip(self.fleet.members().iter().find(is_adjacent))
        else {
            return Err(Failure::new("no two ports in a row are free"));
        };
        let mut joined = Command::new(program)
            .args(["--join", &contact.raft.to_string(), "--bind", &member.raft.to_string()])
            .args(["--client-port-offset", "1"])
            .arg("--data-dir")
            .arg(self.fleet.folder().join("n4"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .context(|| "cannot start a new member".into())?;
        let has_joined =
            self.wait_for_equal_states(&contact.client.to_string(), &member.client.to_string());
        joined.kill().and_then(|()| joined.wait()).context(|| "cannot end it".into())?;
        has_joined?;
        println!("a fourth node has joined, and has the same state");
        Ok(())
    }

    fn wait_for_equal_states(&self, one: &str, other: &str) -> Result<(), Failure> {
        let client = self.fleet.client()?;
        let state = |address: &str| {
            let node = client.status(address).ok()?.reply.node;
            Some((node.applied_index, node.state_digest))
        };
        let give_up = Instant::now() + TIMEOUT;
        while Instant::now() < give_up {
            let joined = state(other);
            if joined.is_some() && joined == state(one) {
                return Ok(());
            }
            thread::sleep(Duration::from_millis(20));
        }
        Err(Failure::new(format!("the new member does not catch up within {TIMEOUT:?}")))
    }
}

//! `cargo xtask upgrade`: upgrades a cluster of the released version node by node, during writes.
//!
//! Each node is stopped cleanly and restarted with the current program on the same data. After each
//! node the cluster is mixed: the results of all writes are compared with the store, and the states
//! of all nodes with each other. After the last node, the feature level of the cluster rises. From
//! then on, the released version must refuse to start with the data, with a clear message. What the
//! released version does not know is refused before that, and works afterwards (`features`).

use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;

use super::fleet::{Fleet, TIMEOUT};
use super::ledger::Ledger;
use super::{Torture, WRITERS, WRITES_BETWEEN_EVENTS, features};
use crate::failure::{Context, Failure};
use crate::members::{Member, Members};
use crate::released::RELEASED;

/// Part of a node's log message when the feature level has risen.
const RAISED: &str = "has feature level";

/// Options of `cargo xtask upgrade`.
#[derive(Args, Clone, Debug)]
pub struct Options {
    /// Commit of the version to upgrade from
    #[arg(long, default_value = RELEASED, value_name = "COMMIT")]
    pub from: String,
}

/// Upgrades a cluster of three nodes from the `kv-server` at `old` to the one at `new`.
///
/// # Errors
///
/// The first violation, or the reason why the upgrade could not continue. The data and logs of
/// every node are kept then, and the message contains their path.
pub fn run(old: &Path, new: &Path) -> Result<(), Failure> {
    super::in_folder(|folder| {
        let mut torture = Torture {
            fleet: Fleet::start(old, folder, 3)?,
            ledgers: (0..WRITERS).map(Ledger::new).collect(),
        };
        let upgraded = torture.upgrade(old, new);
        upgraded.map_err(|failure| torture.fleet.explain(&failure))?;
        torture.fleet.refuses(1, old)
    })
}

impl Torture {
    fn upgrade(&mut self, old: &Path, new: &Path) -> Result<(), Failure> {
        let leader = self.fleet.leader()?;
        // The leader is upgraded last, so that an old leader has to work with new followers.
        let followers = (1..=3).filter(|id| *id != leader);
        for id in followers.chain([leader]).collect::<Vec<_>>() {
            if id == leader {
                self.check_features(true)?;
                // A restart makes it a follower, which a new leader could send unknown commands.
                self.fleet.replace(id, old)?;
                self.check_features(true)?;
                println!("with n{id} left, new features are refused by name or do no harm");
            }
            if self.fleet.has_said(id, RAISED) {
                return Err(Failure::new("the feature level rose before all nodes know it"));
            }
            let writers = self.write()?;
            writers.wait_for_more(WRITES_BETWEEN_EVENTS, TIMEOUT)?;
            self.fleet.replace(id, new)?;
            writers.wait_for_more(WRITES_BETWEEN_EVENTS, TIMEOUT)?;
            self.ledgers = writers.stop()?;
            let then = || format!("after the upgrade of n{id}");
            self.check_promises().context(then)?;
            self.fleet.compare_states().context(then)?;
            println!("n{id} upgraded; {}: all there, all states equal", self.tally());
        }
        for id in 1..=3 {
            self.fleet.wait_until_said(id, RAISED)?;
        }
        // Entries after the one that raised the level must have the same effect on all nodes, too.
        let writers = self.write()?;
        writers.wait_for_more(WRITES_BETWEEN_EVENTS, TIMEOUT)?;
        self.ledgers = writers.stop()?;
        self.check_promises()?;
        self.fleet.compare_states()?;
        println!("the feature level has risen; {}: all there, all states equal", self.tally());
        self.check_features(false)?;
        println!("all new features work");
        self.grow(new)
    }

    fn check_features(&mut self, is_mixed: bool) -> Result<(), Failure> {
        features::check(&self.fleet.client_addresses(), is_mixed)?;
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

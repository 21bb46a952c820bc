//! `cargo xtask torture`: kills real processes and checks every guarantee.
//!
//! A round, on a cluster that keeps its data from round to round:
//! 1. Writers write continuously, each key once, and record the result of every write (`ledger`,
//!    `writers`).
//! 2. The leader is killed. The time until the next accepted write is measured.
//! 3. The killed node is restarted and catches up during writes.
//! 4. All results are compared with linearizable reads, and the states of the nodes with each
//!    other.
//! 5. All nodes are killed together during writes, and restarted. All results are compared once
//!    more, before any new write.
//!
//! The run fails if an acknowledged write is missing, if a write exists that was "not applied", if
//! a value is wrong, if replicas differ, or if the cluster does not recover. The recovery time is
//! only printed, because it depends on the load of the machine.
//!
//! What this does not do: it does not cut the network, damage disks or stop clocks. A killed
//! process loses nothing that it has written to the operating system, so this does not test
//! `fdatasync`.

mod ledger;
mod nodes;
mod rejections;
pub(crate) mod released_tools;
pub(crate) mod secure;
pub(crate) mod secure_upgrade;
pub(crate) mod upgrade;
mod writers;

use std::fmt;
use std::path::Path;
use std::time::{Duration, Instant};

use clap::Args;
use kv_testkit::{Cluster, TIMEOUT};
use units::whole;
use xtask::failure::{Context, Failure};

use self::ledger::{Ledger, Tally};
use self::writers::Writers;

const WRITERS: usize = 4;

/// Number of acknowledged writes before each event, so that a kill has something to lose and a
/// restarted node has something to catch up with.
const WRITES_BETWEEN_EVENTS: u64 = 500;

/// Expected time from the loss of the leader to the next accepted write, with the `fast` preset.
const FAILOVER_BUDGET: Duration = Duration::from_millis(500);

/// Maximum number of violations that are printed one by one.
const MAX_SHOWN: usize = 10;

/// Options of `cargo xtask torture`.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Options {
    /// Number of rounds. Each kills the leader, then the whole cluster
    #[arg(long, default_value_t = 20, value_parser = whole(0..=u32::MAX))]
    pub(crate) rounds: u32,
    /// Number of nodes, 3 to 9
    #[arg(long, default_value_t = 3, value_parser = whole(3_u16..=9))]
    pub(crate) nodes: u16,
}

/// Runs the rounds with the `kv-server` at `server`. Prints a line for each round, and a summary.
///
/// # Errors
///
/// The first violation, or the reason why the rounds could not continue. The data and logs of every
/// node are kept then, and the message contains their path.
pub(crate) fn run(server: &Path, options: Options) -> Result<(), Failure> {
    // The failover time is that of the product's own timing.
    let cluster = Cluster::unstarted(options.nodes.into()).with_preset_timing();

    nodes::run_scenario(cluster.with_program(server), |cluster| {
        cluster.start_all();
        let mut torture = Torture::new(cluster);
        let mut failovers = Vec::new();
        for number in 1..=options.rounds {
            let round = torture.round().context(|| format!("round {number}"))?;
            println!("round {number:>3}: {round}");
            failovers.push(round.failover);
        }

        println!("{}", summary(&torture.tally(), &mut failovers));
        Ok(())
    })
}

struct Torture<'a> {
    cluster: &'a mut Cluster,
    /// Empty while the running writers own the ledgers.
    ledgers: Vec<Ledger>,
}

struct Round {
    killed: usize,
    /// From the loss of the leader to the next accepted write.
    failover: Duration,
    /// From the restart of the killed node until it has applied everything.
    caught_up: Duration,
    /// From the restart of all nodes to the first linearizable read.
    returned: Duration,
    tally: Tally,
}

impl<'a> Torture<'a> {
    fn new(cluster: &'a mut Cluster) -> Self {
        Self { cluster, ledgers: (0..WRITERS).map(Ledger::new).collect() }
    }

    fn round(&mut self) -> Result<Round, Failure> {
        let (killed, failover, caught_up) = self.kill_leader()?;
        self.check_ledgers().context(|| format!("after the loss of leader n{killed}"))?;
        nodes::compare_states(self.cluster)?;

        let returned = self.kill_all_nodes()?;
        self.check_ledgers().context(|| "after the loss of all nodes".into())?;

        let tally = self.tally();
        Ok(Round { killed, failover, caught_up, returned, tally })
    }

    /// Returns the killed node, the failover time, and the time that the node took to catch up.
    fn kill_leader(&mut self) -> Result<(usize, Duration, Duration), Failure> {
        self.cluster.leader();
        let writers = self.start_writers()?;
        writers.wait_for_more(WRITES_BETWEEN_EVENTS, TIMEOUT)?;

        let leader = self.cluster.leader();
        let before_kill = Instant::now();
        self.cluster.kill(leader);
        let after_kill = Instant::now();
        let failover = writers.next_write(after_kill, TIMEOUT)? - before_kill;
        writers.wait_for_more(WRITES_BETWEEN_EVENTS, TIMEOUT)?;

        let start = Instant::now();
        self.cluster.spawn(leader);
        nodes::wait_until_caught_up(self.cluster, leader);
        let caught_up = start.elapsed();

        self.ledgers = writers.stop()?;
        Ok((leader, failover, caught_up))
    }

    /// Returns the time from the restart to the first linearizable read.
    fn kill_all_nodes(&mut self) -> Result<Duration, Failure> {
        let writers = self.start_writers()?;
        writers.wait_for_more(WRITES_BETWEEN_EVENTS, TIMEOUT)?;
        nodes::check_running(self.cluster)?;
        self.cluster.kill_all();
        self.ledgers = writers.stop()?;

        let start = Instant::now();
        for node in self.cluster.numbers() {
            self.cluster.spawn(node);
        }
        self.cluster.leader();
        let read = self.cluster.client().get(b"torture");
        read.context(|| "nothing can be read after the loss of all nodes".into())?;
        Ok(start.elapsed())
    }

    fn start_writers(&mut self) -> Result<Writers, Failure> {
        Writers::start(&self.cluster.endpoints(), std::mem::take(&mut self.ledgers))
    }

    fn tally(&self) -> Tally {
        let mut tally = Tally::default();
        self.ledgers.iter().for_each(|ledger| ledger.count(&mut tally));
        tally
    }

    /// Compares the results of all writes with linearizable reads.
    fn check_ledgers(&self) -> Result<(), Failure> {
        let mut client = self.cluster.client();
        let mut violations = Vec::new();
        for ledger in &self.ledgers {
            let mut found = Vec::new();
            for page in client.list(ledger.prefix().as_bytes()) {
                found.extend(page.context(|| "cannot read back".into())?.reply.kvs);
            }
            violations.extend(ledger.judge(found.iter().map(|kv| (&*kv.key, &*kv.value))));
        }
        if violations.is_empty() {
            return Ok(());
        }

        let shown = violations.iter().take(MAX_SHOWN).map(|violation| format!("\n  {violation}"));
        let shown: String = shown.collect();
        Err(Failure::new(format!("{} promises were broken, such as:{shown}", violations.len())))
    }
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { killed, failover, caught_up, returned, tally } = self;
        write!(
            f,
            "leader n{killed} killed, next write after {failover:.0?}, caught up in \
             {caught_up:.0?}; all killed, back in {returned:.0?}; {tally}: all there"
        )
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { acknowledged, not_applied, unknown } = self;
        write!(
            f,
            "{acknowledged} writes acknowledged, {not_applied} not applied, {unknown} unknown"
        )
    }
}

fn summary(tally: &Tally, failovers: &mut [Duration]) -> String {
    failovers.sort();
    let (Some(median), Some(max)) = (failovers.get(failovers.len() / 2), failovers.last()) else {
        return "no round was asked for".into();
    };

    let over = failovers.iter().filter(|failover| **failover > FAILOVER_BUDGET).count();
    let rounds = failovers.len();
    format!(
        "{rounds} rounds, {tally}: nothing lost, nothing there that should not be\n\
         leader killed to next accepted write: median {median:.0?}, longest {max:.0?}; {over} of \
         {rounds} above the budget of {FAILOVER_BUDGET:?}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_tells_the_middle_the_longest_and_the_budget() {
        let mut failovers = [300, 700, 200].map(Duration::from_millis);
        let text = summary(&Tally::default(), &mut failovers);
        let expected = "median 300ms, longest 700ms; 1 of 3 above the budget of 500ms";
        assert!(text.ends_with(expected), "{text}");
        assert_eq!(summary(&Tally::default(), &mut []), "no round was asked for");
    }
}

//! Deterministic simulation of whole servers, which checks every response that a client receives.
//!
//! Each node is the real `kv-node`, entered through [`admit`](kv_node::admission::admit), with the
//! real log ([`LogWork`](raft_storage::LogWork)) and the real store on one simulated disk, which
//! can be full. What a server has threads and sockets for is a step or a message here. Thresholds
//! are so small that a few keys reach every path; [`campaign::PATHS`] lists them.
//!
//! ```text
//! cargo xtask sim --server                 two hundred seeds, until one breaks a rule
//! cargo xtask sim --server --seed 42       one of them, with all that happens in it
//! cargo xtask sim --server --mutations     mistakes, and how many seeds it takes to find each
//! ```
//!
//! # What can happen
//!
//! Messages are lost, duplicated, reordered and delayed; links are cut; power fails; processes are
//! killed, paused or shut down. Disks are slow, nearly full or full: on one node, on a majority, or
//! on all. Bits flip in the state of one node at a time (`damage`). Logs are compacted so early
//! that nodes need snapshots. An operator adds, replaces and removes members, and upgrades nodes of
//! an older release. An administrator changes permissions and passwords. From seed 1000 on, every
//! fifth cluster begins as a standby with two competing mirrors, and another fifth has quotas by
//! prefix that keep changing.
//!
//! # What is checked
//!
//! 1. Every request gets one response, of a documented kind, and the response is true: a rejected
//!    request never takes effect, and a successful one has exactly its effect (`verdicts`).
//! 2. All nodes apply one log, and have equal digests at equal indexes, also after a restart and
//!    after a snapshot (`ledger`).
//! 3. Every read, a stale one too, shows one state that there was. All other requests are
//!    linearizable together: transactions, leases and compactions too.
//! 4. A node starts with whatever a crash has left on its disk, given enough disk space.
//! 5. Full disks do not stop what can be done without them, and once all trouble is over,
//!    everything is as good as new within a bounded time (`recovery`, `full_disks`).
//! 6. No lease ends early, and a write with an identity is applied at most once, however late its
//!    copies come (`ledger`, `aftermath`).
//! 7. A watch gets every event once, in order (`watchers`).
//! 8. Nobody reads, writes or watches without the right, also through a follower (`ledger`).
//! 9. Reads keep their revision and their memory budget (`verdicts`, `applying`).
//! 10. History, alarms and the feature level follow the settings and the members (`ledger`,
//!     `upgrade`, `aftermath`).
//! 11. On slow hardware, the cluster elects a leader that stays and serves (`slow_hardware`).
//! 12. A standby equals its source at every complete revision. It accepts only its mirrors' steps
//!     before it opens, and none afterwards (`ledger`). Rule 3 exempts an incomplete copy.
//! 13. The watch hub, the outcomes and the value log keep their own invariants (`applying`).
//! 14. A prefix exceeds its quota only by the writes in flight, and opens again (`ledger`).
//!
//! With 150 seeds or more, a path that was never reached fails the run.
//!
//! Rule 1 exempts a throttled login at a node that stops. Under rule 5, a majority with free space
//! must accept writes, and linearizable reads must succeed even without one. `full_disks` has the
//! one exception. Once all nodes have space, they must store the same log within 90 simulated
//! seconds.
//!
//! An older release is simulated only by its feature levels. A forwarded request passes through the
//! admission of both nodes, but their connection has no delay and loses nothing.
//!
//! # The way through the code
//!
//! | modules | role |
//! | --- | --- |
//! | [`Plan`], [`campaign`] | the parameters that a seed draws; runs of many seeds |
//! | `world`, `schedule` | the main loop, and its queue of events |
//! | `node`, `host` | a process and its disk; the clock and queues that `kv-node` is given |
//! | `threads`, `applying`, `snapshots` | a server's threads and snapshot transfers, as steps |
//! | `workload`, `sessions`, `users` | choose the next request |
//! | `source`, `mirrors` | the store that a standby copies, and the steps that copy it |
//! | `request`, `read` | the kinds of requests, and their encoding |
//! | `clients`, `entrance` | send a request through admission, and track it until its response |
//! | `operator`, `faults`, [`Mistake`] | membership changes, injected faults, and injected bugs |
//! | `verdicts`, `ledger`, `recovery` | the checks |
//!
//! Throughout, `node_index` (or `at`) is the index of a node: its id minus one. `start` numbers
//! the incarnations of a node's process, and `number` is the index of a request.
//!
//! Not simulated: sockets, backups, the files of the audit log, and the threads themselves. The
//! writer of a store has a real thread, because a commit cannot be suspended otherwise, but it
//! advances only on request. The simulation of the core covers log damage and wrong clocks.

mod aftermath;
mod applying;
pub mod campaign;
mod certificates;
mod clients;
mod damage;
mod driver_mutations;
mod entrance;
mod faults;
mod full_disks;
mod host;
mod ledger;
mod mirrors;
mod node;
mod operator;
mod plan;
mod read;
mod recovery;
mod request;
mod schedule;
mod sessions;
mod slow_hardware;
mod snapshots;
mod source;
mod threads;
mod upgrade;
mod users;
mod verdicts;
mod watchers;
mod workload;
mod world;

pub use self::driver_mutations::{DriverMutation, Mistake};
pub use self::faults::ServerFault;
pub use self::plan::{Plan, Sizes, StandbyPlan, Workload};

pub use raft_node_sim::Tally;

use self::world::World;
use crate::violation::{Violation, catch_panics};

/// The result and the statistics of one run.
#[derive(Clone, Debug)]
pub struct ServerRunResult {
    /// The rule that was broken, if one was.
    pub result: Result<(), Violation>,
    pub steps: u64,
    pub requests: usize,
    pub tally: Tally,
    /// Empty unless tracing was requested.
    pub trace: Vec<String>,
}

/// Simulates one plan. A panic counts as a broken rule.
pub fn run(plan: &Plan, is_traced: bool) -> ServerRunResult {
    Mistake::select(plan.mistake);
    let mut world = World::new(plan, is_traced);
    let result = catch_panics(|| world.run());

    ServerRunResult {
        result,
        steps: world.steps,
        requests: world.clients.request_count(),
        tally: std::mem::take(&mut world.tally),
        trace: std::mem::take(&mut world.trace).into_lines(),
    }
}

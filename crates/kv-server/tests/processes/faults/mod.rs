//! A cluster whose leaders are killed, paused and cut off, and clients that lose contact with it.
//!
//! All traffic goes through relays of the test, so no fault needs a privilege. With `FULL_SIZE=1`
//! in the environment, the tests that use this run much longer.

mod relay;
mod uplink;

use std::io;
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kv_client::{Error, Kv, Resolution, Unanswered};
use kv_proto::{FrameReader, Outcome};

use crate::node::{Cluster, send_signal, wait_for};
use relay::{Relay, carry_both_ways, copy, hold_while, next_frame, send_frame};
pub(crate) use uplink::Uplink;

pub(crate) const NODES: [usize; 3] = [1, 2, 3];

/// A timeout within which calls often fail during a fault.
pub(crate) const BRIEFLY: Duration = Duration::from_millis(600);

/// Returns the size of a test: the usual one, or the full one.
pub(crate) fn sized<T>(usual: T, full: T) -> T {
    if std::env::var_os("FULL_SIZE").is_some() { full } else { usual }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Kill,
    Pause,
    /// A node that is cut off from the others still serves its clients.
    Cut,
}

impl Fault {
    pub(crate) const ALL: [Self; 3] = [Self::Kill, Self::Pause, Self::Cut];
}

/// Three nodes that reach each other through relays.
pub(crate) struct FaultyCluster {
    pub(crate) cluster: Cluster,
    /// The addresses behind the relays.
    binds: [String; 3],
    relays: [Relay; 3],
    /// The node that is cut off, or 0.
    cut_off: Arc<AtomicU64>,
}

impl FaultyCluster {
    pub(crate) fn start() -> Self {
        let mut cluster = Cluster::unstarted(3).with_flags(&["--verbose"]);
        let cut_off = Arc::new(AtomicU64::new(0));
        let binds = NODES.map(|id| cluster.raft_address(id));
        let relays = binds.clone().map(|bind| {
            let cut_off = Arc::clone(&cut_off);
            Relay::start(bind, move |caller, node| carry(caller, node, &cut_off))
        });
        for (id, relay) in (1..).zip(&relays) {
            cluster.set_raft_port(id, relay.port);
        }
        let mut faulty = Self { cluster, binds, relays, cut_off };
        for id in NODES {
            faulty.restart(id);
        }
        faulty.cluster.wait_for_features();
        faulty
    }

    fn restart(&mut self, id: usize) {
        let (bind, relay) = (&self.binds[id - 1], self.relays[id - 1].address());
        self.cluster.restart_with(id, &["--bind", bind, "--advertise", &relay]);
    }

    /// Lets the leader suffer a fault until another node leads and `meanwhile` has returned.
    pub(crate) fn fail_leader(&mut self, fault: Fault, meanwhile: impl FnOnce()) {
        let leader = self.cluster.leader();
        match fault {
            Fault::Kill => self.cluster.kill(leader),
            Fault::Pause => send_signal(self.cluster.pid(leader), "-STOP"),
            Fault::Cut => self.cut_off.store(leader as u64, Ordering::SeqCst),
        }
        self.wait_until_led(leader % 3 + 1, |next| next != leader as u64);
        meanwhile();
        match fault {
            Fault::Kill => self.restart(leader),
            Fault::Pause => send_signal(self.cluster.pid(leader), "-CONT"),
            Fault::Cut => self.cut_off.store(0, Ordering::SeqCst),
        }
        // Otherwise the next fault could take this node for the leader again.
        let (applied, _) = wait_for("a status", || self.cluster.applied(leader % 3 + 1));
        wait_for("the old leader to catch up", || {
            self.cluster.applied(leader).filter(|(own, _)| *own >= applied)
        });
    }

    fn wait_until_led(&self, id: usize, is_right: impl Fn(u64) -> bool) {
        wait_for("another leader", || {
            let status = self.cluster.client().status(&self.cluster.client_address(id)).ok()?;
            status.reply.node.leader.filter(|leader| is_right(*leader))
        });
    }
}

/// Carries a connection between two nodes, unless one of them is cut off.
fn carry(caller: &TcpStream, node: &TcpStream, cut_off: &AtomicU64) -> io::Result<()> {
    /// Magic number, version, cluster, and the ids of both nodes.
    type Hello = ([u8; 8], u32, u64, [u64; 2]);
    // The caller sends nothing more before it has an answer.
    let hello = next_frame(&mut FrameReader::new(1024), caller)?;
    let ((.., ends), _): (Hello, _) = wire::codec::decode(&hello).map_err(io::Error::other)?;
    // An inquiry has 0 in place of an id that it does not know.
    let is_cut = || ends.iter().any(|id| *id != 0 && *id == cut_off.load(Ordering::SeqCst));
    hold_while(is_cut);
    send_frame(node, &hello)?;
    carry_both_ways(caller, node, is_cut, || copy(node, caller, is_cut))
}

/// Asks for the outcome of a write until the cluster answers.
pub(crate) fn outcome(kv: &Kv, write: &Unanswered) -> Resolution {
    wait_for("the outcome of a write", || kv.resolve(write).ok())
}

/// Makes a call. If it fails, returns its final outcome.
pub(crate) fn call_or_settle<T>(
    kv: &Kv,
    call: impl FnOnce(&Kv) -> Result<T, Error>,
) -> Result<T, Box<Resolution>> {
    let (result, unanswered) = kv.track(call);
    let settle = |error: Error| match (error.outcome(), &*unanswered, error) {
        (Outcome::Unknown, [write], _) => outcome(kv, write),
        (Outcome::NotApplied, [], Error::Server(error)) => Resolution::Failed(error.into()),
        (Outcome::NotApplied, [], _) => Resolution::NotApplied,
        other => panic!("{other:?}"),
    };
    result.map_err(settle).map_err(Box::new)
}

/// Waits until a counter has grown by `more`.
pub(crate) fn wait_for_more(counter: &AtomicU64, more: u64) {
    let start = counter.load(Ordering::SeqCst);
    let mut seen = start;
    // The time limit is for each step, so it does not depend on the speed of the machine.
    while seen < start + more {
        seen =
            wait_for("progress", || Some(counter.load(Ordering::SeqCst)).filter(|now| *now > seen));
    }
}

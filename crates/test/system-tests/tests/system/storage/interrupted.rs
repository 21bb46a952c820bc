//! Snapshots whose connection breaks while both nodes continue to run.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use kv_testkit::{Cluster, free_address, wait_for, wait_until};

use crate::storage::snapshots::{MANY, SHORT_LOG, VALUE_BYTES, installs, leave_far_behind};

/// The number of bytes of a snapshot that pass before its first connection is closed: more than a
/// third.
const CUT_BYTES: u64 = 1_500_000;

/// A finished connection with a snapshot.
#[derive(Clone, Copy, Debug)]
struct Passed {
    /// The id of the snapshot, which stays the same when the sender connects again.
    name: [u8; 8],
    bytes: u64,
    was_cut: bool,
}

/// A proxy in front of a node. It forwards messages, and closes the first connection of every
/// snapshot in the middle.
#[derive(Clone, Default)]
struct Relay {
    /// The ids of the snapshots so far.
    known: Arc<Mutex<Vec<[u8; 8]>>>,
    passed: Arc<Mutex<Vec<Passed>>>,
}

impl Relay {
    /// Listens at `address` for the node that listens at `target`.
    fn start(address: &str, target: String) -> Self {
        let relay = Self::default();
        let listener = TcpListener::bind(address).unwrap();
        let taker = relay.clone();
        thread::spawn(move || {
            for caller in listener.incoming() {
                let relay = taker.clone();
                let target = target.clone();
                // If one end closes the connection, the other end is closed too.
                thread::spawn(move || relay.carry(&caller.unwrap(), &target).unwrap_or_default());
            }
        });
        relay
    }

    fn carry(&self, caller: &TcpStream, target: &str) -> io::Result<()> {
        let node = TcpStream::connect(target)?;
        let mut responses = node.try_clone()?;
        let mut listener = caller.try_clone()?;
        thread::spawn(move || {
            let _ = io::copy(&mut responses, &mut listener);
            let _ = listener.shutdown(Shutdown::Both);
        });

        let carried = self.forward_to_node(caller, &node);
        let _ = caller.shutdown(Shutdown::Both);
        let _ = node.shutdown(Shutdown::Both);
        carried
    }

    fn forward_to_node(&self, mut caller: &TcpStream, mut node: &TcpStream) -> io::Result<()> {
        if pass_frame(caller, node)?[..8] != *b"raft-snp" {
            return io::copy(&mut caller, &mut node).map(drop);
        }

        let name = pass_frame(caller, node)?[4..12].try_into().unwrap();
        let is_first = !self.known.lock().unwrap().contains(&name);
        let limit = if is_first { CUT_BYTES } else { u64::MAX };
        self.known.lock().unwrap().push(name);

        let bytes = io::copy(&mut caller.take(limit), &mut node)?;
        self.passed.lock().unwrap().push(Passed { name, bytes, was_cut: bytes == limit });
        Ok(())
    }
}

/// Forwards a frame, and returns its body.
///
/// For the header, see `docs/internals/formats/encoding.md`.
fn pass_frame(mut from: &TcpStream, mut to: &TcpStream) -> io::Result<Vec<u8>> {
    let mut header = [0; 12];
    from.read_exact(&mut header)?;
    let length = u32::from_le_bytes(header[..4].try_into().unwrap());
    let mut body = vec![0; length.try_into().unwrap()];
    from.read_exact(&mut body)?;
    to.write_all(&header)?;
    to.write_all(&body)?;
    Ok(body)
}

#[test]
fn an_interrupted_snapshot_continues_where_it_stopped() {
    let mut cluster = Cluster::unstarted(3).with_flags(&SHORT_LOG);
    let own = free_address();
    let relayed = cluster.raft_address(3);
    let relay = Relay::start(&relayed, own.clone());
    let behind_relay = ["--bind", &own, "--advertise", &relayed];

    (1..=2).for_each(|id| cluster.spawn(id));
    cluster.restart_with(3, &behind_relay);
    cluster.wait_for_features();
    leave_far_behind(&mut cluster, 3, 0);
    let leader = cluster.leader();

    cluster.restart_with(3, &behind_relay);
    wait_until("the snapshot", || installs(&cluster, 3) > 0);
    cluster.wait_until_equal();

    let arrived = wait_for("the end of the connection that brought the rest", || {
        let passed = relay.passed.lock().unwrap();
        passed.iter().find(|it| !it.was_cut).map(|it| it.name)
    });
    let passed = relay.passed.lock().unwrap().clone();
    let parts = || passed.iter().filter(|it| it.name == arrived);
    assert_eq!(parts().filter(|it| it.was_cut).count(), 1, "{passed:?}");

    // The values do not compress, so a snapshot that started again would have been larger than all
    // of them. How much the receiver had read before the cut depends on the machine.
    let rest_bytes: u64 = parts().filter(|it| !it.was_cut).map(|it| it.bytes).sum();
    assert!(rest_bytes < u64::from(MANY) * VALUE_BYTES as u64, "{passed:?}");
    assert!(cluster.is_running(3) && cluster.is_running(leader));
}

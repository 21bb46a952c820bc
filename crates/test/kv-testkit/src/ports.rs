//! Allocates TCP ports that stay free while their node is down.
//!
//! Binding port 0 is not enough for a node that restarts. The kernel picks such a port from its
//! ephemeral range, and may give it to any outgoing connection while the node is down. So these
//! ports lie below the ephemeral range, which starts at 32768 on Linux.
//!
//! Test binaries can run concurrently. Each one claims ports in blocks, by binding the *UDP* port
//! at the start of the block. The kernel releases that lock when the process exits.

use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::Mutex;

use socket2::{Domain, Socket, Type};

const PORTS: Range<u16> = 10_300..31_000;

const BLOCK_SIZE: u16 = 100;

/// Ports that are never allocated, because the stored samples of released versions name them.
pub const RESERVED_PORTS: Range<u16> = 24_100..24_200;

static ALLOCATOR: Mutex<Allocator> = Mutex::new(Allocator::new());

/// Returns free ports. No other call returns them, in this process or in a concurrent one.
pub fn free_ports(count: usize) -> Vec<u16> {
    let mut allocator = ALLOCATOR.lock().unwrap();
    (0..count).map(|_| allocator.allocate()).collect()
}

/// Returns a loopback address with a [free port](free_ports).
pub fn free_address() -> String {
    format!("127.0.0.1:{}", free_ports(1)[0])
}

/// Returns whether a server could listen on this port.
pub fn is_free(port: u16) -> bool {
    // The socket must not listen. A process that another test is spawning holds a copy of the
    // socket for a moment, and a listening copy would keep the node from binding the port.
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.set_reuse_address(true).unwrap();
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into()).is_ok()
}

/// Closes a listener, so that its port can be bound again immediately.
///
/// Dropping it is not enough. A process that another test is spawning has a copy for a moment.
pub fn stop_listening(listener: TcpListener) {
    // Only Linux can do this, and then does it for all copies.
    let _ = Socket::from(listener).shutdown(Shutdown::Both);
}

struct Allocator {
    locks: Vec<UdpSocket>,
    /// The rest of the newest block.
    unused: Range<u16>,
}

impl Allocator {
    const fn new() -> Self {
        Self { locks: Vec::new(), unused: 0..0 }
    }

    fn allocate(&mut self) -> u16 {
        loop {
            match self.unused.find(|port| is_free(*port)) {
                Some(port) => return port,
                None => self.claim_block(),
            }
        }
    }

    fn claim_block(&mut self) {
        let starts = PORTS.step_by(BLOCK_SIZE.into());
        for start in starts.filter(|start| !RESERVED_PORTS.contains(start)) {
            if let Ok(lock) = UdpSocket::bind((Ipv4Addr::LOCALHOST, start)) {
                self.locks.push(lock);
                self.unused = start..start + BLOCK_SIZE;
                return;
            }
        }
        panic!("all ports in {PORTS:?} are in use");
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn concurrent_allocators_return_distinct_ports_below_the_ephemeral_range() {
        let mut allocators = [Allocator::new(), Allocator::new()];
        let ports: BTreeSet<u16> = (0..500).map(|turn| allocators[turn % 2].allocate()).collect();

        assert_eq!(ports.len(), 500);
        assert!(ports.iter().all(|port| *port < 32_768));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_stopped_listener_frees_its_port_although_it_has_a_copy() {
        let address = free_address();
        let listener = TcpListener::bind(&address).unwrap();
        let _copy = listener.try_clone().unwrap();

        stop_listening(listener);
        TcpListener::bind(&address).unwrap();
    }

    #[test]
    fn a_port_on_which_another_program_listens_is_skipped() {
        let mut allocator = Allocator::new();
        let taken = allocator.allocate();
        let _listener = TcpListener::bind((Ipv4Addr::LOCALHOST, taken)).unwrap();

        allocator.unused.start = taken;
        assert_ne!(allocator.allocate(), taken);
    }
}

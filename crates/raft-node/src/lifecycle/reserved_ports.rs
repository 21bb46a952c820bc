//! Finds the ports that this process has bound for nodes that it has not started yet.
//!
//! A test often binds the listeners of all its nodes, and then starts one node after the other. On
//! the network, such a port looks like a slow peer, so each start would wait for a whole timeout.
//! The kernel can tell them apart: this process owns the listener, and does not accept connections.
//! A loopback address alone proves nothing, because it may be a tunnel to a distant member.
//!
//! This only saves time. Without Linux's `/proc`, no port counts as reserved.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use raft_net_tcp::{Security, inquire_all};

/// How long a thread of this process may take to accept a connection. It may respond later.
const ACCEPT_TIMEOUT: Duration = Duration::from_millis(200);

/// The state of a listening socket in the kernel's table.
const LISTENING: &str = "0A";

/// Returns those `addresses` at which this process listens, but accepts no connections.
pub(super) fn find(addresses: &BTreeSet<String>, security: &Security) -> BTreeSet<String> {
    let own = addresses.iter().filter(|address| own_listener(address).is_some());
    let outcomes = inquire_all(own.cloned().collect(), security, ACCEPT_TIMEOUT);

    // A connection stays in the listener's queue even after the inquiry has closed it.
    let silent = outcomes.into_iter().filter_map(|(at, outcome)| outcome.is_err().then_some(at));
    silent.filter(|address| own_listener(address).is_some_and(|it| it.unaccepted > 0)).collect()
}

/// Returns the listener at `address`, if it belongs to this process.
fn own_listener(address: &str) -> Option<Listener> {
    let address: SocketAddr = address.replace("localhost:", "127.0.0.1:").parse().ok()?;
    let path = if address.is_ipv4() { "/proc/net/tcp" } else { "/proc/net/tcp6" };

    // The table can be long, but it lists the listeners first.
    let rows = BufReader::new(File::open(path).ok()?).lines().skip(1);
    let listener =
        rows.map_while(|row| Listener::parse(&row.ok()?)).find(|it| it.is_at(address))?;

    let socket = PathBuf::from(format!("socket:[{}]", listener.inode));
    let mut descriptors = fs::read_dir("/proc/self/fd").ok()?.map_while(Result::ok);
    let is_own = descriptors.any(|it| fs::read_link(it.path()).is_ok_and(|to| to == socket));
    is_own.then_some(listener)
}

/// A listening socket of any process.
struct Listener {
    address: SocketAddr,
    /// The number of connections that wait to be accepted.
    unaccepted: u32,
    inode: u64,
}

impl Listener {
    /// Parses a row of the kernel's table. Returns `None` unless the socket listens.
    fn parse(row: &str) -> Option<Self> {
        let fields: Vec<&str> = row.split_whitespace().collect();
        let [_, address, _, LISTENING, queues, _, _, _, _, inode, ..] = fields[..] else {
            return None;
        };

        let (ip, port) = address.split_once(':')?;
        let (_, unaccepted) = queues.split_once(':')?;
        Some(Self {
            address: SocketAddr::new(parse_ip(ip)?, u16::from_str_radix(port, 16).ok()?),
            unaccepted: u32::from_str_radix(unaccepted, 16).ok()?,
            inode: inode.parse().ok()?,
        })
    }

    fn is_at(&self, address: SocketAddr) -> bool {
        // Members on other hosts usually have the same port as this node's wildcard listener.
        let covers_ip = self.address.ip().is_unspecified() && address.ip().is_loopback();
        self.address == address || covers_ip && self.address.port() == address.port()
    }
}

/// Parses an IP address that is written as hexadecimal 32-bit words in the machine's byte order.
fn parse_ip(hex: &str) -> Option<IpAddr> {
    let mut bytes: Vec<u8> = Vec::new();
    for start in (0..hex.len()).step_by(8) {
        let word = u32::from_str_radix(hex.get(start..start + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }

    match <[u8; 4]>::try_from(bytes) {
        Ok(octets) => Some(IpAddr::from(octets)),
        Err(bytes) => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    /// The kernel can skip a row of its table while other tests close their listeners.
    const ATTEMPTS: usize = 10;

    #[test]
    fn a_listener_of_this_process_that_accepts_nothing_is_reserved() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let addresses = BTreeSet::from([listener.local_addr().unwrap().to_string()]);

        assert!((0..ATTEMPTS).any(|_| find(&addresses, &Security::default()) == addresses));
    }

    #[test]
    fn an_accepted_connection_does_not_count_even_without_a_response() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let _caller = TcpStream::connect(&address).unwrap();
        let _accepted = listener.accept().unwrap();

        let found = (0..ATTEMPTS).find_map(|_| own_listener(&address)).unwrap();
        assert_eq!(found.unaccepted, 0);
    }

    #[test]
    fn a_wildcard_listener_is_not_at_the_address_of_another_host() {
        let row = "0: 00000000:1B58 00000000:0000 0A 00000000:00000001 00:00000000 00000000 0 0 9";
        let listener = Listener::parse(row).unwrap();

        assert!(listener.is_at("127.0.0.1:7000".parse().unwrap()));
        assert!(!listener.is_at("127.0.0.1:7001".parse().unwrap()));
        assert!(!listener.is_at("192.0.2.1:7000".parse().unwrap()));
    }
}

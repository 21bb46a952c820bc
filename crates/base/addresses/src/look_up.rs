//! Resolves `HOST:PORT` to socket addresses, within a time limit.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::mpsc::{self, Sender};
use std::thread;
use std::time::Duration;

/// Resolves `address`, and sends the result to `reply`.
///
/// The system resolver has no timeout, and may take half a minute. So the name is resolved on a
/// separate thread, and the caller decides how long to wait for the result. Dropping the receiver
/// detaches that thread, which exits by itself.
///
/// # Errors
///
/// If the thread cannot be started. Nothing is sent then.
pub fn look_up(address: &str, reply: Sender<io::Result<Vec<SocketAddr>>>) -> io::Result<()> {
    let is_ip_address = address.parse::<SocketAddr>().is_ok();
    let address = address.to_owned();
    let resolve_and_reply = move || {
        // Sending fails if the caller has given up in the meantime.
        let _ = reply.send(resolve_blocking(&address));
    };

    // An IP address needs no resolver, and so no thread.
    if is_ip_address {
        resolve_and_reply();
    } else {
        thread::Builder::new().name("resolver".into()).spawn(resolve_and_reply)?;
    }
    Ok(())
}

fn resolve_blocking(address: &str) -> io::Result<Vec<SocketAddr>> {
    let found: Vec<SocketAddr> = address.to_socket_addrs()?.collect();
    if found.is_empty() {
        return Err(io::Error::new(io::ErrorKind::NotFound, "the name has no address"));
    }
    Ok(found)
}

/// Resolves `address` to at least one socket address, and gives up after `timeout`.
///
/// # Errors
///
/// If the name is unknown, or is not resolved in time.
pub fn resolve(address: &str, timeout: Duration) -> io::Result<Vec<SocketAddr>> {
    let (sender, receiver) = mpsc::channel();
    look_up(address, sender)?;

    receiver.recv_timeout(timeout).unwrap_or_else(|_| {
        Err(io::Error::new(io::ErrorKind::TimedOut, "name resolution timed out"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ip_address_is_resolved_at_once() {
        let found = resolve("127.0.0.1:80", Duration::ZERO).expect("no look-up is necessary");
        assert_eq!(found, ["127.0.0.1:80".parse().unwrap()]);
    }

    #[test]
    fn an_address_without_a_port_is_an_error() {
        let error = resolve("127.0.0.1", Duration::from_mins(1)).expect_err("no port");
        assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
    }

    #[test]
    fn localhost_is_resolved() {
        let found = resolve("localhost:80", Duration::from_mins(1)).expect("every machine has it");
        assert!(!found.is_empty(), "no address was found");
        assert!(found.iter().all(|address| address.ip().is_loopback() && address.port() == 80));
    }
}

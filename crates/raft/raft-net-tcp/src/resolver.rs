//! [`Resolver`]: finds the socket addresses of one peer, also while the name server is down.
//!
//! Every connection attempt looks the name up, because the peer may have moved. But once the peer
//! has been reached, an attempt waits only briefly for the result, and otherwise uses the last good
//! address. The lookup continues, and a later attempt takes its result, so a slow name server
//! still reports a move. An outdated address is safe, because the handshake checks who responds.
//!
//! The name server may itself depend on the store, as in Kubernetes. The address is forgotten if
//! another node responds there. It is kept only in memory, so a node that starts during a DNS
//! outage must wait for the name server.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use crate::dial::{self, Addresses, MAX_ADDRESSES};
use crate::sync::{SocketShutdown, lock};

/// How long an attempt waits for a new lookup if the peer has been reached before.
const LOOKUP_WAIT: Duration = Duration::from_millis(100);

/// The maximum number of pending lookups. A peer has fewer candidate names at any one time.
const MAX_PENDING: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct Resolver(Mutex<Lookups>);

#[derive(Debug, Default)]
struct Lookups {
    /// The name (`host:port`) and the address of the latest successful handshake.
    last_good: Option<(String, SocketAddr)>,
    /// The lookups whose results have not been taken, by name. Each may hold a thread.
    pending: BTreeMap<String, Receiver<Addresses>>,
}

impl Resolver {
    /// Returns the addresses to try for `name`, in order.
    pub(crate) fn resolve(&self, name: &str, socket_shutdown: &SocketShutdown) -> Addresses {
        let mut state = lock(&self.0);
        if state.last_good.is_some() {
            return state.resolve(name, |result| addresses::look_up(name, result));
        }

        drop(state);
        dial::look_up(name, socket_shutdown)
    }

    /// Returns the address at which the peer was last reached, if that was under this name.
    pub(crate) fn last_good(&self, name: &str) -> Option<SocketAddr> {
        lock(&self.0).last_good(name)
    }

    /// Records a successful handshake.
    pub(crate) fn confirm(&self, name: &str, address: SocketAddr) {
        lock(&self.0).last_good = Some((name.to_owned(), address));
    }

    /// Stops falling back to `address`, because it belongs to another node now.
    pub(crate) fn forget(&self, address: SocketAddr) {
        lock(&self.0).last_good.take_if(|(_, good)| *good == address);
    }
}

impl Lookups {
    fn last_good(&self, name: &str) -> Option<SocketAddr> {
        let (good_name, address) = self.last_good.as_ref()?;
        (good_name == name).then_some(*address)
    }

    fn resolve(
        &mut self,
        name: &str,
        start_lookup: impl FnOnce(Sender<Addresses>) -> io::Result<()>,
    ) -> Addresses {
        let last_good = self.last_good(name);
        match self.poll(name, start_lookup) {
            Ok(mut found) => {
                // Each dead address before the good one would cost a timeout.
                found.sort_by_key(|address| Some(*address) != last_good);
                found.truncate(MAX_ADDRESSES);
                Ok(found)
            }
            Err(error) => last_good.map(|address| vec![address]).ok_or(error),
        }
    }

    /// Returns the result of the pending lookup of `name`, or starts one.
    fn poll(
        &mut self,
        name: &str,
        start_lookup: impl FnOnce(Sender<Addresses>) -> io::Result<()>,
    ) -> Addresses {
        let (lookup, wait) = if let Some(lookup) = self.pending.remove(name) {
            (lookup, Duration::ZERO)
        } else {
            let (result, lookup) = mpsc::channel();
            start_lookup(result)?;
            (lookup, LOOKUP_WAIT)
        };

        match lookup.recv_timeout(wait) {
            Ok(result) => result,
            Err(RecvTimeoutError::Disconnected) => Err(io::Error::other("name resolution failed")),
            Err(RecvTimeoutError::Timeout) => {
                if self.pending.len() >= MAX_PENDING {
                    self.pending.clear();
                }
                self.pending.insert(name.to_owned(), lookup);
                Err(io::Error::new(io::ErrorKind::TimedOut, "the name is not resolved yet"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(number: u8) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, number], 80))
    }

    fn reached_at_host_1() -> Lookups {
        Lookups { last_good: Some(("peer:80".into(), host(1))), ..Lookups::default() }
    }

    fn respond(found: Addresses) -> impl FnOnce(Sender<Addresses>) -> io::Result<()> {
        move |result| result.send(found).map_err(io::Error::other)
    }

    #[test]
    fn a_failed_lookup_falls_back_to_the_last_good_address_of_the_same_name() {
        let mut state = reached_at_host_1();
        let fail = || respond(Err(io::ErrorKind::NotFound.into()));

        assert_eq!(state.resolve("peer:80", fail()).unwrap(), [host(1)]);
        assert!(state.resolve("other:80", fail()).is_err());
    }

    #[test]
    fn a_hanging_lookup_is_not_repeated_and_its_late_result_is_used() {
        let mut state = reached_at_host_1();
        let mut lookups = Vec::new();
        for _ in 0..3 {
            let hang = |result| {
                lookups.push(result);
                Ok(())
            };
            assert_eq!(state.resolve("peer:80", hang).unwrap(), [host(1)]);
        }
        assert_eq!(lookups.len(), 1);

        lookups[0].send(Ok(vec![host(2)])).unwrap();
        assert_eq!(state.resolve("peer:80", |_| unreachable!()).unwrap(), [host(2)]);
    }

    #[test]
    fn the_last_good_address_is_tried_first() {
        let found = reached_at_host_1().resolve("peer:80", respond(Ok(vec![host(2), host(1)])));
        assert_eq!(found.unwrap(), [host(1), host(2)]);
    }
}

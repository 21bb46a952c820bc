//! [`Reserve`]: a few places beyond the connection limit, for operators and probes.
//!
//! Nothing in a new connection tells `etcdctl` from an application, because both wait for the
//! server before they send a request. Only their hosts differ: an application's holds many
//! connections, and an operator can always work on the node itself. So a connection has a
//! [`Claim`], and the rules are:
//!
//! 1. Another host that holds many connections gets no place. Its clients turn to other nodes.
//! 2. If all places are taken, a newcomer displaces the oldest connection with the weakest claim.
//!    So nobody can keep a place, however many applications have found one.
//! 3. It displaces no stronger claim, and an equal one only after [`MIN_STAY`]. Otherwise clients
//!    that reconnect immediately would displace each other before any of them has a response.
//!
//! The reserve does not restrict what a connection does, and closes none unless it needs the place.

use std::net::{IpAddr, Shutdown, TcpStream};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use kv_gateway::NO_ADDRESS;

/// A host with this many connections runs applications. One API server of Kubernetes has about 60.
const MANY_CONNECTIONS: usize = 32;

/// Enough for a handshake, a login and a command.
const MIN_STAY: Duration = Duration::from_secs(1);

/// How likely a connection is an operator's or a probe's, from the weakest claim to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Claim {
    /// From this machine, beside applications or a proxy.
    LocalAmongMany,
    Remote,
    Local,
}

impl Claim {
    /// Returns the claim of a `host` that has `held` connections, and has connected to `own`.
    pub(crate) fn of(host: IpAddr, own: Option<IpAddr>, held: usize) -> Option<Self> {
        let is_local =
            host.to_canonical().is_loopback() || host == NO_ADDRESS.ip() || Some(host) == own;
        match (is_local, held < MANY_CONNECTIONS) {
            (true, true) => Some(Self::Local),
            (true, false) => Some(Self::LocalAmongMany),
            (false, true) => Some(Self::Remote),
            (false, false) => None,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Reserve {
    size: usize,
    /// Oldest first.
    places: Vec<Place>,
}

#[derive(Debug)]
struct Place {
    claim: Claim,
    taken_at: Instant,
    /// A duplicate of the socket, because the original moves between threads.
    socket: Weak<TcpStream>,
}

impl Reserve {
    pub(crate) fn new(size: usize) -> Self {
        Self { size, places: Vec::new() }
    }

    /// Finds a place for a connection. It is free again when the result is dropped.
    pub(crate) fn admit(
        &mut self,
        socket: &TcpStream,
        claim: Claim,
        now: Instant,
    ) -> Option<Arc<TcpStream>> {
        self.places.retain(|place| place.socket.strong_count() > 0);
        if self.places.len() >= self.size {
            self.displace(claim, now)?;
        }

        let socket = Arc::new(socket.try_clone().ok()?);
        self.places.push(Place { claim, taken_at: now, socket: Arc::downgrade(&socket) });
        Some(socket)
    }

    /// Closes a connection in favour of a newcomer, if the rules allow that.
    fn displace(&mut self, claim: Claim, now: Instant) -> Option<()> {
        let (index, weakest) = self.places.iter().enumerate().min_by_key(|(_, it)| it.claim)?;
        let has_stayed = now >= weakest.taken_at + MIN_STAY;
        if weakest.claim > claim || weakest.claim == claim && !has_stayed {
            return None;
        }

        // The thread that serves the connection sees its end, and releases it.
        if let Some(socket) = self.places.remove(index).socket.upgrade() {
            // The client may have left.
            let _ = socket.shutdown(Shutdown::Both);
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn only_another_host_with_many_connections_has_no_claim() {
        let own = "192.0.2.1".parse().ok();
        for (host, with_few, with_many) in [
            ("192.0.2.2", Claim::Remote, None),
            ("192.0.2.1", Claim::Local, Some(Claim::LocalAmongMany)),
            ("::ffff:127.0.0.1", Claim::Local, Some(Claim::LocalAmongMany)),
            ("0.0.0.0", Claim::Local, Some(Claim::LocalAmongMany)),
        ] {
            let claim = |held| Claim::of(host.parse().unwrap(), own, held);
            assert_eq!((claim(0), claim(MANY_CONNECTIONS)), (Some(with_few), with_many), "{host}");
        }
    }

    #[test]
    fn a_newcomer_displaces_a_weaker_claim_or_an_equal_one_that_has_had_its_time() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let start = Instant::now();
        let mut reserve = Reserve::new(2);
        let mut admit = |claim, age| {
            let socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            reserve.admit(&socket, claim, start + age)
        };
        let are_open = |sockets: [&TcpStream; 2]| sockets.map(|mut it| it.write(b"x").is_ok());

        let first = admit(Claim::Remote, Duration::ZERO).unwrap();
        let second = admit(Claim::Remote, Duration::ZERO).unwrap();
        assert!(admit(Claim::Remote, MIN_STAY / 2).is_none());
        assert!(admit(Claim::LocalAmongMany, MIN_STAY).is_none());
        assert_eq!(are_open([&first, &second]), [true, true]);

        let third = admit(Claim::Remote, MIN_STAY).unwrap();
        assert_eq!(are_open([&first, &second]), [false, true]);

        let _local = [(); 2].map(|()| admit(Claim::Local, MIN_STAY).unwrap());
        assert_eq!(are_open([&second, &third]), [false, false]);
    }

    #[test]
    fn a_connection_that_closes_frees_its_place() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let now = Instant::now();
        let mut reserve = Reserve::new(1);

        drop(reserve.admit(&socket, Claim::Local, now).unwrap());
        assert!(reserve.admit(&socket, Claim::LocalAmongMany, now).is_some());
    }
}

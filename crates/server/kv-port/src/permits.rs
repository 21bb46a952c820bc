//! [`Permits`]: counts the connections of clients, whichever thread has them.
//!
//! A connection takes its [`Permit`] when it is accepted, and keeps it until it closes: in every
//! queue, during its handshake, and in the gateway. Only one thread accepts connections, so their
//! limit is exact. Those beyond the limit are in the [reserve](crate::reserve).

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::net::{IpAddr, Shutdown};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kv_gateway::Permit as _;
use wire::transport::Transport;

#[derive(Debug, Default)]
pub(crate) struct Permits {
    counts: Mutex<Counts>,
    /// Each connection whose protocol is not known yet has a reference.
    new: Arc<()>,
}

#[derive(Debug, Default)]
struct Counts {
    all: usize,
    /// Has only the hosts with a connection.
    by_host: HashMap<IpAddr, usize>,
    /// The number of the last permit.
    last: u64,
    /// The connections that [`Permits::close_newest`] may close, by the number of their permit.
    closable: BTreeMap<u64, Close>,
    /// Those that it has closed, and whose thread has not dropped them yet.
    closing: BTreeSet<u64>,
}

/// Closes a connection without waiting for its thread.
struct Close(Box<dyn FnOnce() + Send>);

/// Counts one connection until it is dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    permits: Arc<Permits>,
    number: u64,
    host: IpAddr,
    /// For a connection that began in the reserve, when its client is asked to leave.
    pub(crate) stay: Option<Duration>,
    /// False in the part of the reserve that stays free of watches.
    pub(crate) may_watch: bool,
    new: Option<Arc<()>>,
}

impl Permits {
    pub(crate) fn take(self: &Arc<Self>, host: IpAddr, stay: Option<Duration>) -> Permit {
        let mut counts = self.counts();
        counts.all += 1;
        counts.last += 1;
        *counts.by_host.entry(host).or_default() += 1;

        let new = Some(Arc::clone(&self.new));
        Permit { permits: Arc::clone(self), number: counts.last, host, stay, may_watch: true, new }
    }

    pub(crate) fn taken(&self) -> usize {
        self.counts().all
    }

    pub(crate) fn taken_by(&self, host: IpAddr) -> usize {
        self.counts().by_host.get(&host).copied().unwrap_or(0)
    }

    /// Closes the newest connections until `count` are closing. Returns how many it has closed.
    pub(crate) fn close_newest(&self, count: usize) -> usize {
        let mut counts = self.counts();
        let before = counts.closing.len();

        while counts.closing.len() < count
            && let Some((number, Close(close))) = counts.closable.pop_last()
        {
            counts.closing.insert(number);
            close();
        }
        counts.closing.len() - before
    }

    /// Returns whether any connection may still turn out to speak HTTP.
    pub(crate) fn are_any_new(&self) -> bool {
        Arc::strong_count(&self.new) > 1
    }

    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Permit {
    /// Lets a withdrawal close `stream`. To its thread, that looks as if the client had left.
    pub(crate) fn attach(&self, stream: &Arc<dyn Transport>) {
        let stream = Arc::downgrade(stream);
        self.on_withdrawal(Box::new(move || {
            // This fails only if the client has left.
            _ = stream.upgrade().map(|stream| stream.socket().shutdown(Shutdown::Both));
        }));
    }

    /// Notes that the protocol is known. The connection counts as new until the result is dropped.
    pub(crate) fn mark_known(&mut self) -> Option<Arc<()>> {
        self.new.take()
    }
}

impl kv_gateway::Permit for Permit {
    /// A place in the reserve is never withdrawn.
    fn on_withdrawal(&self, close: Box<dyn FnOnce() + Send>) {
        let mut counts = self.permits.counts();
        if counts.closing.contains(&self.number) {
            close();
        } else if self.stay.is_none() {
            counts.closable.insert(self.number, Close(close));
        }
    }
}

impl fmt::Debug for Close {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Close")
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut counts = self.permits.counts();
        counts.all -= 1;
        counts.closable.remove(&self.number);
        counts.closing.remove(&self.number);

        match counts.by_host.get_mut(&self.host) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = counts.by_host.remove(&self.host),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind::BrokenPipe;
    use std::net::{Ipv4Addr, TcpListener, TcpStream};

    use super::*;

    #[test]
    fn the_newest_connections_are_closed_once_and_never_those_of_the_reserve() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let permits = Arc::new(Permits::default());
        let connect = |stay| {
            let stream: Arc<dyn Transport> =
                Arc::new(TcpStream::connect(listener.local_addr().unwrap()).unwrap());
            let permit = permits.take(Ipv4Addr::LOCALHOST.into(), stay);
            permit.attach(&stream);
            (stream, permit)
        };
        let is_closed = |(stream, _): &(Arc<dyn Transport>, Permit)| {
            stream.send(b"x").is_err_and(|error| error.kind() == BrokenPipe)
        };
        let [oldest, middle, newest, operator] =
            [None, None, None, Some(Duration::ZERO)].map(connect);

        assert_eq!(permits.close_newest(1), 1);
        assert_eq!(permits.close_newest(1), 0, "its memory is not freed yet");
        assert_eq!([&oldest, &middle, &newest].map(is_closed), [false, false, true]);

        drop(newest);
        assert_eq!(permits.close_newest(3), 2);
        assert_eq!([&oldest, &middle, &operator].map(is_closed), [true, true, false]);
    }
}

//! The reserve: a few places beyond the connection limit, for operators and probes.
//!
//! Nothing in a new connection tells `etcdctl` from an application, because both wait for the
//! server before they send a request. So applications get in too, and must not suffer for it:
//!
//! 1. No connection is closed for a newcomer. Instead, a host may fill only a [`share`] of the
//!    reserve, which leaves places for the hosts that are more likely an operator's.
//! 2. No call is interrupted, so the gateway rejects the calls that have no end.
//! 3. A client of HTTP is asked to leave after [`STAY`]. The native protocol cannot ask, so its
//!    connection is closed between two calls: after that long, if it is idle or has a watch.
//! 4. Half of the reserve serves native watches, which their client resumes. An operator needs them
//!    to read history, and a contender for a lock would otherwise block its queue for good.
//! 5. The reserve is only a count, so any connection that closes frees a place in it.

use std::net::IpAddr;
use std::time::Duration;

use kv_gateway::NO_ADDRESS;

/// A host with this many connections runs applications. One API server of Kubernetes has about 60.
const MANY_CONNECTIONS: usize = 32;

/// Enough to log in and to begin a command.
pub(crate) const STAY: Duration = Duration::from_secs(2);

/// Returns how far a `host` may fill a reserve of this `size`, if it has `held` connections, and
/// has connected to `own`.
pub(crate) fn share(size: usize, host: IpAddr, own: Option<IpAddr>, held: usize) -> usize {
    let is_local =
        host.to_canonical().is_loopback() || host == NO_ADDRESS.ip() || Some(host) == own;
    match (is_local, held < MANY_CONNECTIONS) {
        (true, true) => size,
        // An operator can always work on the node itself, even beside an API server or a proxy.
        (true, false) => size * 3 / 4,
        (false, true) => size / 2,
        (false, false) => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_hosts_leave_places_for_this_machine_however_many_connections_it_has() {
        let own = "192.0.2.1".parse().ok();
        for (host, with_few, with_many) in [
            ("192.0.2.2", 8, 0),
            ("192.0.2.1", 16, 12),
            ("::ffff:127.0.0.1", 16, 12),
            ("0.0.0.0", 16, 12),
        ] {
            let share = |held| share(16, host.parse().unwrap(), own, held);
            assert_eq!((share(0), share(MANY_CONNECTIONS)), (with_few, with_many), "{host}");
        }
    }
}

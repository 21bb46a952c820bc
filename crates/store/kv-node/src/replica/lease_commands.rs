//! [`LeaseCommands`]: completes grants of leases before they enter the log.
//!
//! All replicas apply a command alike, so it contains whatever a node would decide by itself: the
//! id of a lease whose client chose none, and the minimum TTL.

use std::time::Duration;

use kv_proto::{LeaseCommand, LeaseId};
use raft_core::Config;

/// The settings of one node for leases.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaseCommands {
    /// The shortest time to live, in milliseconds.
    min_ttl_millis: u64,
    /// The state of the generator of ids.
    random: u64,
}

impl LeaseCommands {
    /// Creates the settings. `seed` is random, and different on every start of a node.
    pub(super) fn new(timing: &Config, seed: u64) -> Self {
        // The store's clock stops during an election, but a holder's clock does not. The holder
        // gives up a lease that it cannot renew in time.
        let needed = timing.election_timeout_max * 3 / 2;
        Self { min_ttl_millis: rounded_ttl_millis(needed), random: seed }
    }

    /// Uses etcd's minimum TTL: 1.5 times the shortest election timeout, in whole heartbeats.
    pub(super) fn use_etcd_minimum(&mut self, timing: &Config) {
        let heartbeat = timing.heartbeat_interval;
        let heartbeats = timing.election_timeout_min.as_nanos() / heartbeat.as_nanos().max(1);
        let needed = heartbeat.saturating_mul((heartbeats * 3 / 2).try_into().unwrap_or(u32::MAX));

        self.min_ttl_millis = rounded_ttl_millis(needed);
    }

    /// Completes a grant. Leaves other commands as they are.
    pub(super) fn complete(&mut self, command: &mut LeaseCommand) {
        if let LeaseCommand::Grant { id, ttl_millis } = command {
            *ttl_millis = self.min_ttl_millis.max(*ttl_millis);
            id.get_or_insert_with(|| self.next_id());
        }
    }

    /// Returns a random id that fits an `i64`, as clients of etcd need it.
    fn next_id(&mut self) -> LeaseId {
        // SplitMix64, with the highest bit cleared.
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut id = self.random;
        id = (id ^ (id >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        id = (id ^ (id >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        LeaseId::new(((id ^ (id >> 31)) >> 1).max(1))
    }
}

/// Rounds a TTL up to whole seconds, which are the unit of etcd's API.
fn rounded_ttl_millis(ttl: Duration) -> u64 {
    let seconds = ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0);
    1000 * seconds.max(1)
}

#[cfg(test)]
mod tests {
    use raft_core::NodeId;

    use super::*;

    fn timing(heartbeat_millis: u64, election_millis: u64) -> Config {
        let mut timing = Config::new(NodeId::new(1));
        timing.heartbeat_interval = Duration::from_millis(heartbeat_millis);
        timing.election_timeout_min = Duration::from_millis(election_millis);
        timing.election_timeout_max = 2 * timing.election_timeout_min;
        timing
    }

    fn granted(commands: &mut LeaseCommands, id: Option<u64>, ttl_millis: u64) -> (u64, u64) {
        let mut command = LeaseCommand::Grant { id: id.map(LeaseId::new), ttl_millis };
        commands.complete(&mut command);
        let LeaseCommand::Grant { id: Some(id), ttl_millis } = command else {
            panic!("{command:?} has no id")
        };
        (id.get(), ttl_millis)
    }

    #[test]
    fn the_minimum_ttl_can_be_that_of_etcd() {
        for (heartbeat, election, ttl) in [(100, 1000, 2000), (500, 5000, 8000), (400, 2100, 3000)]
        {
            let timing = timing(heartbeat, election);
            let mut commands = LeaseCommands::new(&timing, 7);
            commands.use_etcd_minimum(&timing);
            assert_eq!(granted(&mut commands, None, 1).1, ttl);
        }
    }

    #[test]
    fn a_grant_gets_an_id_and_the_minimum_ttl() {
        let mut commands = LeaseCommands::new(&timing(100, 1500), 7);
        assert_eq!(granted(&mut commands, Some(9), 60_000), (9, 60_000));
        let (first, ttl_millis) = granted(&mut commands, None, 1);
        assert_eq!(ttl_millis, 5000, "4.5 s, rounded up");
        let (second, _) = granted(&mut commands, None, 1);
        assert_ne!(first, second);
        assert!(i64::try_from(first.max(second)).is_ok());
    }
}

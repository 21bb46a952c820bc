//! [`LeaseCommands`]: completes grants of leases before they enter the log.
//!
//! All replicas apply a command alike, so it contains whatever a node would decide by itself: the
//! id of a lease whose client chose none, and the time to live that outlasts an election.

use std::time::Duration;

use kv_proto::{LeaseCommand, LeaseId};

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
    pub(super) fn new(election_timeout_max: Duration, seed: u64) -> Self {
        let needed = election_timeout_max * 3 / 2;
        let seconds = needed.as_secs() + u64::from(needed.subsec_nanos() > 0);
        Self { min_ttl_millis: 1000 * seconds.max(1), random: seed }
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

#[cfg(test)]
mod tests {
    use super::*;

    fn granted(commands: &mut LeaseCommands, id: Option<u64>, ttl_millis: u64) -> (u64, u64) {
        let mut command = LeaseCommand::Grant { id: id.map(LeaseId::new), ttl_millis };
        commands.complete(&mut command);
        let LeaseCommand::Grant { id: Some(id), ttl_millis } = command else {
            panic!("{command:?} has no id")
        };
        (id.get(), ttl_millis)
    }

    #[test]
    fn a_grant_gets_an_id_and_outlasts_an_election() {
        let mut commands = LeaseCommands::new(Duration::from_secs(3), 7);
        assert_eq!(granted(&mut commands, Some(9), 60_000), (9, 60_000));
        let (first, ttl_millis) = granted(&mut commands, None, 1);
        assert_eq!(ttl_millis, 5000, "4.5 s, rounded up");
        let (second, _) = granted(&mut commands, None, 1);
        assert_ne!(first, second);
        assert!(i64::try_from(first.max(second)).is_ok());
    }
}

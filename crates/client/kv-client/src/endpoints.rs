//! Addresses of the nodes: configured by the user, or learned from other nodes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use addresses::Address;
use kv_proto::StatusReply;

use crate::error::Error;

/// Maximum number of remembered addresses: more than a cluster has nodes.
const MAX_ENDPOINTS: usize = 64;

/// How often a connection that is in use asks for the members. When its node is gone, it is too
/// late to learn of those that have joined since.
pub(crate) const MEMBERS_INTERVAL: Duration = Duration::from_secs(2);

/// How long a client lets followers forward its requests before it tries the leader again.
const DEAD_END_LIFETIME: Duration = Duration::from_mins(1);

/// A redirect that has not led to the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
struct DeadEnd {
    leader: u64,
    reason: String,
    found_at: Instant,
}

/// The known client addresses (at least one, without duplicates) and the current one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoints {
    /// Shared, because every call has its own copy of the list.
    addresses: Arc<Vec<String>>,
    current: usize,
    dead_end: Option<DeadEnd>,
}

impl Endpoints {
    /// Creates the list from configured `HOST:PORT` addresses.
    ///
    /// # Errors
    ///
    /// [`Error::BadEndpoint`] for an invalid address, [`Error::NoEndpoints`] for an empty list.
    pub fn new(given: impl IntoIterator<Item = impl Into<String>>) -> Result<Self, Error> {
        let mut addresses: Vec<String> = Vec::new();
        for text in given {
            let text = text.into();
            let address = match text.parse::<Address>() {
                Ok(address) => address.to_string(),
                Err(error) => {
                    return Err(Error::BadEndpoint { address: text, reason: error.reason() });
                }
            };
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }

        if addresses.is_empty() {
            return Err(Error::NoEndpoints);
        }
        Ok(Self { addresses: Arc::new(addresses), current: 0, dead_end: None })
    }

    /// Returns the current address.
    pub fn current(&self) -> &str {
        &self.addresses[self.current]
    }

    /// Returns all known addresses.
    pub fn all(&self) -> &[String] {
        &self.addresses
    }

    /// Switches to the next address. After the last one comes the first.
    pub(crate) fn advance(&mut self) {
        self.current = (self.current + 1) % self.addresses.len();
    }

    /// Remembers an address that a node sent. Ignores an invalid one.
    pub(crate) fn learn(&mut self, address: &str) {
        let is_new = !self.addresses.iter().any(|known| known == address);
        if is_new && address.parse::<Address>().is_ok() && self.addresses.len() < MAX_ENDPOINTS {
            Arc::make_mut(&mut self.addresses).push(address.into());
        }
    }

    /// Remembers the addresses of all members.
    pub(crate) fn learn_members(&mut self, status: &StatusReply) {
        for address in status.members.iter().filter_map(|member| member.client_address.as_ref()) {
            self.learn(address);
        }
    }

    /// Adopts what another list knows, but keeps the current address.
    pub(crate) fn learn_from(&mut self, other: &Self) {
        if self.addresses != other.addresses {
            for address in other.all() {
                self.learn(address);
            }
        }

        let found_at = |list: &Self| list.dead_end.as_ref().map(|dead_end| dead_end.found_at);
        if found_at(other) > found_at(self) {
            self.dead_end.clone_from(&other.dead_end);
        }
    }

    /// Remembers why the address of this leader does not lead to it.
    pub(crate) fn note_dead_end(&mut self, leader: u64, reason: String) {
        self.dead_end = Some(DeadEnd { leader, reason, found_at: Instant::now() });
    }

    /// Returns why a recent redirect to this leader has not reached it, if one has failed.
    pub(crate) fn dead_end(&self, leader: u64) -> Option<&str> {
        let dead_end = self.dead_end.as_ref().filter(|dead_end| dead_end.leader == leader)?;
        (dead_end.found_at.elapsed() < DEAD_END_LIFETIME).then_some(&dead_end.reason)
    }

    /// Switches to this address if it is valid, otherwise to the next one.
    pub(crate) fn redirect(&mut self, address: &str) {
        self.learn(address);
        match self.addresses.iter().position(|known| known == address) {
            Some(position) => self.current = position,
            None => self.advance(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_used_in_turn_and_learned_ones_come_last() -> Result<(), Error> {
        let mut endpoints = Endpoints::new(["a:1", "b:2", "a:1"])?;
        endpoints.learn("c:3");
        endpoints.learn("nonsense");

        let mut seen = Vec::new();
        for _ in 0..4 {
            seen.push(endpoints.current().to_owned());
            endpoints.advance();
        }
        assert_eq!(seen, ["a:1", "b:2", "c:3", "a:1"]);
        Ok(())
    }

    #[test]
    fn a_redirect_to_nowhere_goes_on_with_the_next_address() -> Result<(), Error> {
        let mut endpoints = Endpoints::new(["a:1", "b:2"])?;
        endpoints.redirect("nonsense");
        assert_eq!(endpoints.current(), "b:2");
        endpoints.redirect("c:3");
        assert_eq!(endpoints.current(), "c:3");
        Ok(())
    }

    #[test]
    fn what_nodes_tell_is_remembered_up_to_a_bound() -> Result<(), Error> {
        let mut endpoints = Endpoints::new(["a:1"])?;
        for port in 1..1_000 {
            endpoints.learn(&format!("b:{port}"));
        }
        assert_eq!(endpoints.all().len(), MAX_ENDPOINTS);
        Ok(())
    }
}

//! [`Routes`]: the addresses at which a peer may be.

/// The maximum number of addresses of one peer, besides the configured one.
const MAX_SUGGESTED: usize = 4;

/// The candidate addresses of a peer, and the one to try next.
///
/// The configured address can be outdated, and no rule tells which of several sources is right:
/// after all nodes have moved, the stored addresses cannot be corrected before the nodes reach each
/// other. So every address is tried in turn. That is safe, because the handshake checks who
/// responds.
///
/// It does no I/O, so simulations can use it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Routes {
    /// Empty if the owner knows no address.
    configured: String,
    /// The latest suggestion comes first. One that equals the configured address is kept too,
    /// because an outdated record may replace that, and nobody may suggest it again.
    suggested: Vec<String>,
    /// The address of the connection, or of the next attempt to open one.
    current: String,
}

impl Routes {
    /// Starts with the configured address, which is empty if it is unknown.
    pub fn new(configured: impl Into<String>) -> Self {
        let configured = configured.into();
        Self { current: configured.clone(), configured, suggested: Vec::new() }
    }

    /// Returns the address to use now. It is empty if none is known.
    pub fn current(&self) -> &str {
        &self.current
    }

    /// Returns all addresses, beginning with the current one.
    pub fn all(&self) -> Vec<String> {
        let others = self.candidates().filter(|address| **address != self.current);
        [&self.current].into_iter().chain(others).filter(|it| !it.is_empty()).cloned().collect()
    }

    /// Sets the configured address. Returns false if it is unchanged. Unless the peer
    /// `is_connected`, it is tried next.
    pub fn configure(&mut self, address: &str, is_connected: bool) -> bool {
        if self.configured == address {
            return false;
        }

        address.clone_into(&mut self.configured);
        if is_connected {
            // A node that replays its log passes through addresses that are long outdated.
            self.suggest(&self.current.clone(), true);
        } else if !address.is_empty() {
            address.clone_into(&mut self.current);
        }
        true
    }

    /// Adds an address that a flag or another node names. Unless the peer `is_connected`, a new
    /// address is tried next. Returns whether it is new.
    pub fn suggest(&mut self, address: &str, is_connected: bool) -> bool {
        if address.is_empty() || self.suggested.iter().any(|it| it == address) {
            return false;
        }

        self.suggested.insert(0, address.to_owned());
        self.suggested.truncate(MAX_SUGGESTED);
        if address == self.configured {
            return false;
        }

        if !is_connected {
            address.clone_into(&mut self.current);
        }
        true
    }

    /// Moves on to the next address, because the peer was unreachable at `address`.
    pub fn fail(&mut self, address: &str) {
        // If another address has become current during the attempt, that one is tried first.
        if self.current == address {
            let after = self.candidates().skip_while(|it| *it != address).nth(1);
            let next = after.or(self.candidates().next()).cloned();
            self.current = next.unwrap_or_default();
        }
    }

    fn candidates(&self) -> impl Iterator<Item = &String> {
        let others = self.suggested.iter().filter(|it| **it != self.configured);
        others.chain([&self.configured]).filter(|it| !it.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attempts(routes: &mut Routes, count: usize) -> Vec<String> {
        let mut attempt = || {
            let address = routes.current().to_owned();
            routes.fail(&address);
            address
        };
        (0..count).map(|_| attempt()).collect()
    }

    #[test]
    fn every_address_gets_its_turn_and_the_latest_comes_first() {
        let mut routes = Routes::new("stored");
        assert!(routes.suggest("flag", false) && routes.suggest("announced", false));
        assert!(!routes.suggest("flag", false) && !routes.suggest("stored", false));
        assert_eq!(attempts(&mut routes, 4), ["announced", "flag", "stored", "announced"]);
    }

    #[test]
    fn an_outdated_record_neither_ends_a_connection_nor_loses_its_address() {
        let mut routes = Routes::new("flag");
        assert!(routes.configure("outdated", true));
        assert_eq!(attempts(&mut routes, 3), ["flag", "outdated", "flag"]);
    }

    #[test]
    fn a_suggested_address_outlasts_its_time_as_the_configured_one() {
        for first in ["flag", "stored"] {
            let mut routes = Routes::new(first);
            routes.suggest("flag", false);
            routes.configure("flag", false);
            assert_eq!(routes.all(), ["flag"]);
            routes.configure("outdated", false);
            assert_eq!(attempts(&mut routes, 3), ["outdated", "flag", "outdated"]);
        }
    }

    #[test]
    fn suggestions_are_bounded_and_never_displace_the_configured_address() {
        let mut routes = Routes::new("stored");
        (0..100).for_each(|n| _ = routes.suggest(&n.to_string(), false));
        assert_eq!(routes.all(), ["99", "98", "97", "96", "stored"]);
    }

    #[test]
    fn a_peer_without_an_address_waits_for_one() {
        let mut routes = Routes::new("");
        assert_eq!(attempts(&mut routes, 2), ["", ""]);
        routes.suggest("announced", false);
        assert_eq!(attempts(&mut routes, 2), ["announced", "announced"]);
    }
}

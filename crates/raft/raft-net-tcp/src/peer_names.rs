//! [`PeerNames`]: the Common Names in the certificates that a peer has presented.
//!
//! A CA may sign for clients as well as for nodes, and only the application knows its clients. So
//! the network reports an *unfamiliar* name, one that no peer has, when a node joins or rejoins.

/// Which side has opened a connection. A node may have a different certificate for each.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Direction {
    Incoming,
    Outgoing,
}

/// The names in the latest admitted handshakes of one peer. They are not stored.
#[derive(Debug, Default)]
pub(crate) struct PeerNames([Option<String>; 2]);

impl PeerNames {
    pub(crate) fn note(&mut self, direction: Direction, name: Option<&str>) {
        self.0[direction as usize] = name.map(str::to_owned);
    }

    pub(crate) fn is_known(&self, direction: Direction) -> bool {
        self.0[direction as usize].is_some()
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.0.iter().flatten().any(|known| known == name)
    }
}

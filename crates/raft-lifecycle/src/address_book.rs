//! [`AddressBook`]: whether the flags or the cluster's records say where a peer is.
//!
//! A flag that has changed is newer than every record in the log, so it replaces the record. That
//! keeps a copy of a cluster from calling the original. A flag that has not changed may be years
//! old. So the replacement ends when the peer is found where the record says.

use std::collections::BTreeMap;
use std::fmt;

use raft_core::{Index, NodeId};

/// The addresses in the flags of the last start. It displays as the contents of its file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AddressBook(BTreeMap<NodeId, Listing>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Listing {
    address: String,
    /// The address outranks the records before this index.
    outranks_before: Index,
}

/// The index of a listing that outranks every record so far.
const UNCONFIRMED: Index = Index::new(u64::MAX);

impl AddressBook {
    /// Reads the contents of the file. A line that is damaged counts as a changed flag.
    pub fn parse(text: &str) -> Self {
        let listing = |line: &str| {
            let [id, address, index] = line.split(' ').collect::<Vec<_>>()[..] else { return None };
            let outranks_before = Index::new(index.parse().ok()?);
            let listing = Listing { address: address.to_owned(), outranks_before };
            Some((NodeId::new(id.parse().ok()?), listing))
        };
        Self(text.lines().filter_map(listing).collect())
    }

    /// Takes the `flags` of this start. `original` are those with which the data directory was
    /// created, as far as they are known; they count for a peer that the book does not have.
    pub fn start(&mut self, flags: &[(NodeId, String)], original: &[(NodeId, String)]) {
        for flag @ (id, address) in flags {
            let outranks_before = match self.0.get(id) {
                Some(last) if last.address == *address => continue,
                None if original.contains(flag) => Index::ZERO,
                _ => UNCONFIRMED,
            };
            self.0.insert(*id, Listing { address: address.clone(), outranks_before });
        }
    }

    /// Returns where to call `peer`, if the entries up to `applied` have `recorded` for it.
    pub fn address<'a>(&'a self, peer: NodeId, recorded: &'a str, applied: Index) -> &'a str {
        let listing = self.0.get(&peer).filter(|listing| applied < listing.outranks_before);
        listing.map_or(recorded, |listing| &listing.address)
    }

    /// Notes that `peer` is connected at the address that the entries up to `applied` record. They
    /// must include the whole log of this start. Returns true if the book has changed.
    pub fn confirm(&mut self, peer: NodeId, applied: Index) -> bool {
        let listing = self.0.get_mut(&peer).filter(|it| it.outranks_before == UNCONFIRMED);
        listing.map(|listing| listing.outranks_before = applied).is_some()
    }
}

impl fmt::Display for AddressBook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(id, Listing { address, outranks_before })| {
            writeln!(f, "{} {address} {}", id.get(), outranks_before.get())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId::new(2);

    /// Returns the book of the next start, whose flags have this address.
    fn restart(book: &AddressBook, address: &str) -> AddressBook {
        let mut book = AddressBook::parse(&book.to_string());
        book.start(&[(PEER, address.to_owned())], &[(PEER, "first".to_owned())]);
        book
    }

    #[test]
    fn a_changed_flag_outranks_older_records_and_an_unchanged_one_none() {
        let book = restart(&AddressBook::default(), "first");
        assert_eq!(book.address(PEER, "record", Index::new(5)), "record");
        let mut book = restart(&restart(&book, "second"), "second");
        assert_eq!(book.address(PEER, "record", Index::new(5)), "second");
        assert!(book.confirm(PEER, Index::new(9)) && !book.confirm(PEER, Index::new(20)));
        let book = restart(&book, "second");
        assert_eq!(book.address(PEER, "replayed", Index::new(8)), "second");
        assert_eq!(book.address(PEER, "later", Index::new(12)), "later");
        assert_eq!(restart(&book, "first").address(PEER, "later", Index::new(12)), "first");
    }
}

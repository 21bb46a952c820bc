//! [`AddressBook`]: whether the flags or the cluster's records say where a peer is.
//!
//! A flag that has changed is newer than every record in the log, so it replaces the record. That
//! keeps a copy of a cluster from calling the original. A flag that has not changed may be years
//! old. So the replacement ends when the peer is found where the record says.
//!
//! The flags need not list every member. If the node has a new address, and its flags name only
//! addresses that it has never seen, then the whole cluster has moved or was copied. The node
//! forgets where the unlisted members were, and finds them through the listed ones.
//!
//! A copy whose flags name no other node cannot detect that it is a copy. A copy of a `raft-node`
//! must list all members, and its `status` shows the recorded address until `set_member` is called.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use raft_core::{Index, NodeId};

/// The addresses in the flags of the last start. It displays as the contents of its file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AddressBook {
    listings: BTreeMap<NodeId, Listing>,
    contacts: BTreeSet<String>,
}

/// The addresses that a node knows when it starts.
#[derive(Clone, Copy, Debug)]
pub struct Addresses<'a> {
    /// The id of the node, and where it is now.
    pub own: (NodeId, &'a str),
    /// The peers in its flags.
    pub flags: &'a [(NodeId, String)],
    /// The addresses in its flags that have no id.
    pub contacts: &'a [String],
    /// The peers with which its data directory was created, as far as they are known. They count as
    /// the last flags for a peer that the book does not have.
    pub original: &'a [(NodeId, String)],
    /// All members, with their recorded addresses. Those may be empty if they are unknown.
    pub records: &'a BTreeMap<NodeId, String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Listing {
    /// Empty if the peer was left behind.
    address: String,
    /// The address outranks the records before this index.
    outranks_before: Index,
}

impl Listing {
    /// Parses a line of the form `ID ADDRESS INDEX`.
    fn parse(line: &str) -> Option<(NodeId, Self)> {
        let [id, address, index] = line.split(' ').collect::<Vec<_>>()[..] else { return None };
        let id = NodeId::new(id.parse().ok()?);
        let outranks_before = Index::new(index.parse().ok()?);
        Some((id, Self { address: address.to_owned(), outranks_before }))
    }

    /// Returns true if the node has moved without this peer, and has not found it since.
    fn is_left_behind(&self) -> bool {
        self.address.is_empty() && self.outranks_before == UNCONFIRMED
    }
}

/// The index of a listing that outranks every record so far.
const UNCONFIRMED: Index = Index::new(u64::MAX);

/// Begins a line with an address that has no id.
const CONTACT: &str = "contact ";

impl AddressBook {
    /// Reads the contents of the file. A line that is damaged counts as a changed flag.
    pub fn parse(text: &str) -> Self {
        let contacts = text.lines().filter_map(|line| line.strip_prefix(CONTACT));
        Self {
            listings: text.lines().filter_map(Listing::parse).collect(),
            contacts: contacts.map(str::to_owned).collect(),
        }
    }

    /// Takes the flags of this start. Returns the members that the node has left behind, now or
    /// earlier, and has not found since.
    pub fn start(&mut self, now: &Addresses<'_>) -> Vec<NodeId> {
        // A copy of a cluster must not call the original's members at their recorded addresses.
        let is_unlisted = |id: &NodeId| *id != now.own.0 && now.flags.iter().all(|it| it.0 != *id);
        let is_all_new = self.is_all_new(now);
        for id in now.records.keys().filter(|id| is_all_new && is_unlisted(id)) {
            self.listings
                .insert(*id, Listing { address: String::new(), outranks_before: UNCONFIRMED });
        }

        // Only a flag that has changed outranks the records.
        for flag @ (id, address) in now.flags {
            let outranks_before = match self.listings.get(id) {
                Some(last) if last.address == *address => continue,
                None if now.original.contains(flag) => Index::ZERO,
                _ => UNCONFIRMED,
            };
            self.listings.insert(*id, Listing { address: address.clone(), outranks_before });
        }
        self.contacts = now.contacts.iter().cloned().collect();

        let members = now.records.keys().copied();
        members.filter(|id| self.listings.get(id).is_some_and(Listing::is_left_behind)).collect()
    }

    /// Returns true if the node has moved, and its flags name other nodes, but none that it knows.
    fn is_all_new(&self, now: &Addresses<'_>) -> bool {
        let (id, address) = now.own;
        let has_moved = now.records.get(&id).is_some_and(|it| !it.is_empty() && it != address);

        let known: BTreeSet<_> = (self.listings.values().map(|it| &it.address))
            .chain(&self.contacts)
            .chain(now.original.iter().map(|it| &it.1))
            .chain(now.records.values())
            .collect();
        let named = now.flags.iter().map(|it| &it.1).chain(now.contacts);
        let mut others = named.filter(|it| *it != address).peekable();

        has_moved && others.peek().is_some() && others.all(|it| !known.contains(it))
    }

    /// Returns where to call `peer`, if the entries up to `applied` have `recorded` for it. The
    /// result may be empty.
    pub fn address<'a>(&'a self, peer: NodeId, recorded: &'a str, applied: Index) -> &'a str {
        let listing = self.listings.get(&peer).filter(|listing| applied < listing.outranks_before);
        listing.map_or(recorded, |listing| &listing.address)
    }

    /// Notes that `peer` is connected at the address that the entries up to `applied` record. They
    /// must include the whole log of this start. Returns true if the book has changed.
    pub fn confirm(&mut self, peer: NodeId, applied: Index) -> bool {
        let listing = self.listings.get_mut(&peer).filter(|it| it.outranks_before == UNCONFIRMED);
        let Some(listing) = listing else { return false };

        listing.outranks_before = applied;
        true
    }
}

impl fmt::Display for AddressBook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for address in &self.contacts {
            writeln!(f, "{CONTACT}{address}")?;
        }
        for (id, Listing { address, outranks_before }) in &self.listings {
            writeln!(f, "{} {address} {}", id.get(), outranks_before.get())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: NodeId = NodeId::new(1);
    const PEER: NodeId = NodeId::new(2);

    /// Returns the book of the next start, whose flags have this address.
    fn restart(book: &AddressBook, address: &str) -> AddressBook {
        let mut book = AddressBook::parse(&book.to_string());
        book.start(&Addresses {
            own: (OWN, "own"),
            flags: &[(PEER, address.to_owned())],
            contacts: &[],
            original: &[(PEER, "first".to_owned())],
            records: &BTreeMap::new(),
        });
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

    #[test]
    fn unlisted_members_are_left_behind_only_if_all_addresses_are_new() {
        let records = [(OWN, "own".to_owned()), (PEER, "record".to_owned())].into();
        let address_after = |starts: &[(&str, &[&str])]| {
            let mut book = AddressBook::default();
            for (own, contacts) in starts {
                let contacts = &contacts.iter().map(|it| (*it).to_owned()).collect::<Vec<_>>();
                let own = (OWN, *own);
                let records = &records;
                book.start(&Addresses { own, flags: &[], contacts, original: &[], records });
                book = AddressBook::parse(&book.to_string());
            }
            book.address(PEER, "record", Index::new(5)).to_owned()
        };

        assert_eq!(address_after(&[("new", &["copy"]), ("new", &["copy"])]), "");
        assert_eq!(address_after(&[("own", &["alias"]), ("new", &["alias"])]), "record");
        assert_eq!(address_after(&[("new", &["copy", "record"])]), "record");
        assert_eq!(address_after(&[("new", &[])]), "record");
    }
}

//! [`members`]: the list of a cluster's members.

use crate::address::{Address, AddressError};

/// Parses a list of members, `ID=HOST:PORT` or `HOST:PORT`, separated by commas. A member without
/// an id has its position in the list as its id, starting at 1.
///
/// ```
/// let members = addresses::members("a:8080, b:8080")?;
/// assert_eq!(members, addresses::members("1=a:8080,2=b:8080")?);
/// # Ok::<(), addresses::MembersError>(())
/// ```
///
/// # Errors
///
/// If the list is empty, an id or an address is invalid, or two members share one.
pub fn members(list: &str) -> Result<Vec<(u64, Address)>, MembersError> {
    let parts = list.split(',').map(str::trim).filter(|part| !part.is_empty());
    let mut members: Vec<(u64, Address)> = Vec::new();

    for (position, part) in (1..).zip(parts) {
        let (id, address) = match part.split_once('=') {
            Some((id, address)) => (parse_id(id.trim())?, address),
            None => (position, part),
        };
        let address = address.parse()?;

        // A cluster has few members, so this needs no set.
        if members.iter().any(|(other, _)| *other == id) {
            return Err(MembersError::IdTwice(id));
        }
        if let Some((other, _)) = members.iter().find(|(_, other)| *other == address) {
            return Err(MembersError::AddressTwice { address, ids: [*other, id] });
        }

        members.push((id, address));
    }

    if members.is_empty() { Err(MembersError::Empty) } else { Ok(members) }
}

fn parse_id(text: &str) -> Result<u64, MembersError> {
    let id = text.parse().ok().filter(|id| *id > 0);
    id.ok_or_else(|| MembersError::Id(text.to_owned()))
}

/// The error for a string that is not a valid member list.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MembersError {
    /// The list has no member.
    #[error("the member list is empty: expected 1=HOST:PORT,2=HOST:PORT,...")]
    Empty,
    /// The text before `=` is not an id.
    #[error("invalid node id {0:?}: expected a number, 1 or greater")]
    Id(String),
    /// An address is invalid.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// Two members have this id.
    #[error("the id {0} is given twice: every member needs its own")]
    IdTwice(u64),
    /// Two members have the same address.
    #[error(
        "nodes {} and {} have the same address {address}: every member needs its own",
        .ids[0],
        .ids[1]
    )]
    AddressTwice {
        /// The address.
        address: Address,
        /// The ids of the two members.
        ids: [u64; 2],
    },
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::{Config, RngSeed};

    use super::*;

    #[test]
    fn members_keep_the_order_of_the_list() {
        let members = members("2=b:2, 1 = [::1]:1,").unwrap();
        let texts: Vec<_> = members.iter().map(|(id, at)| format!("{id}={at}")).collect();
        assert_eq!(texts, ["2=b:2", "1=[::1]:1"]);
    }

    #[test]
    fn an_invalid_list_is_refused_with_the_value() {
        let bad = [
            (" , ", "list is empty"),
            ("1=a", "no port"),
            ("0=a:1", "\"0\""),
            ("x=a:1", "\"x\""),
            ("1=a:1,1=b:1", "id 1 is given twice"),
            ("2=a:1,b:1", "id 2 is given twice"),
            ("a:1,a:1", "nodes 1 and 2 have the same address a:1"),
        ];

        for (list, part) in bad {
            let error = members(list).expect_err(list).to_string();
            assert!(error.contains(part), "{list}: {error}");
        }
    }

    proptest! {
        #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), ..Config::default() })]

        #[test]
        fn any_list_is_rejected_or_written_back(
            list in r"(([0-9]{0,2} ?=)?(http://)?(\[::1\]|[aé:/ \[]{1,2}):\+?[0-9]{0,5}/?,){0,3}",
        ) {
            if let Ok(parsed) = members(&list) {
                let texts: Vec<_> = parsed.iter().map(|(id, at)| format!("{id}={at}")).collect();
                prop_assert_eq!(members(&texts.join(",")), Ok(parsed));
            }
        }
    }
}

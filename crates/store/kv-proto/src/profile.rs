//! How members appear in etcd's API. Since feature level 5.
//!
//! etcd's installers compare these strings with what they have configured, so they are kept exactly
//! as given. Nodes never use them to connect.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::error::RpcError;
use crate::table;

/// The name and the URLs of a member. The order of the fields is the wire format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberProfile {
    /// Empty for a member that has not started yet.
    pub name: String,
    /// Where other members reach it.
    pub peer_urls: Vec<String>,
    /// Where clients reach it.
    pub client_urls: Vec<String>,
}

impl MemberProfile {
    /// Creates a profile.
    pub const fn new(name: String, peer_urls: Vec<String>, client_urls: Vec<String>) -> Self {
        Self { name, peer_urls, client_urls }
    }
}

/// The profiles of the members that have one, by their IDs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberProfiles(pub BTreeMap<u64, MemberProfile>);

impl MemberProfiles {
    /// Encodes the profiles. An empty set encodes to no bytes.
    ///
    /// # Errors
    ///
    /// Fails if they exceed the codec's limit.
    pub fn encode(&self) -> Result<Vec<u8>, RpcError> {
        table::encode(self)
    }

    /// Decodes the profiles. Returns `None` if the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        table::decode(bytes)
    }
}

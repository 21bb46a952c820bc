//! The names and addresses of a source's members.

use addresses::Address;
use kv_client::kv_proto::standby::{SourceCluster, SourceMember};

/// Returns every URL at which clients are known to reach the source, the members' own ones first.
pub(crate) fn urls_of(source: &SourceCluster) -> impl Iterator<Item = &String> {
    own_urls_of(source).chain(&source.endpoints)
}

/// Returns the URLs that the members advertise.
pub(crate) fn own_urls_of(source: &SourceCluster) -> impl Iterator<Item = &String> {
    source.members.iter().flat_map(|member| &member.client_urls)
}

pub(crate) fn name_of(member: &SourceMember) -> String {
    if member.name.is_empty() { format!("{:x}", member.id) } else { member.name.clone() }
}

/// Returns whether `word` is the name of a member, or its ID as `etcdctl` prints it.
pub(crate) fn is_named(member: &SourceMember, word: &str) -> bool {
    word == name_of(member) || word == format!("{:x}", member.id)
}

pub(crate) fn address_of(url: &str) -> Option<Address> {
    let (_, address) = url.split_once("://")?;
    address.trim_end_matches('/').parse().ok()
}

//! [`members_of_log`]: the members of a cluster, as etcd 3.5 and earlier keep them.
//!
//! Those releases write a list into the database too, but do not keep it current. The one that
//! counts is in the newest `.snap` file, followed by the changes in the log. The log also has
//! changes that etcd rejected when it applied them, so the same checks are repeated here.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use prost::Message;
use serde_json::Value;

use crate::member::Member;
use crate::messages::{ConfChange, Entry, InternalRequest, Publication};
use crate::reader::ReadError;
use crate::v2_store::{self, newest_snapshot};
use crate::wal::{self, Record, WalSummary};

/// The types of `raftpb.ConfChange`.
const ADD: u64 = 0;
const REMOVE: u64 = 1;
const UPDATE: u64 = 2;
const ADD_LEARNER: u64 = 3;

/// The limit on learners, which is fixed before etcd 3.6.
const MAX_LEARNERS: usize = 1;

/// Returns the members according to the `.snap` files and the log of a stopped etcd whose database
/// has the entries up to `applied_index`.
///
/// # Errors
///
/// If a file cannot be read, or the files do not have the whole history of the members.
pub fn members_of_log(
    snap_dir: &Path,
    wal_dir: &Path,
    applied_index: u64,
    wal: WalSummary,
) -> Result<Vec<Member>, ReadError> {
    // The log of a restore is complete, and its snapshot lacks the names.
    let snapshot =
        if wal.is_restored { None } else { newest_snapshot(snap_dir, Membership::decode)? };
    let (start, mut membership) = snapshot.unwrap_or_default();

    let mut changes = BTreeMap::new();
    let mut last = start;
    let mut commit = applied_index;
    let mut has_gap = false;
    wal::read_from(wal_dir, start, |record| match record {
        Record::Entry(entry @ Entry { index, .. }) if index > start => {
            has_gap |= index - 1 > last;
            last = index;

            // A later leader may overwrite entries: discard the changes from this index on.
            changes.split_off(&index);
            changes.extend(Change::of(&entry).map(|change| (index, change)));
        }
        Record::HardState(state) => commit = commit.max(state.commit),
        _ => {}
    })?;
    if has_gap || last < applied_index {
        return Err(ReadError::Damaged("entries are missing after the newest valid .snap file"));
    }

    for (_, change) in changes.into_iter().take_while(|(index, _)| *index <= commit) {
        let applied = membership.apply(change);
        applied.ok_or(ReadError::Damaged("the log contradicts the list of members"))?;
    }
    Ok(membership.members.into_values().collect())
}

/// What a log entry does to one member.
struct Change {
    id: u64,
    /// `None` if the action could not be decoded.
    action: Option<Action>,
}

enum Action {
    Add(Member),
    Promote,
    Remove,
    Update { peer_urls: Vec<String> },
    Publish { name: String, client_urls: Vec<String> },
}

impl Change {
    /// Returns `None` for an entry that does not concern a member.
    fn of(entry: &Entry) -> Option<Self> {
        if entry.changes_members() {
            return Some(Self::of_conf_change(&entry.data));
        }

        match InternalRequest::decode(&*entry.data).ok()?.publication {
            Some(publication) => Some(Self::of_publication(publication)),
            None => Self::of_v2_request(&entry.data),
        }
    }

    fn of_conf_change(data: &[u8]) -> Self {
        match ConfChange::decode(data) {
            Ok(it) => Self { id: it.member_id, action: Action::of_change(it.kind, &it.context) },
            Err(_) => Self { id: 0, action: None },
        }
    }

    /// Converts the request with which a member of etcd 3.6 publishes its name and client URLs.
    fn of_publication(publication: Publication) -> Self {
        let text = |bytes: &Vec<u8>| String::from_utf8_lossy(bytes).into_owned();
        let attributes = publication.attributes.unwrap_or_default();
        let name = text(&attributes.name);
        let client_urls = attributes.client_urls.iter().map(text).collect();

        Self { id: publication.member_id, action: Some(Action::Publish { name, client_urls }) }
    }

    /// Decodes the publication of etcd 3.5 and earlier, which is a `PUT` of the v2 API.
    fn of_v2_request(data: &[u8]) -> Option<Self> {
        let request = v2_store::write_request(data).filter(|it| it.method == b"PUT")?;
        let path = str::from_utf8(&request.path).ok()?;
        let id = hexadecimal(path.strip_prefix("/0/members/")?.strip_suffix("/attributes")?)?;

        let published = serde_json::from_slice(&request.value).ok();
        let member = published.and_then(|it| Member::of_parts(id, &Value::Null, &it));
        let action =
            member.map(|it| Action::Publish { name: it.name, client_urls: it.client_urls });
        Some(Self { id, action })
    }
}

impl Action {
    fn of_change(kind: u64, context: &[u8]) -> Option<Self> {
        let is_promotion =
            || serde_json::from_slice::<Value>(context).is_ok_and(|it| it["isPromote"] == true);
        match kind {
            ADD | ADD_LEARNER if is_promotion() => Some(Self::Promote),
            ADD | ADD_LEARNER => Member::decode(context).map(Self::Add),
            REMOVE => Some(Self::Remove),
            UPDATE => Member::decode(context).map(|it| Self::Update { peer_urls: it.peer_urls }),
            _ => None,
        }
    }
}

#[derive(Default)]
struct Membership {
    members: BTreeMap<u64, Member>,
    removed: BTreeSet<u64>,
}

impl Membership {
    /// Decodes the tree of the v2 store.
    fn decode(store: &[u8]) -> Option<Self> {
        let store: Value = serde_json::from_slice(store).ok()?;
        let cluster = &store["Root"]["Children"]["0"]["Children"];

        let members = cluster["members"]["Children"].as_object()?.iter().map(|(id, node)| {
            let part =
                |name: &str| serde_json::from_str(node["Children"][name]["Value"].as_str()?).ok();
            let id = hexadecimal(id)?;
            let published = part("attributes").unwrap_or_default();
            Some((id, Member::of_parts(id, &part("raftAttributes")?, &published)?))
        });

        let removed = cluster["removed_members"]["Children"].as_object().into_iter().flatten();
        let removed = removed.map(|(id, _)| hexadecimal(id)).collect::<Option<_>>()?;
        Some(Self { members: members.collect::<Option<_>>()?, removed })
    }

    /// Applies a change as etcd did. Returns `None` if etcd must have had a different list.
    fn apply(&mut self, Change { id, action }: Change) -> Option<()> {
        let others = || self.members.values().filter(|other| other.id != id);
        let is_taken =
            |urls: &[String]| others().flat_map(|it| &it.peer_urls).any(|it| urls.contains(it));
        let learners = others().filter(|other| other.is_learner).count();

        match action? {
            // etcd rejects a removed id, a peer URL that is in use, and too many learners.
            _ if self.removed.contains(&id) => {}
            Action::Add(Member { peer_urls, .. }) | Action::Update { peer_urls }
                if is_taken(&peer_urls) => {}
            Action::Add(member) if member.is_learner && learners >= MAX_LEARNERS => {}

            Action::Add(member) => _ = self.members.entry(id).or_insert(member),
            Action::Remove => self.removed.extend(self.members.remove(&id).map(|it| it.id)),
            Action::Update { peer_urls } => {
                self.members.entry(id).and_modify(|member| member.peer_urls = peer_urls);
            }
            // etcd proposes promotions and publications only for an existing member.
            Action::Promote => self.members.get_mut(&id)?.is_learner = false,
            Action::Publish { name, client_urls } => {
                let member = self.members.get_mut(&id)?;
                member.name = name;
                member.client_urls = client_urls;
            }
        }
        Some(())
    }
}

fn hexadecimal(id: &str) -> Option<u64> {
    u64::from_str_radix(id, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(id: u64, url: &str, is_learner: bool) -> Change {
        let member = Member {
            id,
            name: String::new(),
            peer_urls: vec![url.to_owned()],
            client_urls: Vec::new(),
            is_learner,
        };
        Change { id, action: Some(Action::Add(member)) }
    }

    #[test]
    fn changes_that_etcd_rejects_have_no_effect() {
        let mut membership = Membership::default();
        let update = |id, url: &str| Change {
            id,
            action: Some(Action::Update { peer_urls: vec![url.into()] }),
        };
        let remove = |id| Change { id, action: Some(Action::Remove) };
        let accepted = [add(1, "a", false), add(2, "b", true), add(3, "c", false), remove(3)];
        let rejected = [
            add(3, "c", false),
            add(1, "d", false),
            add(4, "a", false),
            add(5, "e", true),
            update(2, "a"),
            update(6, "f"),
            remove(7),
        ];

        for change in accepted.into_iter().chain(rejected).chain([add(7, "g", false)]) {
            membership.apply(change).unwrap();
        }

        let members = membership.members.values().map(|it| (it.id, &*it.peer_urls[0]));
        assert_eq!(members.collect::<Vec<_>>(), [(1, "a"), (2, "b"), (7, "g")]);

        // A later release may have accepted the second learner.
        assert_eq!(membership.apply(Change { id: 5, action: Some(Action::Promote) }), None);
    }
}

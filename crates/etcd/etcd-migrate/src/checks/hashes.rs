//! Whether the members of the source agree with each other.
//!
//! The mirror reads one member at a time. If that member has silently lost writes, the standby
//! equals it, and lacks those writes too.
//!
//! Hashes are quick, but stall a large member. Where they give no result, each member is compared
//! with the standby, page by page.

use std::{panic, thread};

use etcd_messages::{HashKVRequest, HashKVResponse};
use kv_client::Client;
use kv_client::kv_proto::standby::Phase;

use super::source::Member;
use super::{Check, Concern, SourceView, StandbyView};
use crate::grpc::Status;
use crate::{Error, Result, compare, survey, writer};

/// A compaction between two members' hashes makes them incomparable, so there are several attempts.
const ATTEMPTS: [Target; 3] = [Target::Agreed, Target::Latest, Target::Agreed];

/// A member of etcd applies no writes while it computes a hash. With 200 MB that are not cached,
/// that has taken five seconds, and has cost clients their locks.
const MAX_HASHED_BYTES: i64 = 64 << 20;

/// The revision that is hashed.
#[derive(Clone, Copy)]
enum Target {
    Agreed,
    /// For a quiet store. If that was compacted at its revision, a member responds to a request for
    /// that number from a cache, with the compaction before, unless the member has restarted.
    Latest,
}

enum Outcome {
    Equal,
    /// With the evidence.
    Different(String),
    Incomparable,
    /// Only the revisions were compared.
    TooLarge,
}

pub(super) fn compare(source: &mut SourceView, standby: Option<&StandbyView>) -> Vec<Concern> {
    let mut concerns = Vec::new();
    if source.members.len() > 1 {
        concerns.extend(compare_members(&mut source.members, standby));
    }

    // Such a member stops a switch anyway, until the operator states that it is down.
    if !source.missing.is_empty() {
        concerns.push(Check::Hashes.warning(format!(
            "these members of etcd do not respond at their client URLs, so their keys were not \
             compared with those of the others: {}",
            source.missing.join(", ")
        )));
    }
    concerns
}

fn compare_members(members: &mut [Member], standby: Option<&StandbyView>) -> Option<Concern> {
    let outcome = match (compare_hashes(members), standby) {
        // An interrupted switch has passed this check, and its mirror is idle.
        (Ok(Outcome::Incomparable | Outcome::TooLarge), Some(standby))
            if standby.state.phase != Phase::Mirroring =>
        {
            return None;
        }
        (Ok(Outcome::Incomparable | Outcome::TooLarge), Some(standby)) => {
            compare_keys(members, &standby.client)
        }
        (outcome, _) => outcome,
    };

    match outcome {
        Ok(Outcome::Equal) => None,
        Ok(Outcome::Different(evidence)) => Some(Check::Hashes.failure(format!(
            "the members of etcd disagree, so a standby may lack writes: {evidence}. Replace the \
             wrong member, and then mirror etcd into a new standby"
        ))),
        Ok(Outcome::Incomparable | Outcome::TooLarge) => Some(Check::Hashes.warning(
            "the keys of etcd's members cannot be compared without a standby, because etcd is \
             large or compacts often: 'kv-cli migrate switch --dry-run' compares them",
        )),
        Err(error) => Some(Check::Hashes.failure(format!(
            "cannot compare the members of etcd: {error}; try again, or run 'etcdctl endpoint \
             hashkv --cluster'"
        ))),
    }
}

fn compare_keys(members: &mut [Member], standby: &Client) -> Result<Outcome> {
    let evidence_of = |member: &mut Member, mut client: Client| -> Result<Option<String>> {
        let found = compare::while_following(&mut client, &mut member.etcd)?;
        expect_member(member.etcd.header()?.member_id, member)?;

        Ok(found.examples.first().map(|(key, _)| {
            let key = survey::key_text(key);
            format!(
                "{} differs from the standby in {} keys, such as {key}",
                member.name, found.count
            )
        }))
    };

    // Each comparison leaves its member idle for half of the time, so they can run together.
    let evidence = thread::scope(|scope| {
        let mut threads = Vec::new();
        for member in members {
            let client = writer::duplicate(standby)?;
            threads.push(scope.spawn(move || evidence_of(member, client)));
        }

        let results =
            threads.into_iter().map(|it| it.join().unwrap_or_else(|why| panic::resume_unwind(why)));
        results.filter_map(Result::transpose).collect::<Result<Vec<_>>>()
    })?;
    Ok(if evidence.is_empty() { Outcome::Equal } else { Outcome::Different(evidence.join("; ")) })
}

fn compare_hashes(members: &mut [Member]) -> Result<Outcome> {
    for target in ATTEMPTS {
        let outcome = attempt(members, target)?;
        if !matches!(outcome, Outcome::Incomparable) {
            return Ok(outcome);
        }
    }
    Ok(Outcome::Incomparable)
}

fn attempt(members: &mut [Member], target: Target) -> Result<Outcome> {
    let mut revision = 0;
    for member in &mut *members {
        revision = revision.max(member.etcd.header()?.revision);
    }

    // These reads are linearizable, so a member that is still behind has lost revisions for good.
    for member in &mut *members {
        let reached = member.etcd.header()?.revision;
        if reached < revision {
            return Ok(Outcome::Different(format!(
                "{} is at revision {reached} after another member has reached {revision}",
                member.name
            )));
        }
    }

    for member in &mut *members {
        if member.etcd.status()?.db_size_in_use > MAX_HASHED_BYTES {
            return Ok(Outcome::TooLarge);
        }
    }

    let asked = match target {
        Target::Agreed => revision,
        Target::Latest => 0,
    };

    // A member cannot commit to its database while it computes a hash, so they take turns.
    let mut hashes = Vec::new();
    for member in members {
        let Some(response) = hash_of(member, asked)? else { return Ok(Outcome::Incomparable) };
        let revision = match target {
            Target::Agreed => revision,
            Target::Latest => response.header.unwrap_or_default().revision,
        };
        let span = (response.compact_revision, revision);
        hashes.push(Hash { member: &member.name, value: response.hash, span });
    }
    Ok(judge(&hashes))
}

/// Returns `None` if the revision has been compacted.
fn hash_of(member: &mut Member, revision: i64) -> Result<Option<HashKVResponse>> {
    let request = HashKVRequest { revision };
    let response: HashKVResponse = match member.etcd.call("Maintenance/HashKV", &request) {
        Ok(response) => response,
        Err(Status { code: Status::OUT_OF_RANGE, .. }) => return Ok(None),
        Err(status) => return Err(member.etcd.failed(&status)),
    };

    expect_member(response.header.as_ref().map_or(member.id, |it| it.member_id), member)?;
    Ok(Some(response))
}

fn expect_member(responder: u64, member: &Member) -> Result<()> {
    if responder == member.id {
        return Ok(());
    }
    Err(Error::other(format!("the URL of {} leads to several members", member.name)))
}

struct Hash<'a> {
    member: &'a str,
    value: u32,
    /// etcd's hash covers the history from the compacted revision to the hashed one.
    span: (i64, i64),
}

fn judge(hashes: &[Hash<'_>]) -> Outcome {
    for hash in hashes {
        let comparable = hashes.iter().filter(|other| other.span == hash.span);
        if comparable.clone().any(|other| other.value != hash.value) {
            let list: Vec<_> =
                comparable.map(|it| format!("{} has {}", it.member, it.value)).collect();
            let (_, revision) = hash.span;
            let list = list.join(", ");
            return Outcome::Different(format!("of the hashes at revision {revision}, {list}"));
        }
    }

    let is_complete = hashes.iter().all(|hash| hash.span == hashes[0].span);
    if is_complete { Outcome::Equal } else { Outcome::Incomparable }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(hashes: [(u32, i64); 3]) -> Outcome {
        let hash = |(value, compacted)| Hash { member: "m", value, span: (compacted, 9) };
        judge(&hashes.map(hash))
    }

    #[test]
    fn hashes_differ_only_at_equal_compaction_revisions() {
        assert!(matches!(outcome([(1, 5), (1, 5), (1, 5)]), Outcome::Equal));
        assert!(matches!(outcome([(1, 5), (1, 5), (2, 5)]), Outcome::Different(_)));
        assert!(matches!(outcome([(1, 5), (1, 5), (2, 7)]), Outcome::Incomparable));
        assert!(matches!(outcome([(3, 7), (1, 5), (2, 5)]), Outcome::Different(_)));
    }
}

//! [`decide`]: what a member of a stopped etcd does next, given what the others respond.
//!
//! Any member that has run may have the last write, so a takeover needs all of them. A directory
//! that was just restored has no write that another one lacks, so a majority of those is enough.
//! They never give way to the cluster that the restore is meant to replace.
//!
//! A restored member joins only a cluster that began with the same snapshot, and has never met it.
//!
//! Two majorities could choose different members, so the chosen one asks again before it converts.
//! Both may still convert if they cannot reach each other, or if the first crashes right after its
//! conversion. Only one gets a majority, and the operator must remove `member/` of the other.
//!
//! The decision uses etcd's log to detect a write that may have been acknowledged and is in no
//! database: one that a majority has logged, while some member has crashed. etcd removes a
//! preallocated `.tmp` file when it closes its log, which tells a shutdown from a crash.

use etcd_file::Member;
use raft_core::NodeId;
use raft_net_tcp::Roster;

use super::offer::Offer;

/// What is at the address of a member.
#[derive(Clone, Debug)]
pub(super) enum Found {
    Etcd,
    Offer(Offer),
    Running(Roster),
    /// A node that is opening its data directory.
    Starting,
    /// No member, for this reason.
    Nothing(String),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Get the state from the cluster that this running node describes.
    Join(Roster),
    /// Convert the database, unless another member claims that too.
    Convert,
    /// Ask again later, for this reason.
    Wait(String),
}

/// Returns the timeline of a cluster that begins with this offer. After a restore, its upper half
/// identifies the snapshot, so that a late member can tell whether its own is in effect.
pub(super) fn timeline(offer: &Offer, random: u64) -> u64 {
    match offer.fingerprint {
        0 => random,
        fingerprint => u64::from(fingerprint) << 32 | random >> 32,
    }
}

/// `found` has each other member with its address. `callers` are nodes that have called this one:
/// they may have joined later, so that etcd's files do not know them.
///
/// # Errors
///
/// A message for the operator, if waiting cannot help.
pub(super) fn decide(
    members: &[Member],
    own: &Offer,
    found: &[(&Member, String, Found)],
    callers: &[Roster],
) -> Result<Step, String> {
    let running = found.iter().filter_map(|(.., found)| match found {
        Found::Running(roster) => Some(roster),
        _ => None,
    });
    let running: Vec<_> = running.chain(callers).collect();

    // Sort the members into those that have made an offer, and those that are missing.
    let mut offers = vec![*own];
    let mut missing = Vec::new();
    let mut busy = None;
    for (member, address, found) in found {
        let who = format!("{} at {address}", name(member));
        let why = match found {
            Found::Etcd => {
                return Err(format!(
                    "{who} still runs etcd, and the two cannot be in one cluster: stop etcd on all \
                     members first. Nothing was changed"
                ));
            }
            Found::Offer(offer) if own.wal.is_restored && !offer.wal.is_restored => {
                "has not been restored".into()
            }
            Found::Offer(offer) if offer.wal.cluster_id != own.wal.cluster_id => {
                return Err(format!(
                    "{who} has the data of cluster {:x}, and this member that of {:x}: give all \
                     members the directories of one cluster, or restore one snapshot with the same \
                     flags",
                    offer.wal.cluster_id, own.wal.cluster_id
                ));
            }
            Found::Offer(offer) if offer.wal.member_id != member.id => {
                format!("has the directory of member {:x}", offer.wal.member_id)
            }
            Found::Offer(offer) => {
                offers.push(*offer);
                if offer.claims && busy.is_none() {
                    busy = Some(format!("{who} is converting its database"));
                }
                continue;
            }
            Found::Starting => {
                busy = Some(format!("{who} is starting"));
                continue;
            }
            Found::Running(roster) => objection(own, roster, &running).unwrap_or_default().into(),
            Found::Nothing(why) => why.clone(),
        };

        // A member without a name has never served, so it has acknowledged no write.
        if !member.name.is_empty() {
            missing.push(format!("{who} {why}"));
        }
    }

    // Another member may have taken over already, or be about to.
    if let Some(roster) = running.iter().find(|it| objection(own, it, &running).is_none()) {
        return Ok(Step::Join((*roster).clone()));
    }
    let wait = |why: String| Ok(Step::Wait(why));
    if let Some(why) = busy {
        return wait(format!("the takeover is under way: {why}"));
    }

    // A takeover needs all members, or a majority that was restored.
    let voters = members.iter().filter(|member| !member.is_learner).count();
    let is_majority_restored = 2 * offers.iter().filter(|it| it.wal.is_restored).count() > voters;
    let missing = missing.join("; ");
    match (own.wal.is_restored, is_majority_restored) {
        (true, false) => {
            return wait(format!(
                "this member was restored from a snapshot, and waits for a majority with the same \
                 one: {missing}. To discard the restore instead, remove the directory member"
            ));
        }
        (false, true) => return wait("a majority of the members was restored".into()),
        (false, false) if !missing.is_empty() => {
            return wait(format!(
                "the takeover waits for all members: {missing}. If one no longer exists, restore \
                 a snapshot, and start on that"
            ));
        }
        _ => {}
    }

    let chosen = choose(members, &offers)?;
    if chosen.id == own.wal.member_id {
        return Ok(Step::Convert);
    }
    wait(format!("the takeover is under way: {} has the most recent database", name(chosen)))
}

fn name(member: &Member) -> String {
    match &*member.name {
        "" => format!("member {:x}", member.id),
        name => name.escape_debug().to_string(),
    }
}

/// Returns why this member must not get its state from the cluster of `roster`.
fn objection(own: &Offer, roster: &Roster, running: &[&Roster]) -> Option<&'static str> {
    let id = NodeId::new(own.wal.member_id);
    // A restore gives the same ids every time, also with the same snapshot.
    let has_met = |other: &&Roster| {
        other.timeline == roster.timeline && other.peer(id).is_some_and(|it| it.was_met)
    };
    let is_of_snapshot = roster.timeline.is_some_and(|it| it >> 32 == u64::from(own.fingerprint));

    if own.wal.is_restored && (!is_of_snapshot || running.iter().any(has_met)) {
        Some("runs a cluster that does not come from this restore")
    } else if roster.cluster_id != own.wal.cluster_id {
        Some("runs another cluster: it has lost etcd's data, or was recovered since")
    } else if roster.peer(id).is_none() {
        Some("does not list this member: move this data directory aside, and add it again")
    } else {
        None
    }
}

/// Returns the voter that has applied the most.
///
/// # Errors
///
/// A message for the operator, if that member may lack a write that etcd has acknowledged.
fn choose<'m>(members: &'m [Member], offers: &[Offer]) -> Result<&'m Member, String> {
    let offer_of = |member: &Member| offers.iter().find(|it| it.wal.member_id == member.id);
    let voters = || members.iter().filter(|member| !member.is_learner);
    let candidates = voters()
        .filter(|member| !member.name.is_empty())
        .filter_map(|member| Some((member, offer_of(member)?)));
    // etcd 3.4 applies a change of leases without saving its index, so the log breaks a tie.
    let best =
        candidates.max_by_key(|(member, it)| (it.applied_index, it.wal.last_unapplied, member.id));
    let (chosen, best) = best.ok_or("etcd lists no voter that has started")?;

    // A restore gives the same cluster id and the same index to any snapshot.
    let differs = |it: &&Offer| {
        let is_other_snapshot =
            it.wal.is_restored && best.wal.is_restored && it.fingerprint != best.fingerprint;
        let has_diverged = it.applied_index == best.applied_index && it.revision != best.revision;
        is_other_snapshot || has_diverged
    };
    if let Some(other) = offers.iter().find(differs) {
        return Err(format!(
            "two members have applied the same entries, but differ (revisions {} and {}): \
             restore the same snapshot on all members",
            other.revision, best.revision
        ));
    }

    // An acknowledged write is in the logs of a majority. The member that acknowledged it has it in
    // its database too, unless that member crashed.
    let is_ahead =
        |it: &&Member| offer_of(it).is_none_or(|it| it.wal.last_unapplied > best.applied_index);
    let is_majority_ahead = 2 * voters().filter(is_ahead).count() > voters().count();
    let crashed = members.iter().find(|it| offer_of(it).is_some_and(|it| !it.wal.is_closed));
    match crashed {
        Some(crashed) if is_majority_ahead => Err(format!(
            "etcd did not shut down cleanly on {}, and its log has writes that no database has \
             yet: start etcd again on all members, or with --force-new-cluster if the others are \
             lost, wait until it serves, and stop it with SIGTERM",
            name(crashed)
        )),
        _ => Ok(chosen),
    }
}

#[cfg(test)]
mod tests {
    use etcd_file::WalSummary;
    use raft_net_tcp::RosterPeer;

    use super::*;

    /// A fourth member is a learner.
    fn members(count: usize) -> Vec<Member> {
        let member = |id| {
            let name = format!("m{id}");
            let peer_urls = Vec::new();
            let client_urls = Vec::new();
            Member { id, name, peer_urls, client_urls, is_learner: id == 4 }
        };
        (1..).take(count).map(member).collect()
    }

    fn offer(member_id: u64, applied_index: u64) -> Offer {
        let wal = WalSummary { member_id, cluster_id: 7, is_closed: true, ..WalSummary::default() };
        Offer { wal, applied_index, revision: applied_index, fingerprint: 0, claims: false }
    }

    fn restored(id: u64, fingerprint: u32) -> Offer {
        let offer = offer(id, 3);
        Offer { wal: WalSummary { is_restored: true, ..offer.wal }, fingerprint, ..offer }
    }

    /// Each state has the applied index, the last unapplied one, and whether etcd has stopped
    /// cleanly.
    fn chosen(states: &[(u64, u64, bool)]) -> Result<u64, String> {
        let offers = (1..).zip(states).map(|(id, &(applied_index, last_unapplied, is_closed))| {
            let offer = offer(id, applied_index);
            Offer { wal: WalSummary { last_unapplied, is_closed, ..offer.wal }, ..offer }
        });
        choose(&members(states.len()), &offers.collect::<Vec<_>>()).map(|member| member.id)
    }

    /// Decides for member 3 of `members`, with what it finds at 1 and 2.
    fn step_among(members: &[Member], own: Offer, found: [Found; 2]) -> String {
        let found = members.iter().zip(found).map(|(member, it)| (member, "host:1".into(), it));
        match decide(members, &own, &found.collect::<Vec<_>>(), &[]) {
            Ok(Step::Join(roster)) => format!("join {}", roster.node_id),
            Ok(Step::Convert) => "convert".into(),
            Ok(Step::Wait(why)) => format!("wait: {why}"),
            Err(why) => format!("reject: {why}"),
        }
    }

    fn step(own: Offer, found: [Found; 2]) -> String {
        step_among(&members(3), own, found)
    }

    fn silent() -> Found {
        Found::Nothing("does not respond".into())
    }

    /// A node whose cluster has begun with `first`.
    fn running(id: u64, first: &Offer, was_met: bool) -> Found {
        let mut roster = Roster::new(NodeId::new(id), "host:1", 7);
        roster.timeline = Some(timeline(first, u64::MAX));
        roster.peers.push(RosterPeer::new(NodeId::new(3), Vec::new()));
        roster.peers[0].was_met = was_met;
        Found::Running(roster)
    }

    #[test]
    fn a_member_without_a_name_is_not_awaited_but_must_not_run_etcd() {
        let mut members = members(3);
        let beside =
            |members: &[_], it| step_among(members, offer(3, 9), [Found::Offer(offer(1, 9)), it]);
        assert!(beside(&members, silent()).contains("waits for all members"));
        members[1].name.clear();
        assert_eq!(beside(&members, silent()), "convert");
        assert!(beside(&members, Found::Etcd).contains("member 2 at host:1 still runs etcd"));
    }

    #[test]
    fn a_restored_majority_converts_once() {
        let own = restored(3, 5);
        let other = restored(1, 5);
        for third in [silent(), Found::Offer(offer(2, 90)), running(2, &offer(2, 90), true)] {
            assert_eq!(step(own, [Found::Offer(other), third.clone()]), "convert");
            assert!(step(own, [silent(), third]).contains("waits for a majority"));
        }
        for third in [Found::Offer(Offer { claims: true, ..restored(2, 5) }), Found::Starting] {
            assert!(step(own, [Found::Offer(other), third]).contains("is under way"));
        }
        let both = [other, restored(2, 5)].map(Found::Offer);
        assert!(step(offer(3, 90), both).contains("a majority of the members was restored"));
    }

    #[test]
    fn a_restored_member_joins_only_the_cluster_of_its_own_restore() {
        let own = restored(3, 5);
        let first = restored(1, 5);
        assert_eq!(step(own, [running(1, &first, false), silent()]), "join n1");
        for earlier in [
            [running(1, &restored(1, 6), false), silent()],
            [running(1, &offer(1, 9), false), silent()],
            [running(1, &first, false), running(2, &first, true)],
        ] {
            assert!(step(own, earlier).contains("does not come from this restore"));
        }
    }

    #[test]
    fn the_voter_with_the_highest_index_is_chosen() {
        assert_eq!(chosen(&[(8, 0, true), (9, 0, true), (7, 0, true)]), Ok(2));
        assert_eq!(chosen(&[(9, 0, true), (9, 0, true), (7, 0, true), (9, 0, true)]), Ok(2));
        assert_eq!(chosen(&[(9, 11, true), (9, 0, true), (9, 0, true)]), Ok(1));
    }

    #[test]
    fn a_log_that_is_ahead_counts_only_if_its_writes_may_have_been_acknowledged() {
        // Another member has applied them, only a minority has them, or nobody has applied them.
        assert_eq!(chosen(&[(5, 9, false), (5, 9, false), (9, 0, true)]), Ok(3));
        assert_eq!(chosen(&[(9, 10, false), (8, 9, false), (8, 9, false)]), Ok(1));
        assert_eq!(chosen(&[(9, 10, true), (8, 10, true), (8, 0, true)]), Ok(1));
        for lossy in [&[(5, 6, false)][..], &[(9, 10, true), (8, 10, true), (8, 0, false)]] {
            assert!(chosen(lossy).unwrap_err().contains("did not shut down cleanly"));
        }
    }

    #[test]
    fn members_that_were_restored_from_different_snapshots_are_rejected() {
        let said = step(restored(3, 5), [Found::Offer(restored(1, 6)), silent()]);
        assert!(said.starts_with("reject") && said.contains("the same snapshot"), "{said}");
    }
}

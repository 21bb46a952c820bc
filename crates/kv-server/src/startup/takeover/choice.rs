//! Chooses the member whose database becomes the state of the cluster.

use etcd_file::Member;

use super::offer::Offer;

/// Returns the voter that has applied the most. `offers` has one from each member that ever ran.
///
/// # Errors
///
/// A sentence, if that member may lack a write that etcd has acknowledged.
pub(super) fn choose<'m>(members: &'m [Member], offers: &[Offer]) -> Result<&'m Member, String> {
    let offer_of = |member: &Member| offers.iter().find(|it| it.wal.member_id == member.id);
    let voters = || members.iter().filter(|member| !member.is_learner);
    let candidates = voters().filter_map(|member| Some((member, offer_of(member)?)));
    // etcd 3.4 applies a change of leases without saving its index, so the log breaks a tie.
    let best =
        candidates.max_by_key(|(member, it)| (it.applied_index, it.wal.last_unapplied, member.id));
    let (chosen, best) = best.ok_or("etcd's database lists no voter that has started")?;
    // A restore gives the same cluster id and the same index to any snapshot.
    let differs =
        |it: &&Offer| it.applied_index == best.applied_index && it.revision != best.revision;
    if let Some(other) = offers.iter().find(differs) {
        return Err(format!(
            "two members have applied the same entries, but are at the revisions {} and {}: \
             restore the same snapshot on all members",
            other.revision, best.revision
        ));
    }
    // An acknowledged write is in the logs of a majority. The member that acknowledged it has it in
    // its database too, unless that member crashed.
    let is_ahead =
        |it: &&Member| offer_of(it).is_none_or(|it| it.wal.last_unapplied > best.applied_index);
    let crashed = members.iter().find(|it| offer_of(it).is_some_and(|it| !it.wal.is_closed));
    match crashed {
        Some(crashed) if 2 * voters().filter(is_ahead).count() > voters().count() => Err(format!(
            "etcd did not shut down cleanly on {}, and its log has writes that no database has \
             yet: start etcd again on all members, wait until it serves, and stop it with SIGTERM",
            crashed.name.escape_debug()
        )),
        _ => Ok(chosen),
    }
}

#[cfg(test)]
mod tests {
    use etcd_file::WalSummary;

    use super::*;

    /// Each state has the applied index, the last unapplied one, and whether etcd has stopped
    /// cleanly. A fourth member is a learner.
    fn chosen(states: &[(u64, u64, bool)]) -> Result<u64, String> {
        let (mut members, mut offers) = (Vec::new(), Vec::new());
        for (id, &(applied_index, last_unapplied, is_closed)) in (1..).zip(states) {
            let (name, peer_urls, client_urls) = (format!("m{id}"), Vec::new(), Vec::new());
            members.push(Member { id, name, peer_urls, client_urls, is_learner: id == 4 });
            let wal = WalSummary { member_id: id, cluster_id: 7, last_unapplied, is_closed };
            let revision = if applied_index == 3 { id } else { applied_index };
            offers.push(Offer { wal, applied_index, revision });
        }
        choose(&members, &offers).map(|member| member.id)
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
        assert!(chosen(&[(3, 0, true); 3]).unwrap_err().contains("the same snapshot"));
    }
}

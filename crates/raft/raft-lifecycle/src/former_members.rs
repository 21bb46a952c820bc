//! [`FormerMembers`]: lets emptied members find out that their cluster is gone.
//!
//! A node that knows that it was a member does not bootstrap. If all members are emptied one after
//! the other, the last one shows that to the first ones, which would then wait for ever. So a node
//! forgets its cluster when all other members respond in one round that they are empty.
//!
//! Forgetting is not bootstrapping. No founder bootstraps while another member still responds as
//! [emptied](Response::Emptied), so none is left behind with its memory of the old cluster.
//!
//! Flags never replace the stored member list, because a member that was added later may have the
//! data.
//!
//! A node keeps waiting if it has no list, if a member has no address of its own, or if any member
//! has `--rejoin` or `--auto-rejoin=false`.

use std::collections::BTreeSet;
use std::fmt;

use raft_core::{Index, Position, Term};

use crate::intent::Intent;
use crate::marks::Former;
use crate::roster::Roster;
use crate::survey::{Response, Survey};

/// The newest member list that an emptied node has seen of its cluster, including the learners. It
/// displays as the contents of its file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FormerMembers {
    cluster_id: u64,
    timeline: Option<u64>,
    /// The last entry of the member that has reported the list.
    last: Position,
    /// Every address at which a member may be. An empty one is unknown, and never responds.
    addresses: BTreeSet<String>,
}

impl FormerMembers {
    /// Reads the contents of the file. Returns `None` if they are damaged.
    pub fn parse(text: &str) -> Option<Self> {
        let hex = |word| u64::from_str_radix(word, 16).ok();
        let mut lines = text.lines();
        let header: Vec<_> = lines.next()?.split(' ').collect();
        let [cluster_id, timeline, term, index, count] = header[..] else { return None };

        let members = Self {
            cluster_id: hex(cluster_id)?,
            timeline: hex(timeline),
            last: Position::new(Term::new(hex(term)?), Index::new(hex(index)?)),
            addresses: lines.map(str::to_owned).collect(),
        };
        // A lost line could be the member that has the data.
        (members.addresses.len() as u64 == hex(count)?).then_some(members)
    }

    /// Returns the list that replaces the `stored` one, if the survey has a newer one.
    pub(crate) fn newer(former: &Former, stored: Option<&Self>, survey: &Survey) -> Option<Self> {
        let lists = survey.latest().filter_map(|(_, response, _)| match response {
            // A node without entries only repeats what it was told when it started.
            Response::Running(roster) if last_of(roster) != Position::ORIGIN => {
                Some(Self::of(roster))
            }
            _ => None,
        });
        let newest = lists.filter(|it| it.is_of(former)).max_by_key(|it| it.last)?;

        // A waiting node must not write to its disk for every entry of a busy cluster.
        let is_news = stored.filter(|it| it.is_of(former)).is_none_or(|stored| {
            newest.last >= stored.last && newest.addresses != stored.addresses
        });
        is_news.then_some(newest)
    }

    fn of(roster: &Roster) -> Self {
        let mut addresses = BTreeSet::from([roster.address.clone()]);
        for peer in &roster.peers {
            let known = addresses.len();
            addresses.extend(peer.addresses.iter().filter(|it| peer.is_at(it)).cloned());

            // The member has no address, or shares it with one that cannot respond for both.
            if addresses.len() == known {
                addresses.insert(String::new());
            }
        }

        let Roster { cluster_id, timeline, .. } = *roster;
        Self { cluster_id, timeline, last: last_of(roster), addresses }
    }

    pub(crate) fn is_of(&self, former: &Former) -> bool {
        (self.cluster_id, self.timeline) == (former.cluster_id, former.timeline)
    }

    pub(crate) fn addresses(&self) -> &BTreeSet<String> {
        &self.addresses
    }

    /// Returns true if every other member has responded in the last round that it is empty.
    pub(crate) fn are_all_empty(&self, intent: &Intent, survey: &Survey) -> bool {
        let mut others = self.addresses.iter().filter(|it| Some(*it) != intent.address.as_ref());
        others.all(|address| match survey.current.get(address) {
            Some(Response::New { .. } | Response::Emptied) => true,
            // A founder that waits for its first leader.
            Some(Response::Running(it)) => !it.has_history() && it.last == Some(Position::ORIGIN),
            _ => false,
        })
    }
}

/// Returns the roster's last log position, or else its applied one. A member list counts as soon as
/// its entry is in the log.
fn last_of(roster: &Roster) -> Position {
    roster.last.unwrap_or(roster.applied)
}

impl fmt::Display for FormerMembers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster_id, timeline, last, addresses } = self;
        let timeline = timeline.map_or_else(|| "-".to_owned(), |it| format!("{it:x}"));

        write!(f, "{cluster_id:x} {timeline} ")?;
        writeln!(f, "{:x} {:x} {:x}", last.term.get(), last.index.get(), addresses.len())?;
        addresses.iter().try_for_each(|address| writeln!(f, "{address}"))
    }
}

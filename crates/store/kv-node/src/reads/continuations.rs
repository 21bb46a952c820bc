//! [`Continuations`]: pins the revision of a native client's list from one page to the next.
//!
//! The native protocol has no cursors: a client continues at the `next_key` and the revision of its
//! last page. So the node remembers these for each incomplete page, and serves exactly that request
//! even if the revision was compacted in between. Any other read of that revision fails as usual.
//!
//! The gateway holds a pin only for the duration of a call. A client of etcd that requests pages by
//! itself gets none, as in etcd.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use kv_proto::{Range, Revision};
use kv_store::Pin;
use raft_core::Time;

/// How long the rest of a list stays readable if the node has ended the page. The client may be
/// writing megabytes to a slow pipe.
const LONG_LIFETIME: Duration = Duration::from_mins(10);

/// How long the rest stays readable if the client's own limit has ended the page, after which most
/// clients want no more. A page that was served can be retried for as long.
const SHORT_LIFETIME: Duration = Duration::from_secs(30);

/// The maximum number of remembered pages. Beyond it, the next one to expire is forgotten.
const MAX_PAGES: usize = 1024;

/// The requests for the next pages of lists.
#[derive(Debug, Default)]
pub(super) struct Continuations(HashMap<NextPage, Expected>);

#[derive(Debug)]
struct Expected {
    pin: Arc<Pin>,
    expires_at: Time,
    /// The clients that have not requested the page yet. In a quiet cluster, lists coincide.
    clients: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct NextPage {
    revision: Revision,
    key: Vec<u8>,
    range_end: Vec<u8>,
}

/// Whose limit has ended a page.
#[derive(Clone, Copy, Debug)]
pub(super) enum EndedBy {
    Node,
    Client,
}

impl Continuations {
    /// Returns the pin of the list that `range` continues, if it does.
    pub(super) fn pin_of(&self, range: &Range) -> Option<Arc<Pin>> {
        self.0.get(&NextPage::of(range)?).map(|page| Arc::clone(&page.pin))
    }

    /// Notes that a client has got its page. Once all have, the page stays only for retries.
    pub(super) fn served(&mut self, range: &Range, now: Time) {
        let Some(page) = NextPage::of(range).and_then(|page| self.0.get_mut(&page)) else { return };
        page.clients = page.clients.saturating_sub(1);
        if page.clients == 0 {
            page.expires_at = now + SHORT_LIFETIME;
        }
    }

    /// Keeps `pin` for the request `rest`, which names its revision.
    pub(super) fn expect(&mut self, rest: &Range, pin: Arc<Pin>, ended_by: EndedBy, now: Time) {
        let Some(page) = NextPage::of(rest) else { return };
        let lifetime = match ended_by {
            EndedBy::Node => LONG_LIFETIME,
            EndedBy::Client => SHORT_LIFETIME,
        };

        let page = self.0.entry(page).or_insert(Expected { pin, expires_at: now, clients: 0 });
        page.expires_at = page.expires_at.max(now + lifetime);
        page.clients += 1;

        if self.0.len() > MAX_PAGES
            && let Some((first, _)) = self.0.iter().min_by_key(|(_, page)| page.expires_at)
        {
            self.0.remove(&first.clone());
        }
    }

    /// Drops the pins of clients that have not continued.
    pub(super) fn expire(&mut self, now: Time) {
        self.0.retain(|_, page| now < page.expires_at);
    }
}

impl NextPage {
    fn of(range: &Range) -> Option<Self> {
        let revision = range.options.revision.filter(|_| !range.range_end.is_empty())?;
        Some(Self { revision, key: range.key.clone(), range_end: range.range_end.clone() })
    }
}

#[cfg(test)]
mod tests {
    use kv_store::Pins;

    use super::*;

    fn page(revision: u64) -> Range {
        let mut range = Range::prefix(b"key");
        range.options.revision = Some(Revision::new(revision));
        range
    }

    #[test]
    fn a_long_list_outlasts_a_flood_of_short_ones_and_every_pin_expires() {
        let mut pages = Continuations::default();
        let now = Time::ZERO;
        let pin = Arc::new(Pins::default().pin());
        pages.expect(&page(0), Arc::clone(&pin), EndedBy::Node, now);
        for revision in 1..=2 * MAX_PAGES as u64 {
            pages.expect(&page(revision), Arc::clone(&pin), EndedBy::Client, now);
        }

        assert_eq!(pages.0.len(), MAX_PAGES);
        pages.expire(now + SHORT_LIFETIME);
        assert!(pages.0.len() == 1 && pages.pin_of(&page(0)).is_some());
        pages.expire(now + LONG_LIFETIME);
        assert_eq!(Arc::strong_count(&pin), 1);
    }
}

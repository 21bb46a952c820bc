//! [`Throttle`]: the queue of logins, which makes addresses with failed logins wait.
//!
//! No account is ever locked, because anyone could then lock out root. A successful login forgives
//! nothing, or an attacker could use its own account between guesses. Within an address, the users
//! that have not failed go first: a client with an outdated password retries without end, and many
//! others may share its address.

use core::net::IpAddr;
use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use raft_core::Time;

/// The maximum number of waiting logins from one address, and from all of them.
const MAX_OF_SOURCE: usize = 1024;
const MAX_WAITING: usize = 8192;

/// The maximum number of addresses whose failures are remembered.
const MAX_SOURCES: usize = 1 << 16;

/// The number of failures without a delay: people mistype.
const FREE_FAILURES: u32 = 3;

/// Each further failure adds this to the pause before the next attempt, up to the maximum.
const PAUSE_STEP: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// How long after its last failure an address is forgiven.
const MEMORY: Duration = Duration::from_mins(1);

/// The maximum number of names whose failures are remembered for one address.
const MAX_NAMES: usize = 16;

/// Where a login comes from. `None` for another node, which has forwarded it.
pub(super) type Source = Option<IpAddr>;

#[derive(Debug)]
pub(super) struct Throttle<T> {
    /// Each login with the hash of its user's name.
    waiting: HashMap<Source, VecDeque<(u64, T)>>,
    /// The sources with waiting logins. They take turns.
    turns: VecDeque<Source>,
    count: usize,
    failures: HashMap<Source, Failures>,
    hasher: RandomState,
}

#[derive(Debug)]
struct Failures {
    count: u32,
    last_at: Time,
    /// The hashes of the names, the latest last.
    names: Vec<u64>,
}

impl Failures {
    fn are_recent(&self, now: Time) -> bool {
        now < self.last_at + MEMORY
    }
}

impl<T> Throttle<T> {
    pub(super) fn new() -> Self {
        Self {
            waiting: HashMap::new(),
            turns: VecDeque::new(),
            count: 0,
            failures: HashMap::new(),
            hasher: RandomState::new(),
        }
    }

    /// Queues a login, or returns it if the queue is full.
    pub(super) fn push(&mut self, source: Source, name: &str, login: T) -> Result<(), T> {
        let of_source = self.waiting.get(&source).map_or(0, VecDeque::len);
        // Flooding addresses must not lock out the others, so half of the queue is reserved for
        // addresses without a waiting login.
        let max_waiting = if of_source == 0 { MAX_WAITING } else { MAX_WAITING / 2 };
        if self.count >= max_waiting || of_source >= MAX_OF_SOURCE {
            return Err(login);
        }

        if of_source == 0 {
            self.turns.push_back(source);
        }
        self.waiting.entry(source).or_default().push_back((self.hasher.hash_one(name), login));
        self.count += 1;
        Ok(())
    }

    /// Returns the next login that is due. Sources without failures go first.
    pub(super) fn pop(&mut self, now: Time) -> Option<T> {
        let turns = || self.turns.iter().map(|source| self.due_at(*source, now));
        let clean = turns().position(|due_at| due_at.is_none());
        let place = clean.or_else(|| turns().position(|due_at| due_at <= Some(now)))?;
        let source = self.turns.remove(place)?;

        // Within the source, a user without failures goes first.
        let queue = self.waiting.get_mut(&source)?;
        let failed = self.failures.get(&source).map_or(&[][..], |failures| &failures.names);
        let first = queue.iter().position(|(name, _)| !failed.contains(name)).unwrap_or(0);
        let login = queue.remove(first).map(|(_, login)| login);

        if queue.is_empty() {
            self.waiting.remove(&source);
        } else {
            self.turns.push_back(source);
        }
        self.count -= 1;
        login
    }

    /// Returns when the next login is due, if any is waiting.
    pub(super) fn next_due(&self, now: Time) -> Option<Time> {
        self.turns.iter().map(|source| self.due_at(*source, now).unwrap_or(now)).min()
    }

    /// Records a failed login.
    pub(super) fn fail(&mut self, source: Source, name: &str, now: Time) {
        if self.failures.len() >= MAX_SOURCES {
            // bcrypt allows far fewer failures than that within the time that they are remembered.
            self.failures.retain(|_, failures| failures.are_recent(now));
        }

        let recent = self.failures.remove(&source).filter(|failures| failures.are_recent(now));
        let (count, mut names) = recent.map_or_default(|it| (it.count, it.names));

        // Move the name to the end, and forget the oldest if there are too many.
        let name = self.hasher.hash_one(name);
        names.retain(|other| *other != name);
        names.drain(..names.len().saturating_sub(MAX_NAMES - 1));
        names.push(name);

        let count = count.saturating_add(1);
        self.failures.insert(source, Failures { count, last_at: now, names });
    }

    /// Returns `None` for a source that need not wait.
    fn due_at(&self, source: Source, now: Time) -> Option<Time> {
        let failures = self.failures.get(&source).filter(|failures| failures.are_recent(now))?;
        let steps = failures.count.checked_sub(FREE_FAILURES)?;
        Some(failures.last_at + PAUSE_STEP.saturating_mul(steps).min(MAX_PAUSE))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GUESSER: Source = Some(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST));

    #[test]
    fn a_guesser_waits_and_others_do_not() {
        let mut queue = Throttle::new();
        let now = Time::ZERO;
        (0..100).for_each(|_| queue.fail(GUESSER, "bob", now));
        queue.push(GUESSER, "bob", "guess").unwrap();
        queue.push(None, "bob", "honest").unwrap();

        assert_eq!([queue.pop(now), queue.pop(now)], [Some("honest"), None]);
        assert_eq!(queue.next_due(now), Some(now + MAX_PAUSE));
        assert_eq!(queue.pop(now + MAX_PAUSE), Some("guess"));

        // A minute later, a single typo costs nothing.
        queue.fail(GUESSER, "bob", now + MEMORY);
        queue.push(GUESSER, "bob", "again").unwrap();
        assert_eq!(queue.pop(now + MEMORY), Some("again"));
    }

    #[test]
    fn a_client_with_an_old_password_does_not_starve_its_neighbours() {
        let mut queue = Throttle::new();
        let now = Time::ZERO;
        (0..100).for_each(|_| queue.fail(GUESSER, "bob", now));
        for name in ["bob", "bob", "ann", "bob", "root"] {
            queue.push(GUESSER, name, name).unwrap();
        }
        assert_eq!([(); 3].map(|()| queue.pop(now + MAX_PAUSE).unwrap()), ["ann", "root", "bob"]);
    }

    #[test]
    fn a_flood_is_bounded_and_leaves_room_for_newcomers() {
        let mut queue = Throttle::new();
        let flood = (0..20).flat_map(|host| vec![Some(IpAddr::from([10, 0, 0, host])); 2000]);
        let accepted = flood.filter(|source| queue.push(*source, "bob", ()).is_ok()).count();
        assert!(accepted < MAX_WAITING, "{accepted}");
        assert_eq!(queue.push(GUESSER, "bob", ()), Ok(()));
    }
}

//! [`Identities`]: names the writes of etcd's clients, so that the gateway can send them again.
//!
//! These clients do not repeat a write that may have been applied, and give their user an error.
//! The gateway is a client of the native protocol for them: over a change of leader, it repeats a
//! write under the same [`Identity`], and the store applies at most one copy.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kv_proto::Identity;
use kv_proto::identity::{MAX_UNANSWERED, MAX_VALID_MILLIS};
use tokio::time::Instant;

/// How long a known time of the store is good for further identities.
const TIME_VALID: Duration = Duration::from_mins(1);

/// The pause before the next question, if the cluster supports no identities yet.
const UNSUPPORTED_PAUSE: Duration = Duration::from_secs(1);

/// Names writes.
#[derive(Debug, Default)]
pub(crate) struct Identities(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The time of the store in milliseconds, if the cluster supports identities, and when this
    /// node asked for it.
    time: Option<(Option<u64>, Instant)>,
    /// The last one gives the next names. The others wait for slow answers.
    series: Vec<Series>,
}

/// The names that one client of the native protocol would use. One slow answer limits how far its
/// numbers may go, so that there can be several.
#[derive(Debug)]
struct Series {
    client: u64,
    next: u64,
    unanswered: BTreeSet<u64>,
}

/// An identity in use. It is free for the store to forget when this is dropped.
#[derive(Debug)]
pub(crate) struct Named<'i> {
    pub(crate) identity: Identity,
    identities: &'i Identities,
}

impl Identities {
    /// Returns true if the time of the store must be asked for first.
    pub(crate) fn needs_time(&self) -> bool {
        self.state().time.is_none_or(|(time, asked_at)| {
            asked_at.elapsed() > if time.is_some() { TIME_VALID } else { UNSUPPORTED_PAUSE }
        })
    }

    /// Notes the time of the store. That never goes back, but this node may be behind the leader.
    pub(crate) fn learn_time(&self, millis: Option<u64>, asked_at: Instant) {
        let mut state = self.state();
        let known = state.time.and_then(|(known, _)| known);
        state.time = Some((millis.max(known), asked_at));
    }

    /// Names a write. Returns `None` as long as no time is known.
    pub(crate) fn name(&self) -> Option<Named<'_>> {
        let mut state = self.state();
        let time = state.time?.0?;
        if state.series.last().is_none_or(Series::is_full) {
            state.series.push(Series::new());
        }
        let series = state.series.last_mut()?;
        let number = series.next;
        series.next += 1;
        series.unanswered.insert(number);
        let identity = Identity::new(
            series.client,
            number,
            series.lowest_unanswered(),
            time + MAX_VALID_MILLIS,
        );
        Some(Named { identity, identities: self })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Series {
    fn new() -> Self {
        // The keys of a hasher are random.
        let client = RandomState::new().build_hasher().finish();
        Self { client, next: 1, unanswered: BTreeSet::new() }
    }

    fn lowest_unanswered(&self) -> u64 {
        self.unanswered.first().copied().unwrap_or(self.next)
    }

    fn is_full(&self) -> bool {
        self.next - self.lowest_unanswered() >= MAX_UNANSWERED
    }
}

impl Drop for Named<'_> {
    fn drop(&mut self) {
        let mut state = self.identities.state();
        let Identity { client, number, .. } = self.identity;
        if let Some(series) = state.series.iter_mut().find(|series| series.client == client) {
            series.unanswered.remove(&number);
        }
        let last = state.series.last().map(|last| last.client);
        state.series.retain(|it| !it.unanswered.is_empty() || Some(it.client) == last);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_answer_does_not_hold_up_the_next_writes() {
        let identities = Identities::default();
        assert!(identities.needs_time() && identities.name().is_none());
        identities.learn_time(Some(5000), Instant::now());
        let slow = identities.name().unwrap();
        assert_eq!(slow.identity.until_millis, 5000 + MAX_VALID_MILLIS);
        for _ in 0..3 * MAX_UNANSWERED {
            identities.name().unwrap().identity.validate().unwrap();
        }
        let later = identities.name().unwrap();
        assert_ne!(later.identity.client, slow.identity.client);
        assert_eq!(later.identity.lowest_unanswered, later.identity.number);
        assert_eq!(identities.state().series.len(), 2);
        drop(slow);
        assert_eq!(identities.state().series.len(), 1);
    }
}

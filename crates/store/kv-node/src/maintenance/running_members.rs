//! [`RunningMembers`]: the members that respond to this node.
//!
//! Followers keep track of them too. Otherwise a new leader would briefly apply the memory limit of
//! a stopped voter, and compact the history to fit it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use raft_core::Time;

/// A change counts once it has lasted this long. So one late response lifts no limit, and a member
/// that returns with more memory can announce its new limit before the old one applies again.
const SETTLING_TIME: Duration = Duration::from_secs(5);

/// Clones share their observations.
#[derive(Clone, Debug, Default)]
pub struct RunningMembers(Arc<Mutex<BTreeMap<u64, Presence>>>);

#[derive(Debug)]
struct Presence {
    is_running: bool,
    /// Since when all observations have contradicted `is_running`.
    contradicted_since: Option<Time>,
}

impl RunningMembers {
    /// Records whether each of the current members has responded to a periodic request.
    pub fn observe(&self, now: Time, responses: &BTreeMap<u64, bool>) {
        let mut members = self.lock();
        members.retain(|id, _| responses.contains_key(id));

        for (&id, &has_responded) in responses {
            let observed = || Presence { is_running: has_responded, contradicted_since: None };
            let known = members.entry(id).or_insert_with(observed);

            let since = *known.contradicted_since.get_or_insert(now);
            if known.is_running == has_responded || now.since(since) >= SETTLING_TIME {
                *known = observed();
            }
        }
    }

    pub(crate) fn contains(&self, id: u64) -> bool {
        self.lock().get(&id).is_some_and(|member| member.is_running)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Presence>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Observes a member every two seconds. `+` stands for a response, or for a running member.
    fn verdicts(responses: &str) -> String {
        let members = RunningMembers::default();
        let observe = |(round, response)| {
            let now = Time::ZERO + Duration::from_secs(2) * round;
            members.observe(now, &[(7, response == '+')].into());
            if members.contains(7) { '+' } else { '-' }
        };
        (0_u32..).zip(responses.chars()).map(observe).collect()
    }

    #[test]
    fn only_a_lasting_change_counts() {
        assert_eq!(verdicts("+-----"), "++++--", "it has stopped");
        assert_eq!(verdicts("-+++++"), "----++", "it has returned");
        assert_eq!(verdicts("+--+--+"), "+++++++", "it is slow");
        assert_eq!(verdicts("-++-++-"), "-------", "it crashes after every start");
    }
}

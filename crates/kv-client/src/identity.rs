//! Gives writes their identities: see [`kv_proto::identity`].
//!
//! A client has one write under way, so a number below the current one was answered or given up.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use kv_proto::Identity;
use kv_proto::identity::MAX_VALID_MILLIS;

use crate::clock::since_boot;

/// How long a client relies on the time that the store has told it.
const TIME_VALID: Duration = Duration::from_mins(1);

/// The same if the cluster does not support identities. An upgrade may change that soon.
const ABSENCE_VALID: Duration = Duration::from_secs(5);

/// The identities of one client.
#[derive(Debug)]
pub(crate) struct Identities {
    client: u64,
    last_number: u64,
    /// The time of the store, and when this client heard it. The time is `None` if the cluster does
    /// not support identities.
    heard: Option<(Option<u64>, Duration)>,
    /// The latest write, while a copy of it may have been applied without an answer.
    pub(crate) in_doubt: Option<Identity>,
}

impl Default for Identities {
    fn default() -> Self {
        // Every `RandomState` is different.
        Self { client: RandomState::new().hash_one(0), last_number: 0, heard: None, in_doubt: None }
    }
}

impl Identities {
    /// Returns whether the client must ask for the time of the store first.
    pub(crate) fn need_time(&self) -> bool {
        self.heard.is_none_or(|(time, at)| {
            since_boot().saturating_sub(at)
                >= if time.is_some() { TIME_VALID } else { ABSENCE_VALID }
        })
    }

    /// Notes the time of the store, if the cluster supports identities.
    pub(crate) fn learn_time(&mut self, millis: Option<u64>) {
        self.heard = Some((millis, since_boot()));
    }

    /// Adopts the time that another client of the cluster has heard, if that was later.
    pub(crate) fn follow(&mut self, other: &Self) {
        let at = |heard: Option<(_, Duration)>| heard.map(|(_, at)| at);
        if at(other.heard) > at(self.heard) {
            self.heard = other.heard;
        }
    }

    /// Lets the client ask for the time again.
    pub(crate) fn forget_time(&mut self) {
        self.heard = None;
    }

    /// Returns the write that is in doubt, and goes on as another client. The next write of the
    /// same client would tell the store to forget the outcome.
    pub(crate) fn take_in_doubt(&mut self) -> Option<Identity> {
        let identity = self.in_doubt?;
        *self = Self { heard: self.heard, ..Self::default() };
        Some(identity)
    }

    /// Returns the identity of the next write, if the cluster supports identities.
    pub(crate) fn next(&mut self) -> Option<Identity> {
        let (time, _) = self.heard?;
        let until_millis = time?.saturating_add(MAX_VALID_MILLIS);
        self.last_number += 1;
        let Self { client, last_number: number, .. } = *self;
        Some(Identity::new(client, number, number, until_millis))
    }
}

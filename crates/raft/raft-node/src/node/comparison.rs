//! [`Comparison`]: whether the members have equal states.
//!
//! Both the request and the reports are submitted like commands. So every member hashes its state
//! at the same index, and no further protocol is needed.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant, SystemTime};

use raft_core::{Command, Index, NodeId};
use raft_driver::lifecycle::seed;
use raft_driver::replica::{Call, RequestError};
use serde::{Deserialize, Serialize};
use wire::codec;

use super::Node;
use super::dispatcher::Dispatcher;
use super::envelope::{Envelope, Purpose};
use super::job::Route;
use super::levels::ENVELOPES;
use super::member::NodeCommand;
use crate::state::store::StateStore;

/// A node that replays an older request does not hash its state for it. The margin is for clocks
/// that differ.
const MAX_AGE: Duration = Duration::from_mins(10);

/// The digests of the members' states at one log index. It displays as a sentence.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Comparison {
    /// The index after which the states were hashed, or zero if no member has reported.
    pub index: Index,
    /// The digest of each member, or `None` if it has not reported in time.
    pub digests: BTreeMap<NodeId, Option<StateDigest>>,
}

/// What one member has reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StateDigest {
    /// The [version](StateStore::VERSION) of its program.
    pub version: u16,
    /// The [digest](StateStore::content_digest) of its state.
    pub value: u64,
}

impl Comparison {
    /// Returns true if two members of the same version have different states. Other versions are
    /// not compared, because their states may have other fields.
    pub fn has_diverged(&self) -> bool {
        let digests = || self.digests.values().flatten();
        digests().any(|a| digests().any(|b| a.version == b.version && a.value != b.value))
    }

    /// Returns true if all members have reported, and have the same version and state.
    pub fn is_equal(&self) -> bool {
        let first = self.digests.values().flatten().next();
        first.is_some() && self.digests.values().all(|digest| digest.as_ref() == first)
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_equal() {
            return write!(f, "all states are equal at index {}", self.index);
        }
        if self.digests.values().all(Option::is_none) {
            return write!(
                f,
                "the states were not all compared: no member has reported in time. A large state \
                 needs `compare_states_within`"
            );
        }

        let verdict = if self.has_diverged() { "differ" } else { "were not all compared" };
        write!(f, "the states {verdict} at index {}", self.index)?;
        self.digests.iter().try_for_each(|(id, digest)| match digest {
            Some(StateDigest { version, value }) => {
                write!(f, "; {id} has {value:016x} in version {version}")
            }
            None => write!(f, "; {id} has not reported"),
        })
    }
}

/// A command in an envelope with [`Purpose::Comparison`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Message {
    Request { id: u64, unix_seconds: u64 },
    Report(DigestReport),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct DigestReport {
    /// The id of the request.
    pub(super) id: u64,
    pub(super) member: u64,
    pub(super) index: u64,
    pub(super) digest: StateDigest,
}

impl DigestReport {
    /// Returns the report with which a requester says that it no longer waits. A new kind of
    /// message would need a feature level, whereas a node drops a report that nobody expects.
    fn cancellation(id: u64) -> Self {
        Self { id, member: 0, index: 0, digest: StateDigest { version: 0, value: 0 } }
    }

    /// No state is hashed at index zero, because the request is an entry itself.
    pub(super) fn is_cancellation(&self) -> bool {
        self.index == 0
    }

    /// Submits the report, and does not wait for the result.
    pub(super) fn submit<S: StateStore>(self, dispatcher: &Arc<Dispatcher<S>>) {
        if let Ok(command) = Message::Report(self).command() {
            let request = (Call::Write(command), Route::Submitted, dispatcher.deadline());
            dispatcher.begin(request, |_| Ok(()), drop);
        }
    }
}

impl Message {
    pub(super) fn command(&self) -> Result<Command, RequestError> {
        let mut bytes = Vec::new();
        let encoded = codec::encode(&mut bytes, self);
        encoded.map_err(|error| RequestError::InvalidCommand(error.to_string()))?;
        Envelope { level: ENVELOPES, purpose: Purpose::Comparison }
            .seal(&NodeCommand::for_state(&bytes))
    }
}

fn unix_seconds() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

/// Returns true if somebody may still wait for a request of this time.
pub(super) fn is_recent(requested_unix_seconds: u64) -> bool {
    unix_seconds().saturating_sub(requested_unix_seconds) < MAX_AGE.as_secs()
}

impl<S: StateStore> Node<S> {
    /// Lets every member [hash](StateStore::content_digest) its state at the same log index, and
    /// returns the digests. It works on any node, and finds an `apply` that is not deterministic.
    ///
    /// Commands continue meanwhile if the state has a background view: see
    /// [`StateStore::pending_digest`]. A member that is down, or needs longer than
    /// [`Settings::timeout`](crate::Settings::timeout), has no digest. For a large state, use
    /// [`compare_states_within`](Self::compare_states_within).
    ///
    /// # Errors
    ///
    /// If there is no leader.
    pub fn compare_states(&self) -> Result<Comparison, RequestError> {
        self.compare_states_within(self.dispatcher.timeout())
    }

    /// Like [`compare_states`](Self::compare_states), but waits up to `timeout` for the digests.
    /// Members that need longer then stop hashing, unless the state overrides
    /// [`StateStore::content_digest`] or [`StateStore::pending_digest`], which run to their end.
    ///
    /// # Errors
    ///
    /// As for `compare_states`.
    pub fn compare_states_within(&self, timeout: Duration) -> Result<Comparison, RequestError> {
        let begun = Instant::now();
        let id = seed(self.id);
        let command = Message::Request { id, unix_seconds: unix_seconds() }.command()?;

        let (sender, reports) = mpsc::channel();
        self.dispatcher.expect_reports(id, Some(sender));
        let request = (Call::Write(command), Route::Submitted, self.dispatcher.deadline());
        let requested = self.request(request, |_| Ok(())).wait();
        let compared = requested.map(|()| self.collect_reports(&reports, begun, timeout));

        self.dispatcher.expect_reports(id, None);

        // Members that are still hashing would hold their views for nobody.
        let is_complete = |it: &Comparison| it.digests.values().all(Option::is_some);
        if !compared.as_ref().is_ok_and(is_complete) {
            DigestReport::cancellation(id).submit(&self.dispatcher);
        }
        compared
    }

    /// Waits until every member has reported its digest, or `timeout` has passed since `begun`.
    fn collect_reports(
        &self,
        reports: &mpsc::Receiver<DigestReport>,
        begun: Instant,
        timeout: Duration,
    ) -> Comparison {
        let members = self.published.current().members.into_keys();
        let digests = members.map(|id| (id, None)).collect();
        let mut comparison = Comparison { index: Index::ZERO, digests };

        while comparison.digests.values().any(Option::is_none) {
            let time_left = timeout.saturating_sub(begun.elapsed());
            let Ok(report) = reports.recv_timeout(time_left) else { break };
            comparison.index = Index::new(report.index);
            comparison.digests.insert(NodeId::new(report.member), Some(report.digest));
        }
        comparison
    }
}

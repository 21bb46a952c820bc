//! [`SharedState`]: the state that all threads of a node can read.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError};

use kv_proto::standby::{Notes, StandbyNode};
use kv_proto::{MemberRecords, Principal, Setting};
use kv_store::SharedAuth;

use crate::activity::Activity;
use crate::audit::AuditLog;
use crate::auth::Tokens;
use crate::clock::SharedClock;
use crate::known_timeline::KnownTimeline;
use crate::maintenance::RunningMembers;
use crate::memory::ResponseMemory;
use crate::request_memory::RequestMemory;
use crate::settings::SettingsInForce;

/// Clones share everything. The apply thread updates the users, the members and the timeline before
/// it sends a response from a state that has them.
#[derive(Clone, Debug)]
pub struct SharedState {
    pub clock: SharedClock,
    pub settings: SettingsInForce,
    pub memory: ResponseMemory,
    pub request_memory: RequestMemory,
    pub timeline: KnownTimeline,
    pub auth: SharedAuth,
    /// While this is false, `auth` may be from any time in the past.
    pub has_complete_state: Arc<AtomicBool>,
    pub tokens: Tokens,
    pub audit: AuditLog,
    pub activity: Activity,
    pub running: RunningMembers,
    pub member_records: SharedMemberRecords,
    pub standby_node: SharedStandbyNode,
}

impl SharedState {
    pub fn new(clock: SharedClock, settings: SettingsInForce, memory: ResponseMemory) -> Self {
        let auth = SharedAuth::default();
        Self {
            activity: Activity::new(clock.now(), auth.clone()),
            audit: AuditLog::new(Arc::clone(&clock)),
            request_memory: RequestMemory::within(memory.heap().clone(), settings.clone()),
            clock,
            settings,
            memory,
            timeline: KnownTimeline::default(),
            auth,
            has_complete_state: Arc::default(),
            tokens: Tokens::default(),
            running: RunningMembers::default(),
            member_records: SharedMemberRecords::default(),
            standby_node: SharedStandbyNode::default(),
        }
    }

    /// Returns whom a token stands for, or `None` if the node must catch up before it can tell.
    pub fn identify(&self, token: &[u8]) -> Option<Principal> {
        let ttl_millis = self.settings.get(Setting::AuthTokenTtl);
        self.tokens.identify(&self.auth.get(), token, self.clock.unix_millis(), ttl_millis)
    }
}

/// The records of the members after the last applied entry.
#[derive(Clone, Debug, Default)]
pub struct SharedMemberRecords(Arc<Mutex<Arc<MemberRecords>>>);

impl SharedMemberRecords {
    pub fn get(&self) -> Arc<MemberRecords> {
        Arc::clone(&self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn set(&self, records: Arc<MemberRecords>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = records;
    }
}

/// The node's listeners, and what the mirror of a standby has told it.
#[derive(Clone, Debug, Default)]
pub struct SharedStandbyNode(Arc<Mutex<StandbyNode>>);

impl SharedStandbyNode {
    pub fn new(report: StandbyNode) -> Self {
        Self(Arc::new(Mutex::new(report)))
    }

    pub fn get(&self) -> StandbyNode {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn add_notes(&self, notes: Notes) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).notes.merge(notes);
    }
}

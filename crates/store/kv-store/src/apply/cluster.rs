//! Commands about the cluster itself.
//!
//! A *timeline* is an ID that tells separately created clusters apart, even with the same members.

use kv_proto::{ClusterCommand, FEATURE_LEVEL, MemberProfile, MemberProfiles, RpcError};

use crate::error::{Failure, StoreError};
use crate::old_data::Rules;
use crate::store::Store;
use crate::tables::PROFILES;
use crate::tables::cluster::{ClusterState, Timeline};

impl Store {
    /// Changes the state of the cluster. A repeated command changes nothing: two leaders may have
    /// proposed the same.
    pub(super) fn command_cluster(&mut self, command: ClusterCommand) -> Result<(), Failure> {
        let before = self.replicated.cluster;
        match command {
            // The entries after this one may be unknown to this release.
            ClusterCommand::RaiseFeatureLevel(level) if level > FEATURE_LEVEL => {
                return Err(StoreError::NeedsLevel(level).into());
            }
            ClusterCommand::RaiseFeatureLevel(level) => {
                let feature_level = before.feature_level.max(level);
                let reaches_history_level =
                    !self.rules().compacts_by_log() && Rules::at(level).compacts_by_log();
                let history_since = if reaches_history_level {
                    self.replicated.revision
                } else {
                    before.history_since
                };
                self.set_cluster(ClusterState { feature_level, history_since, ..before });
            }
            ClusterCommand::BeginTimeline { id, revision }
                if before.timeline == Timeline::Awaited =>
            {
                self.set_cluster(ClusterState { timeline: Timeline::Named(id), ..before });
                self.replicated.revision = self.replicated.revision.max(revision);
                // The revisions in between may exist in the original cluster, with other content.
                // Here they are compacted, so that no client can read at them.
                self.links.jump_to(self.replicated.revision);
                self.discard_staged();
            }
            ClusterCommand::NameTimeline { id, is_founding }
                if before.timeline == Timeline::Original =>
            {
                let timeline =
                    if is_founding { Timeline::Founded(id) } else { Timeline::Named(id) };
                self.set_cluster(ClusterState { timeline, ..before });
            }
            ClusterCommand::Members(command) => self.change_members(command)?,
            ClusterCommand::Tick { millis } => self.tick(millis),
            ClusterCommand::Settings(change) => self.change_settings(&change)?,
            ClusterCommand::Auth(command) => self.change_auth(&command)?,
            ClusterCommand::Describe(id, profile) => self.describe(id, *profile)?,
            ClusterCommand::Alarm(command) => self.change_alarms(command)?,
            ClusterCommand::FreezeLeases => self.freeze_leases(),
            ClusterCommand::ThawLeases => self.thaw_leases(),
            ClusterCommand::LimitMemory { member, bytes } => self.note_memory_limit(member, bytes),
            ClusterCommand::Standby(command) => self.command_standby(&command)?,
            ClusterCommand::Quota(command) => self.change_quota(&command)?,
            ClusterCommand::PrefixStates(states) => self.change_prefix_states(&states),
            // The timeline was named before.
            ClusterCommand::BeginTimeline { .. } | ClusterCommand::NameTimeline { .. } => {}
        }
        Ok(())
    }

    /// The names and URLs of the members that have announced them.
    pub fn member_profiles(&self) -> MemberProfiles {
        // Only an entry writes this table, so it is valid.
        MemberProfiles::decode(self.tables.get(PROFILES)).unwrap_or_default()
    }

    /// The encoded [`member_profiles`](Self::member_profiles), which are cheap to compare.
    pub fn encoded_member_profiles(&self) -> &[u8] {
        self.tables.get(PROFILES)
    }

    /// Records the profile of a member, and drops the profiles of removed members.
    fn describe(&mut self, id: u64, profile: MemberProfile) -> Result<(), RpcError> {
        let mut profiles = self.member_profiles();
        profiles.0.insert(id, profile);
        profiles.0.retain(|id, _| !self.replicated.member_records.is_removed(*id));

        let bytes = profiles.encode()?;
        self.replicated.digest.bytes(&bytes);
        self.set_table(PROFILES, bytes);
        Ok(())
    }
}

//! [`ScriptedMirror`]: holds a standby in states that a real mirror leaves within a moment.

use kv_client::Client;
use kv_proto::standby::{SourceCluster, StandbyCommand, Step};
use kv_proto::{ImportedChange, ImportedPut, LeaseId, Revision};

/// The lease of the key `leased`.
pub(crate) const LEASE: LeaseId = LeaseId::new(7);

/// A revision, a key, and its value unless the key is deleted.
pub(crate) type Change<'a> = (u64, &'a str, Option<&'a str>);

pub(crate) struct ScriptedMirror(pub(crate) Client);

impl ScriptedMirror {
    pub(crate) fn attach(client: Client) -> Self {
        let mut source = SourceCluster::default();
        source.cluster_id = 0xe7cd;
        source.endpoints = vec!["http://source.invalid:2379".into()];

        let mut mirror = Self(client);
        mirror.send(Step::Attach(source));
        mirror
    }

    pub(crate) fn send(&mut self, step: Step) {
        self.send_changes(step, &[]);
    }

    pub(crate) fn begin_copy(&mut self, revision: u64, changes: &[Change<'_>]) {
        let revision = Revision::new(revision);
        self.send_changes(Step::Copy { part: 0, revision, is_last: false }, changes);
    }

    pub(crate) fn finish_copy(&mut self, revision: u64, changes: &[Change<'_>]) {
        let revision = Revision::new(revision);
        self.send_changes(Step::Copy { part: 0, revision, is_last: true }, changes);
    }

    pub(crate) fn follow(&mut self, changes: &[Change<'_>]) {
        self.send_changes(Step::Follow { part: 0 }, changes);
    }

    pub(crate) fn report_lag(&mut self, lag_millis: u64) {
        self.send(Step::Progress {
            source_revision: Revision::FRESH,
            lag_millis: Some(lag_millis),
        });
    }

    pub(crate) fn send_changes(&mut self, step: Step, changes: &[Change<'_>]) {
        let mut bytes = Vec::new();
        for &(revision, key, value) in changes {
            let revision = Revision::new(revision);
            let lease = (key == "leased").then_some(LEASE);
            let put = value.map(|value| ImportedPut::new(revision, 1, lease, value.as_bytes()));

            // The initials order the keys of a revision, also across commands.
            let sub = key.as_bytes()[0].into();
            ImportedChange::new(revision, sub, key.as_bytes(), put).encode(&mut bytes);
        }

        let position = self.0.standby().unwrap().reply.standby.map_or(0, |it| it.position);
        let command = StandbyCommand::new(position, 1, step).with_changes(bytes);
        self.0.change_standby(command).unwrap();
    }
}

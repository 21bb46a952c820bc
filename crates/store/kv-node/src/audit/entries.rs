//! [`EntryRecorder`]: turns applied entries into audit records.

#![deny(clippy::wildcard_enum_match_arm, reason = "a new command must not miss the audit log")]

use std::sync::Arc;

use kv_proto::audit::AuditRecord;
use kv_proto::auth::{AuthCommand, Right};
use kv_proto::keyring::KeyringCommand;
use kv_proto::quota::QuotaCommand;
use kv_proto::standby::{SourceCluster, Step};
use kv_proto::{
    AlarmCommand, ClusterCommand, Command, LeaseCommand, LogCommand, MemberCommand, Origin,
    RpcError, RpcReply, SettingsChange, Source, Write,
};
use kv_store::{Auth, LeaseCounts, Store};

use super::{AuditLog, Buffer, Client, line};

/// A command that was applied, and its result.
type Applied<'a> = (&'a [u8], &'a Result<RpcReply, RpcError>);

/// The apply thread's side of the audit log.
#[derive(Debug)]
pub(crate) struct EntryRecorder {
    log: AuditLog,
    /// The users before the next entry, which may delete its own author.
    auth: Arc<Auth>,
    leases: LeaseCounts,
    /// The last time and address with their texts. Neighbouring entries usually share them.
    time: (u64, String),
    address: (Source, Option<String>),
}

impl EntryRecorder {
    /// Records nothing before [`resume`](Self::resume).
    pub(crate) fn new(log: AuditLog) -> Self {
        Self {
            log,
            auth: Arc::default(),
            leases: LeaseCounts::default(),
            time: (0, String::new()),
            address: (Source::default(), None),
        }
    }

    /// Continues with a state that is not the result of the last entry: at the start, and after a
    /// snapshot.
    pub(crate) fn resume(&mut self, store: &Store) {
        self.auth = Arc::clone(store.auth());
        self.leases = store.lease_counts();

        self.log.with_buffer(|buffer| {
            follow(buffer, store);
            if buffer.has_space() {
                buffer.skip_to(store.applied_index());
            }
        });
    }

    /// Records the entry that `store` has just applied, which may be no command.
    #[inline]
    pub(crate) fn applied(
        &mut self,
        store: &Store,
        command: Option<Applied<'_>>,
        is_proposer: bool,
    ) {
        // The audit log begins with the first user or role.
        if store.auth().changes() == 0 {
            return;
        }

        let succeeded = command.and_then(|(bytes, result)| Some((bytes, result.as_ref().ok()?)));
        self.record(store, succeeded);

        // Only one node records a denial, as for the denials that never enter the log.
        if is_proposer && let Some((bytes, Err(error))) = command {
            let (Origin { principal, source, .. }, _) = Origin::split(bytes);
            let client = Client { name: self.auth.name_of(principal), source };
            self.log.denied(client, operation(bytes), error);
        }
    }

    #[inline(never)]
    fn record(&mut self, store: &Store, command: Option<(&[u8], &RpcReply)>) {
        let Self { log, auth, leases, time, address } = self;
        let index = store.applied_index();

        log.with_buffer(|buffer| {
            follow(buffer, store);
            if auth.changes() == 0 {
                // The log begins with this entry, so nothing before it is missing.
                buffer.recorded_index = buffer.recorded_index.max(index - 1);
            }

            // A flood of writes must not cost the record of a new user.
            let has_space =
                buffer.has_space() || buffer.has_reserve() && is_administration(store, command);
            if index <= buffer.recorded_index || !has_space {
                return;
            }
            buffer.skip_to(index - 1);
            buffer.recorded_index = index;

            if auth.changes() == 0 {
                push_earlier_attachment(buffer, store);
            }

            let Some((bytes, reply)) = command else { return };
            let (origin, _) = Origin::split(bytes);
            let is_key_write =
                matches!(reply, RpcReply::Put(_) | RpcReply::Delete(_) | RpcReply::Transaction(_));
            let command = if is_key_write { None } else { LogCommand::decode(bytes).ok() };
            // The duplicate of a write has the original's reply, but no effect.
            let has_effect = |action: &str| match action {
                "lease-grant" => store.lease_counts().granted > leases.granted,
                "lease-revoke" => store.lease_counts().ended > leases.ended,
                // The leader compacts as often as every second.
                "compact" => origin.source.address().is_some(),
                // The leader's own alarms carry no time. Any writer at the quota can cause them,
                // and could thus displace the records of root.
                "alarm" => origin.unix_millis != 0,
                _ => true,
            };
            let action =
                command.as_ref().and_then(describe).filter(|(action, _)| has_effect(action));
            if action.is_none() && store.changed_keys().is_empty() {
                return;
            }

            if origin.unix_millis != time.0 {
                *time = (origin.unix_millis, line::time(origin.unix_millis));
            }
            if origin.source != address.0 {
                *address = (origin.source, origin.source.address().map(|it| it.to_string()));
            }
            let author = AuditRecord {
                // The cluster's own commands carry no time.
                time: if origin.unix_millis == 0 { buffer.time() } else { (&*time.1).into() },
                index,
                user: auth.name_of(origin.principal).map(Into::into),
                address: address.1.as_deref().map(Into::into),
                ..AuditRecord::default()
            };

            if let Some((action, detail)) = action {
                let detail = line::detail(detail);
                buffer.push(&AuditRecord { action: action.into(), detail, ..author.clone() });
            }
            if let Some(record) = record_of_keys(command.as_ref(), author) {
                push_keys(buffer, store, record);
            }
        });

        *leases = store.lease_counts();
        if !Arc::ptr_eq(auth, store.auth()) {
            *auth = Arc::clone(store.auth());
        }
    }
}

/// Returns whether the last command has changed members, settings, users or alarms, and no keys.
fn is_administration(store: &Store, command: Option<(&[u8], &RpcReply)>) -> bool {
    let Some((bytes, RpcReply::Applied)) = command else { return false };
    store.changed_keys().is_empty()
        && LogCommand::decode(bytes).is_ok_and(|command| describe(&command).is_some())
}

/// Starts or stops the recording according to the state.
fn follow(buffer: &mut Buffer, store: &Store) {
    let timeline = store.cluster().timeline.id();
    buffer.is_active = timeline.is_some() && store.auth().changes() > 0;
    if buffer.is_active && timeline != buffer.timeline {
        let before = std::mem::replace(&mut buffer.timeline, timeline);
        buffer.recorded_index = 0;
        if let Some(before) = before.filter(|_| buffer.has_space()) {
            let detail = format!("earlier records are in audit/*-{before:016x}.jsonl");
            buffer.push(&AuditRecord {
                detail: Some(detail.into()),
                ..buffer.local_record("recover")
            });
        }
    }
}

/// Opens the log of a standby with its attachment, which has preceded the first user.
fn push_earlier_attachment(buffer: &mut Buffer, store: &Store) {
    let Some(standby) = store.standby().filter(|it| it.is_closed()) else { return };

    let (action, detail) = describe_attachment(&standby.source);
    buffer.push(&AuditRecord {
        time: line::time(standby.attached_unix_millis).into(),
        index: store.applied_index(),
        action: action.into(),
        detail: line::detail(detail),
        ..AuditRecord::default()
    });
}

/// Appends a line for each key that the last entry has changed.
fn push_keys<'a>(buffer: &mut Buffer, store: &'a Store, mut record: AuditRecord<'a>) {
    for change in store.changed_keys() {
        record.action = if change.is_put { "put" } else { "delete" }.into();
        record.revision = Some(change.revision.get());
        record.count = change.last_and_count.as_ref().map(|(_, count)| *count);
        let last = change.last_and_count.as_ref().map(|(last, _)| &**last);
        line::set_keys(&mut record, &change.key, last);
        buffer.push(&record);
    }
}

/// Returns what the records of a command's keys have in common, or `None` if they get no records.
fn record_of_keys<'a>(
    command: Option<&LogCommand<'_>>,
    author: AuditRecord<'a>,
) -> Option<AuditRecord<'a>> {
    let Some(LogCommand::Cluster(ClusterCommand::Standby(mirrored))) = command else {
        let detail = command.and_then(cause_of_changes).map(Into::into);
        return Some(AuditRecord { detail, ..author });
    };

    // The mirror is not the author, and the source does not say who is. The keys of a copy may have
    // been written years ago, so even their time would be wrong.
    let detail = Some("mirrored".into());
    let record = AuditRecord { user: None, address: None, detail, ..author };
    matches!(mirrored.step, Step::Follow { .. }).then_some(record)
}

fn cause_of_changes(command: &LogCommand<'_>) -> Option<&'static str> {
    match command {
        LogCommand::Cluster(ClusterCommand::Tick { .. }) => Some("its lease expired"),
        LogCommand::Write(write) | LogCommand::Identified(_, write) => match write {
            Write::Lease(_) => Some("its lease was revoked"),
            Write::Import(_) => Some("imported"),
            Write::Command(_) | Write::Transaction(_) => None,
        },
        LogCommand::Cluster(_) | LogCommand::Outcome(_) => None,
    }
}

/// Returns the name and the key of a command that was denied.
pub(super) fn operation(command: &[u8]) -> (&'static str, Option<&[u8]>) {
    let Ok(command) = LogCommand::decode(command) else { return ("write", None) };

    if let LogCommand::Write(write) | LogCommand::Identified(_, write) = &command {
        match write {
            Write::Command(Command::Put(put)) => return ("put", Some(put.key)),
            Write::Command(Command::Delete(delete)) => return ("delete", Some(delete.key)),
            Write::Transaction(_) => return ("transaction", None),
            Write::Command(Command::Compact(_)) | Write::Lease(_) | Write::Import(_) => {}
        }
    }
    (describe(&command).map_or("write", |(action, _)| action), None)
}

/// Returns the action and the detail of a command, apart from the keys that it changes.
fn describe(command: &LogCommand<'_>) -> Option<(&'static str, String)> {
    match command {
        LogCommand::Write(write) | LogCommand::Identified(_, write) => describe_write(write),
        LogCommand::Cluster(command) => describe_cluster_command(command),
        LogCommand::Outcome(_) => None,
    }
}

fn describe_write(write: &Write<'_>) -> Option<(&'static str, String)> {
    Some(match write {
        Write::Command(Command::Compact(compact)) => ("compact", describe_compaction(*compact)),
        Write::Lease(command) => match command {
            LeaseCommand::Grant { id: Some(id), ttl_millis } => {
                ("lease-grant", format!("{id}, for {ttl_millis} ms"))
            }
            LeaseCommand::Revoke { id } => ("lease-revoke", id.to_string()),
            // The store rejects a grant without an ID, and clients renew all the time.
            LeaseCommand::Grant { id: None, .. } | LeaseCommand::Renew { .. } => return None,
        },
        // Their keys get records.
        Write::Command(Command::Put(_) | Command::Delete(_))
        | Write::Transaction(_)
        | Write::Import(_) => return None,
    })
}

fn describe_cluster_command(command: &ClusterCommand) -> Option<(&'static str, String)> {
    match command {
        ClusterCommand::Settings(change) => Some(("config", describe_settings(change))),
        ClusterCommand::Auth(command) => describe_auth(command),
        ClusterCommand::Standby(command) => describe_standby(&command.step),
        ClusterCommand::Members(command) => Some(describe_members(command)),
        ClusterCommand::Alarm(command) => Some(("alarm", describe_alarm(*command))),
        ClusterCommand::Quota(command) => Some(describe_quota(command)),
        // Nodes issue these by themselves.
        ClusterCommand::RaiseFeatureLevel(_)
        | ClusterCommand::BeginTimeline { .. }
        | ClusterCommand::NameTimeline { .. }
        | ClusterCommand::Tick { .. }
        | ClusterCommand::FreezeLeases
        | ClusterCommand::ThawLeases
        | ClusterCommand::Describe(..)
        | ClusterCommand::PrefixStates(_)
        | ClusterCommand::LimitMemory { .. } => None,
    }
}

fn describe_members(command: &MemberCommand) -> (&'static str, String) {
    match command {
        MemberCommand::Add { id, raft_address, .. } => {
            ("member-add", format!("node {id} at {raft_address}"))
        }
        MemberCommand::Move { id, raft_address, .. } => {
            ("member-move", format!("node {id} to {raft_address}"))
        }
        MemberCommand::Promote { id } => ("member-promote", format!("node {id}")),
        MemberCommand::Remove { id } => ("member-remove", format!("node {id}")),
    }
}

fn describe_alarm(command: AlarmCommand) -> String {
    let (verb, kind, member) = match command {
        AlarmCommand::Raise { kind, member, .. } => ("raise", kind, member),
        AlarmCommand::Disarm { kind, member } => ("disarm", kind, member),
    };
    format!("{verb} {} for node {member}", kind.name())
}

fn describe_quota(command: &QuotaCommand) -> (&'static str, String) {
    match command {
        QuotaCommand::Set(rule) => {
            let limits = [(rule.max_bytes, "bytes"), (rule.max_keys, "keys")].into_iter();
            let limits = limits.filter_map(|(limit, unit)| Some(format!("{} {unit}", limit?)));
            let limits = limits.collect::<Vec<_>>().join(" and ");
            let each = if rule.is_per_child { "each child of " } else { "" };
            ("quota-set", format!("{limits} for {each}\"{}\"", rule.prefix.escape_ascii()))
        }
        QuotaCommand::Remove(prefix) => ("quota-remove", format!("\"{}\"", prefix.escape_ascii())),
    }
}

fn describe_standby(step: &Step) -> Option<(&'static str, String)> {
    Some(match step {
        Step::Attach(source) => describe_attachment(source),
        Step::Users { commands, source } => {
            let names = commands.iter().filter_map(|command| {
                let AuthCommand::AddUser { name, .. } = command else { return None };
                Some(name.as_str())
            });
            let names = names.collect::<Vec<_>>().join(", ");
            let state = if source.is_enabled { "enabled" } else { "disabled" };
            ("standby-users", format!("[{names}], from a source with authentication {state}"))
        }
        Step::Copy { revision, is_last, .. } => {
            let state = if *is_last { "complete" } else { "incomplete" };
            ("standby-copy", format!("{state} at revision {revision}"))
        }
        Step::Switch => ("standby-switch", String::new()),
        Step::Drain { revision } => ("standby-drain", format!("at revision {revision}")),
        Step::Cancel => ("standby-cancel", String::new()),
        Step::Open => ("standby-open", String::new()),
        Step::Promote { revision } => ("standby-promote", format!("to revision {revision}")),
        // A mirror sends these all the time.
        Step::Stage { .. }
        | Step::Follow { .. }
        | Step::Leases { .. }
        | Step::Progress { .. }
        | Step::Problem(_)
        | Step::Compared { .. } => return None,
    })
}

fn describe_attachment(source: &SourceCluster) -> (&'static str, String) {
    let endpoints = source.endpoints.join(",");
    ("standby-attach", format!("to cluster {:x} at {endpoints}", source.cluster_id))
}

fn describe_settings(change: &SettingsChange) -> String {
    let pairs = change.values().map(|(setting, value)| match value {
        Some(value) => format!("{setting}={}", kv_report::setting_text(setting, value)),
        None => format!("{setting}=default"),
    });
    pairs.collect::<Vec<_>>().join(" ")
}

fn describe_compaction(compact: kv_proto::Compact) -> String {
    match compact {
        kv_proto::Compact::Revision(revision) => format!("to revision {revision}"),
        kv_proto::Compact::Keep(count) => format!("to the last {count} revisions"),
    }
}

fn describe_auth(command: &AuthCommand) -> Option<(&'static str, String)> {
    let keys = |key: &[u8], end: &[u8]| match end {
        [] => format!("\"{}\"", key.escape_ascii()),
        _ => format!("[\"{}\", \"{}\")", key.escape_ascii(), end.escape_ascii()),
    };

    Some(match command {
        AuthCommand::Enable => ("auth-enable", String::new()),
        AuthCommand::Disable => ("auth-disable", String::new()),
        AuthCommand::AddUser { name, .. } => ("user-add", name.clone()),
        AuthCommand::DeleteUser { name } => ("user-delete", name.clone()),
        AuthCommand::SetPassword { name, .. } => ("user-passwd", name.clone()),
        AuthCommand::GrantRole { user, role } => ("user-grant", format!("{role} to {user}")),
        AuthCommand::RevokeRole { user, role } => ("user-revoke", format!("{role} from {user}")),
        AuthCommand::AddRole { name } => ("role-add", name.clone()),
        AuthCommand::DeleteRole { name } => ("role-delete", name.clone()),
        AuthCommand::GrantPermission { role, permission } => {
            let right = match permission.right {
                Right::Read => "read",
                Right::Write => "write",
                Right::ReadWrite => "readwrite",
            };
            let keys = keys(&permission.key, &permission.range_end);
            ("role-grant", format!("{right} on {keys} to {role}"))
        }
        AuthCommand::RevokePermission { role, key, range_end } => {
            ("role-revoke", format!("{} from {role}", keys(key, range_end)))
        }
        AuthCommand::GrantPrivilege { role, privilege } => {
            ("role-grant", format!("the privilege {} to {role}", privilege.name()))
        }
        AuthCommand::RevokePrivilege { role, privilege } => {
            ("role-revoke", format!("the privilege {} from {role}", privilege.name()))
        }
        AuthCommand::ChangePassword(change) => ("passwd", change.name.clone()),
        AuthCommand::ResetRoot { .. } => ("root-reset", "through a data directory".to_owned()),
        AuthCommand::ProvideTokenKey(_) => return None,
        AuthCommand::Keyring(change) => match change {
            KeyringCommand::AddJoinToken(_) => ("join-token", "created".to_owned()),
            KeyringCommand::UseJoinToken { .. } => ("join-token", "used".to_owned()),
            KeyringCommand::Revoke { serial } => ("cert-revoke", format!("{serial:016x}")),
            KeyringCommand::RevokeUser { name } => ("cert-revoke", format!("all of {name}")),
            KeyringCommand::Rotate => ("cert-rotate", "begin".to_owned()),
            KeyringCommand::FinishRotation => ("cert-rotate", "finish".to_owned()),
            // Several nodes may propose the same step, and only the first has an effect. The node
            // that issues a certificate audits it locally.
            KeyringCommand::Record(_)
            | KeyringCommand::RecordFor { .. }
            | KeyringCommand::Extend { .. }
            | KeyringCommand::Found { .. }
            | KeyringCommand::Provide { .. }
            | KeyringCommand::Publish { .. }
            | KeyringCommand::Confirm { .. }
            | KeyringCommand::Advance { .. } => return None,
        },
    })
}

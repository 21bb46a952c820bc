//! Events that only one node knows: logins, denials, and administration outside the Raft log.
//!
//! Anyone can cause the first two, so they have budgets. Each user has its own, and so has each
//! address, or a stranger could hide one event among many.

use core::net::IpAddr;
use std::collections::BTreeMap;
use std::time::Duration;

use kv_proto::audit::AuditRecord;
use kv_proto::{RpcError, Source};
use raft_core::Time;

use super::{AuditLog, Buffer, entries, line};
use crate::client_source::source;
use crate::replica::{Denied, Query};

/// The number of events of each kind and user that are recorded in a [`PERIOD`]: from one address,
/// and from all together. The rest are counted.
const EVENTS_PER_ADDRESS: u64 = 100;
const EVENTS_PER_USER: u64 = 1000;
const PERIOD: Duration = Duration::from_mins(1);

/// The kinds of events, each with a budget of its own.
#[derive(Clone, Copy, Debug)]
enum Kind {
    Login,
    FailedLogin,
    Denial,
    Administration,
    /// Has no budget: the serial number may be needed to revoke the certificate.
    Certificate,
}

/// By [`Kind`]: the action of the record that counts the events beyond the budget.
const ACTIONS: [&str; 5] = ["login", "login-failed", "denied", "administration", "cert-client"];

/// The actions of the other local events.
const OTHER_ACTIONS: [&str; 7] =
    ["backup", "read-log", "transfer-leader", "cert-renew", "recover", "stop", AuditRecord::GAP];

/// Returns whether a local event can have this action. Other members copy no other events.
pub(super) fn is_local_action(action: &str) -> bool {
    ACTIONS.contains(&action) || OTHER_ACTIONS.contains(&action)
}

#[derive(Clone, Copy, Debug)]
pub struct Client<'a> {
    /// Only the name of an existing user: people type their password as the name by mistake.
    pub name: Option<&'a str>,
    pub source: Source,
}

/// The events in the current period, and when that began.
#[derive(Debug, Default)]
pub(super) struct Budgets {
    /// By the number of the kind, and the user.
    used: BTreeMap<(usize, Option<String>), Used>,
    began_at: Option<Time>,
}

#[derive(Debug, Default)]
struct Used {
    recorded: u64,
    by_address: BTreeMap<Option<IpAddr>, u64>,
    skipped: u64,
}

/// Whether an event fits its budget.
enum Spending {
    Within,
    /// The first event of the period that is only counted.
    FirstExcess,
    FurtherExcess,
}

impl Budgets {
    /// Charges an event to its budget.
    fn spend(&mut self, kind: Kind, client: Client<'_>) -> Spending {
        if matches!(kind, Kind::Certificate) {
            return Spending::Within;
        }

        let used = self.used.entry((kind as usize, client.name.map(Into::into))).or_default();
        let address = client.source.address().map(|it| source(it.ip()));
        let is_within = used.recorded < EVENTS_PER_USER
            && used.by_address.get(&address).is_none_or(|count| *count < EVENTS_PER_ADDRESS);
        if is_within {
            used.recorded += 1;
            *used.by_address.entry(address).or_default() += 1;
            return Spending::Within;
        }

        used.skipped += 1;
        if used.skipped == 1 { Spending::FirstExcess } else { Spending::FurtherExcess }
    }

    /// Returns when the events beyond the budgets are due to be reported, if any period is open.
    pub(super) fn ends_at(&self) -> Option<Time> {
        self.began_at.map(|began_at| began_at + PERIOD)
    }
}

impl AuditLog {
    pub(crate) fn logged_in(&self, client: Client<'_>) {
        self.note(Kind::Login, client, AuditRecord::default());
    }

    pub(crate) fn login_failed(&self, client: Client<'_>) {
        self.note(Kind::FailedLogin, client, AuditRecord::default());
    }

    /// Records administration that has no log entry.
    pub fn administered(&self, client: Client<'_>, action: &'static str) {
        debug_assert!(is_local_action(action), "other members would not copy {action}");
        let record = AuditRecord { action: action.into(), ..AuditRecord::default() };
        self.note(Kind::Administration, client, record);
    }

    /// Records that a certificate was issued to a user.
    pub(crate) fn issued(&self, client: Client<'_>, user: &str, serial: u64) {
        let record = AuditRecord {
            action: "cert-client".into(),
            detail: Some(format!("{serial:016x} to {user}").into()),
            ..AuditRecord::default()
        };
        self.note(Kind::Certificate, client, record);
    }

    /// Records that the holder of a certificate has got its successor.
    pub(crate) fn renewed(&self, client: Client<'_>, serial: u64) {
        let record = AuditRecord {
            action: "cert-renew".into(),
            detail: Some(format!("{serial:016x}").into()),
            ..AuditRecord::default()
        };
        self.note(Kind::Administration, client, record);
    }

    /// Records that an operation has failed, if the reason is a missing login or permission.
    #[cold]
    pub fn denied(
        &self,
        client: Client<'_>,
        (operation, key): (&str, Option<&[u8]>),
        error: &RpcError,
    ) {
        if !error.is_denial() {
            return;
        }

        let reason = if error.needs_login() { "not logged in" } else { "no permission" };
        let detail = Some(format!("{operation}: {reason}").into());
        let mut record = AuditRecord { detail, ..AuditRecord::default() };
        if let Some(key) = key {
            line::set_keys(&mut record, key, None);
        }
        self.note(Kind::Denial, client, record);
    }

    /// As [`denied`](Self::denied), for a query of the apply thread.
    #[cold]
    pub(crate) fn denied_query(&self, client: Client<'_>, query: &Query, error: &RpcError) {
        let operation = match query {
            // kv-client reads this key to learn the revision, and whether a watch's node is alive.
            Query::Range(query) if query.range.key == b"\0" && query.range.range_end.is_empty() => {
                return;
            }
            Query::Range(query) => ("get", Some(&*query.range.key)),
            Query::Transaction(_) => ("transaction", None),
            Query::Denied(Denied::Command(command)) | Query::Screen(command) => {
                entries::operation(command)
            }
            Query::Denied(Denied::Read(key, _)) => ("watch", Some(&**key)),
            Query::Denied(Denied::AnyUser) | Query::Time => ("write", None),
            Query::Lease(..) | Query::Renewal(_) => ("lease", None),
            Query::Backup(_) => ("backup", None),
            Query::Auth(_) => ("auth", None),
            Query::Status(_) | Query::Health(_) => ("status", None),
            // `kv-cli status` requests the digests for every user, and tolerates a denial.
            Query::Digests(_) => return,
            _ => ("administration", None),
        };
        self.denied(client, operation, error);
    }

    /// Completes and appends a record, or counts it if there are too many of its kind.
    fn note(&self, kind: Kind, client: Client<'_>, mut record: AuditRecord<'_>) {
        self.with_buffer(|buffer| {
            let is_of_root = matches!(kind, Kind::Administration | Kind::Certificate);
            if !(buffer.has_space() || is_of_root && buffer.has_reserve()) {
                return;
            }

            buffer.budgets.began_at.get_or_insert(buffer.clock.now());
            match buffer.budgets.spend(kind, client) {
                Spending::Within => {}
                // Mark a gap now: every search shows gaps, and a crash may lose the final count.
                Spending::FirstExcess => {
                    let action = ACTIONS[kind as usize];
                    let detail = format!(
                        "too many events '{action}': for up to a minute, some are only counted"
                    );
                    record = AuditRecord {
                        action: AuditRecord::GAP.into(),
                        detail: Some(detail.into()),
                        ..AuditRecord::default()
                    };
                }
                Spending::FurtherExcess => return,
            }

            let AuditRecord { time, index, node, action, .. } =
                buffer.local_record(ACTIONS[kind as usize]);
            if record.action.is_empty() {
                record.action = action;
            }
            let user = client.name.map(Into::into);
            let address = client.source.address().map(|it| it.to_string().into());
            buffer.push(&AuditRecord { time, index, node, user, address, ..record });
        });
    }
}

impl Buffer {
    pub(super) fn local_record(&self, action: &'static str) -> AuditRecord<'static> {
        AuditRecord {
            time: self.time(),
            index: self.recorded_index,
            node: Some(self.node),
            action: action.into(),
            ..AuditRecord::default()
        }
    }

    /// Records how many events were beyond the budgets, and renews them.
    pub(super) fn end_period(&mut self) {
        for ((kind, user), Used { skipped, .. }) in std::mem::take(&mut self.budgets).used {
            if skipped > 0 && self.has_space() {
                let user = user.map(Into::into);
                let count = Some(skipped);
                let detail = Some(format!("{skipped} more within a minute").into());
                self.push(&AuditRecord { user, count, detail, ..self.local_record(ACTIONS[kind]) });
            }
        }
    }
}

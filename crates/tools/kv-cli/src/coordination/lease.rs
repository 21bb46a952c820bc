//! `lease`: grants, renews, inspects and revokes leases.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};
use std::panic::resume_unwind;
use std::thread;
use std::time::{Duration, Instant};

use kv_client::kv_proto::{EventKind, LeaseCommand, LeaseId, LeaseQuery, LeaseReply, RpcError};
use kv_client::{Client, Kv, Options};
use serde::Serialize;

use crate::args::commands::LeaseAction;
use crate::args::invocation::Invocation;
use crate::auth::{or_none, shown};
use crate::escape;
use crate::failure::Failure;
use crate::interrupt;
use crate::keys::preview::Preview;
use crate::keys::receipt::Receipt;
use crate::outage::Contact;
use crate::output::pairs::json_text;
use crate::output::{self, Format, written};

/// A lease is renewed after a third of its TTL, which leaves time to retry before it expires.
const RENEWALS_PER_TTL: u32 = 3;

/// Interval at which `keep-alive` notices Ctrl-C at the prompt.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// `revoke --all-of` uses at most this many connections, each for at least this many leases.
const CONCURRENT_REVOCATIONS: usize = 32;
const MIN_REVOCATIONS: usize = 100;

/// How long `keep-alive` runs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Renewal {
    Once,
    UntilInterrupted,
}

/// Whether `ttl` lists the keys that are attached to the lease.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AttachedKeys {
    List,
    Omit,
}

pub(crate) fn run(
    action: &LeaseAction,
    client: &mut Client,
    format: Format,
    invocation: &Invocation,
    out: &mut impl Write,
) -> Result<(), Failure> {
    match *action {
        LeaseAction::Grant { ttl, id } => grant(id, ttl, client, format, out),
        LeaseAction::Revoke { id: Some(id), dry_run: true, .. } => {
            preview_revoke(&[id], client, format, out)
        }
        LeaseAction::Revoke { id: Some(id), .. } => revoke(id, client, format, invocation, out),
        LeaseAction::Revoke { ref all_of, dry_run, .. } => {
            let ids = leases_of(all_of.as_deref().unwrap_or_default(), client)?;
            if dry_run {
                preview_revoke(&ids, client, format, out)
            } else {
                revoke_all(&ids, client, format, out)
            }
        }
        LeaseAction::KeepAlive { id, once } => {
            let renewal = if once { Renewal::Once } else { Renewal::UntilInterrupted };
            keep_alive(id, renewal, client, format, out)
        }
        LeaseAction::Ttl { id, keys } => {
            let attached = if keys { AttachedKeys::List } else { AttachedKeys::Omit };
            time_to_live(id, attached, client, format, out)
        }
        LeaseAction::List => list(client, format, out),
    }
}

fn grant(
    id: Option<LeaseId>,
    ttl: Duration,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let ttl_millis = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
    let command = LeaseCommand::Grant { id, ttl_millis };

    match client.change_leases(&command).map_err(Failure::Write)?.reply {
        LeaseReply::Granted { id, ttl_millis } => {
            let lease = JsonLease { lease: id.to_string(), ttl_ms: ttl_millis };
            output::result(out, format, &lease.lease, &lease)
        }
        LeaseReply::Exists { id } => Err(Failure::Comparison(format!("lease {id} already exists"))),
        _ => Err(unexpected()),
    }
}

fn revoke(
    id: LeaseId,
    client: &mut Client,
    format: Format,
    invocation: &Invocation,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let response = client.change_leases(&LeaseCommand::Revoke { id }).map_err(Failure::Write)?;
    let LeaseReply::Revoked { deleted } = response.reply else { return Err(unexpected()) };

    output::result(out, format, &deleted.to_string(), &Revoked { deleted })?;
    written(out.flush())?;

    if deleted > 0 {
        let grant = invocation.command(&format!("lease grant TTL --id {id}"));
        output::note(&format!("before an undo, choose a TTL and grant the lease again: {grant}"));

        let mut receipt = Receipt::default();
        receipt.add(response.header.revision, [b"".as_slice()]);
        receipt.print_unchecked("the deletion of its keys", invocation);
    }
    Ok(())
}

/// Returns the leases that a user has granted.
fn leases_of(user: &str, client: &mut Client) -> Result<Vec<LeaseId>, Failure> {
    // Otherwise a mistyped name, or one that the caller may not see, would seem to have none.
    client.roles_of(user)?;

    let owners = client.lease_owners()?.into_iter();
    Ok(owners.filter(|(_, owner)| owner == user).map(|(id, _)| id).collect())
}

fn revoke_all(
    ids: &[LeaseId],
    client: &Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let endpoints = client.endpoints().all();
    let config = client.config();
    let revoke_part = |ids: &[LeaseId]| {
        let mut client = Client::with_config(endpoints, config.clone())?;
        ids.iter().map(|&id| deleted_by_revoking(id, &mut client)).sum::<Result<u64, _>>()
    };

    // Concurrent writes share their syncs.
    let parts = ids.chunks(ids.len().div_ceil(CONCURRENT_REVOCATIONS).max(MIN_REVOCATIONS));
    let deleted = thread::scope(|scope| {
        let threads: Vec<_> = parts.map(|ids| scope.spawn(|| revoke_part(ids))).collect();
        let results =
            threads.into_iter().map(|it| it.join().unwrap_or_else(|it| resume_unwind(it)));
        results.sum::<Result<u64, _>>()
    });

    let advice = "some leases may be revoked already: repeat the command";
    let deleted = deleted.map_err(|error| Failure::Write(error).with_advice(advice))?;
    output::note(&format!("leases revoked: {}", ids.len()));
    output::result(out, format, &deleted.to_string(), &Revoked { deleted })
}

/// Revokes a lease that may have expired, and returns the number of its keys.
fn deleted_by_revoking(id: LeaseId, client: &mut Client) -> Result<u64, kv_client::Error> {
    match client.change_leases(&LeaseCommand::Revoke { id }).map(|response| response.reply) {
        Ok(LeaseReply::Revoked { deleted }) => Ok(deleted),
        Err(error) if !matches!(error.rpc_error(), Some(RpcError::LeaseNotFound { .. })) => {
            Err(error)
        }
        _ => Ok(0),
    }
}

fn preview_revoke(
    ids: &[LeaseId],
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let mut preview = Preview::default();
    let mut has_more = false;
    for &id in ids {
        match client.query_leases(LeaseQuery::TimeToLive { id, keys: true })?.reply {
            LeaseReply::Remaining { keys, more, .. } => {
                for key in &keys {
                    preview.add(EventKind::Delete, key);
                }
                has_more |= more;
            }
            // One of many may expire meanwhile.
            _ if ids.len() > 1 => {}
            _ => return Err(kv_client::Error::from(RpcError::LeaseNotFound { lease: id }).into()),
        }
    }

    preview.print(format, out)?;
    expect_all_keys(has_more)
}

/// Fails if the size of a response has ended the list of a lease's keys.
fn expect_all_keys(has_more: bool) -> Result<(), Failure> {
    if has_more {
        let why = "the lease has more keys than fit in one response: \
                   'kv-cli get PREFIX --prefix -o json' shows the lease of each key";
        return Err(Failure::Incomplete(why.into()));
    }
    Ok(())
}

/// Renews a lease, and prints its TTL each time. Fails if the lease has expired.
fn keep_alive(
    id: LeaseId,
    renewal: Renewal,
    client: &Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let mut kv = Kv::with_config(client.endpoints().all(), client.config())?;
    let mut contact = Contact::new();
    let timeout = client.options().timeout;

    while !interrupt::is_pending() {
        let sent = Instant::now();
        let renewed = kv.change_leases(&LeaseCommand::Renew { ids: vec![id] });
        let response = match renewal {
            Renewal::Once => Some(renewed?),
            // A lease does not age while the cluster is down, so it can outlast any outage.
            Renewal::UntilInterrupted => contact.check(renewed)?,
        };

        let ttl_millis = match response.map(|response| response.reply) {
            None => continue,
            Some(LeaseReply::Renewed { ttl_millis }) => ttl_millis.first().copied().unwrap_or(0),
            Some(_) => return Err(unexpected()),
        };
        if ttl_millis == 0 {
            return Err(Failure::NotFound);
        }

        let ttl = Duration::from_millis(ttl_millis);
        let lease = JsonLease { lease: id.to_string(), ttl_ms: ttl_millis };
        output::result(out, format, &format!("{id}\t{ttl:?}"), &lease)?;
        written(out.flush())?;
        if renewal == Renewal::Once {
            break;
        }

        // A node that hangs must leave time to try another one.
        let interval = ttl / RENEWALS_PER_TTL;
        kv = kv.and_options(Options { timeout: timeout.min(interval) });

        while sent.elapsed() < interval && !interrupt::is_pending() {
            std::thread::sleep(POLL_INTERVAL.min(interval));
        }
    }
    Ok(())
}

fn time_to_live(
    id: LeaseId,
    attached: AttachedKeys,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let has_keys = attached == AttachedKeys::List;
    let query = LeaseQuery::TimeToLive { id, keys: has_keys };
    let LeaseReply::Remaining { granted_millis, remaining_millis, keys, more } =
        client.query_leases(query)?.reply
    else {
        return Err(Failure::NotFound);
    };

    if format == Format::Json {
        let keys = keys.iter().map(|key| {
            let (key, key_encoding) = json_text(key);
            JsonKey { key, key_encoding }
        });
        let remaining = JsonRemaining {
            lease: id.to_string(),
            granted_ms: granted_millis,
            remaining_ms: remaining_millis,
            keys: has_keys.then(|| keys.collect()),
        };
        written(output::json(out, &remaining))?;
        return expect_all_keys(more);
    }

    let granted = Duration::from_millis(granted_millis);
    let remaining = Duration::from_millis(remaining_millis);
    written(writeln!(out, "{remaining:?} of {granted:?}"))?;
    for key in &keys {
        written(output::line(out, &escape::shown(key)))?;
    }
    expect_all_keys(more)
}

fn list(client: &mut Client, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    let mut all = Vec::new();
    loop {
        let after = all.last().copied();
        let LeaseReply::Leases { ids, more } =
            client.query_leases(LeaseQuery::List { after })?.reply
        else {
            return Err(unexpected());
        };

        let is_last_page = !more || ids.is_empty();
        all.extend(ids);
        if is_last_page {
            break;
        }
    }

    // A script gets one ID in each line.
    let ids = all.iter().map(LeaseId::to_string);
    let shows_owners = format != Format::Text || io::stdout().is_terminal();
    let owners = if shows_owners { or_none(client.lease_owners())? } else { BTreeMap::new() };

    written(if format == Format::Json {
        let owners = owners.into_iter().map(|(id, owner)| (id.to_string(), owner)).collect();
        output::json(out, &Leases { leases: ids.collect(), owners })
    } else if owners.is_empty() {
        output::rows(out, format, ["lease"], ids.map(|id| [id]))
    } else {
        let names = all.iter().map(|id| owners.get(id).map_or_default(|it| shown(it)));
        output::rows(out, format, ["lease", "owner"], ids.zip(names).map(Into::into))
    })
}

fn unexpected() -> Failure {
    Failure::Usage("unexpected response from the server".into())
}

#[derive(Serialize)]
struct JsonLease {
    lease: String,
    ttl_ms: u64,
}

#[derive(Serialize)]
struct Revoked {
    deleted: u64,
}

#[derive(Serialize)]
struct JsonRemaining {
    lease: String,
    granted_ms: u64,
    remaining_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<Vec<JsonKey>>,
}

#[derive(Serialize)]
struct JsonKey {
    key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_encoding: Option<&'static str>,
}

#[derive(Serialize)]
struct Leases {
    leases: Vec<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    owners: BTreeMap<String, String>,
}

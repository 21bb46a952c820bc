//! `lease`: grants leases, keeps them alive, and ends them.

use std::io::Write;
use std::time::{Duration, Instant};

use kv_client::kv_proto::{LeaseCommand, LeaseId, LeaseQuery, LeaseReply};
use kv_client::{Client, Kv, Options};
use log::warn;
use serde::Serialize;

use crate::args::commands::LeaseAction;
use crate::escape;
use crate::failure::Failure;
use crate::interrupt;
use crate::outage::Contact;
use crate::output::pairs::json_text;
use crate::output::{self, Format, written};

/// A lease is renewed after a third of its time to live: two renewals may fail before it ends.
const RENEWALS_PER_LIFE: u32 = 3;

/// Interval at which `keep-alive` notices Ctrl-C at the prompt.
const LONGEST_WAIT: Duration = Duration::from_millis(200);

pub(crate) fn run(
    action: &LeaseAction,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    match *action {
        LeaseAction::Grant { ttl, id } => {
            let ttl_millis = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
            let command = LeaseCommand::Grant { id, ttl_millis };
            match client.change_leases(&command).map_err(Failure::Write)?.reply {
                LeaseReply::Granted { id, ttl_millis } => {
                    let lease = JsonLease { lease: text(id), ttl_ms: ttl_millis };
                    print(out, format, &lease.lease, &lease)
                }
                LeaseReply::Exists { id } => {
                    Err(Failure::Comparison(format!("lease {} already exists", text(id))))
                }
                _ => Err(unexpected()),
            }
        }
        LeaseAction::Revoke { id } => {
            let answer = client.change_leases(&LeaseCommand::Revoke { id });
            match answer.map_err(Failure::Write)?.reply {
                LeaseReply::Revoked { deleted } => {
                    print(out, format, &deleted.to_string(), &Revoked { deleted })
                }
                _ => Err(unexpected()),
            }
        }
        LeaseAction::KeepAlive { id, once } => keep_alive(id, once, client, format, out),
        LeaseAction::Ttl { id, keys } => time_to_live(id, keys, client, format, out),
        LeaseAction::List => list(client, format, out),
    }
}

/// Renews a lease until it expires or a signal arrives.
fn keep_alive(
    id: LeaseId,
    once: bool,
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
        // A lease does not age while the cluster is down, so it can outlast any outage.
        let answer = if once { Some(renewed?) } else { contact.check(renewed)? };
        let ttl_millis = match answer.map(|answer| answer.reply) {
            None => continue,
            Some(LeaseReply::Renewed { ttl_millis }) => ttl_millis.first().copied().unwrap_or(0),
            Some(_) => return Err(unexpected()),
        };
        if ttl_millis == 0 {
            return Err(Failure::NotFound);
        }
        let ttl = Duration::from_millis(ttl_millis);
        let lease = JsonLease { lease: text(id), ttl_ms: ttl_millis };
        print(out, format, &format!("{}\t{ttl:?}", lease.lease), &lease)?;
        written(out.flush())?;
        if once {
            break;
        }
        // A node that hangs must leave time to try another one.
        kv = kv.and_options(Options { timeout: timeout.min(ttl / RENEWALS_PER_LIFE) });
        while sent.elapsed() < ttl / RENEWALS_PER_LIFE && !interrupt::is_pending() {
            std::thread::sleep(LONGEST_WAIT.min(ttl / RENEWALS_PER_LIFE));
        }
    }
    Ok(())
}

fn time_to_live(
    id: LeaseId,
    has_keys: bool,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let query = LeaseQuery::TimeToLive { id, keys: has_keys };
    let LeaseReply::Remaining { granted_millis, remaining_millis, keys, more } =
        client.query_leases(query)?.reply
    else {
        return Err(Failure::NotFound);
    };
    if more {
        warn!("the list of keys is truncated: it does not fit in one response");
    }
    if format == Format::Json {
        let keys = keys.iter().map(|key| json_text(key));
        let keys = has_keys
            .then(|| keys.map(|(key, key_encoding)| JsonKey { key, key_encoding }).collect());
        let remaining = JsonRemaining {
            lease: text(id),
            granted_ms: granted_millis,
            remaining_ms: remaining_millis,
            keys,
        };
        return written(output::json(out, &remaining));
    }
    let [granted, remaining] = [granted_millis, remaining_millis].map(Duration::from_millis);
    written(writeln!(out, "{remaining:?} of {granted:?}"))?;
    for key in &keys {
        written(output::line(out, &escape::shown(key)))?;
    }
    Ok(())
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
        let is_over = !more || ids.is_empty();
        all.extend(ids);
        if is_over {
            break;
        }
    }
    let ids: Vec<_> = all.into_iter().map(text).collect();
    written(match format {
        Format::Json => output::json(out, &Leases { leases: ids }),
        Format::Text | Format::Table => {
            output::rows(out, format, ["lease"], ids.into_iter().map(|id| [id]))
        }
    })
}

/// Returns the id as all commands read it.
fn text(id: LeaseId) -> String {
    id.to_string()
}

fn print(
    out: &mut impl Write,
    format: Format,
    text: &str,
    json: &impl Serialize,
) -> Result<(), Failure> {
    written(match format {
        Format::Json => output::json(out, json),
        Format::Text | Format::Table => writeln!(out, "{text}"),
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
}

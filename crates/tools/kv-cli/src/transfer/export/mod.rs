//! `export`: writes keys and values as JSON Lines, which `import` reads.
//!
//! An export shows one revision, however long it takes. After an interruption, it prints how to
//! resume. With `--format`, it writes a configuration [`mod@file`] instead.

mod env;
mod file;
mod json;
mod tree;
mod yaml;

use std::collections::HashMap;
use std::io::{self, IsTerminal, Write};
use std::os::unix::ffi::OsStrExt;

use kv_client::Kv;
use kv_client::kv_proto::{KeyValue, LeaseId, LeaseQuery, LeaseReply, Range, Revision};
use serde::Serialize;

use crate::args::export::ExportArgs;
use crate::escape;
use crate::failure::Failure;
use crate::interrupt;
use crate::output::pairs::json_text;
use crate::output::progress::ProgressBar;
use crate::output::{self, Format, written};

/// One line of an export.
#[derive(Debug, Serialize)]
pub(super) struct Record {
    key: String,
    value: String,
    /// Encoding of the value, if it is not plain text.
    #[serde(skip_serializing_if = "Option::is_none")]
    encoding: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_encoding: Option<&'static str>,
    /// The id of the key's lease, in hexadecimal.
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<String>,
    /// The TTL with which the lease was granted. Missing if the lease has expired.
    #[serde(skip_serializing_if = "Option::is_none")]
    lease_ttl_ms: Option<u64>,
}

impl Record {
    pub(super) fn new(
        key: &[u8],
        value: &[u8],
        lease: Option<LeaseId>,
        lease_ttl_ms: Option<u64>,
    ) -> Self {
        let (key, key_encoding) = json_text(key);
        let (value, encoding) = json_text(value);
        let lease = lease.map(|id| id.to_string());
        Self { key, value, encoding, key_encoding, lease, lease_ttl_ms }
    }

    /// Creates the record of a stored key. `ttls` caches the leases, since many keys may share one.
    fn of_pair(
        pair: &KeyValue,
        ttls: &mut HashMap<LeaseId, Option<u64>>,
        kv: &Kv,
    ) -> Result<Self, Failure> {
        if let Some(id) = pair.lease
            && !ttls.contains_key(&id)
        {
            let ttl = match kv.query_leases(LeaseQuery::TimeToLive { id, keys: false })?.reply {
                LeaseReply::Remaining { granted_millis, .. } => Some(granted_millis),
                _ => None,
            };
            ttls.insert(id, ttl);
        }

        let lease_ttl_ms = pair.lease.and_then(|id| *ttls.get(&id)?);
        Ok(Self::new(&pair.key, &pair.value, pair.lease, lease_ttl_ms))
    }
}

pub(crate) fn export(
    args: &ExportArgs,
    kv: &Kv,
    output_format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let mut range = Range::prefix(args.prefix.as_bytes());
    range.options.revision = args.revision.map(Revision::new);
    if let Some(after) = &args.after {
        // The smallest key after this one, unless that would leave the prefix.
        let next = [after.as_bytes(), b"\0"].concat();
        range.key = range.key.max(next);
    }

    // The first page chooses the revision, and its node keeps that for the following pages.
    let first = kv.range(&range)?;
    let revision = *range.options.revision.get_or_insert(first.header.revision);
    let total = first.reply.count;
    let rest = first.reply.next_key.map(|key| kv.pairs(Range { key: key.to_vec(), ..range }));
    let pairs = first.reply.kvs.into_iter().map(Ok).chain(rest.into_iter().flatten());
    if let Some(format) = args.format {
        file::warn_of_unused_flags(format, output_format, args);
        return file::write(pairs, format, args, out);
    }

    // On a terminal, the records would overwrite the bar.
    let mut progress =
        if io::stdout().is_terminal() { ProgressBar::hidden() } else { ProgressBar::on_terminal() };
    let mut done = 0;
    let mut bytes = 0;
    let mut last_key: Option<Vec<u8>> = None;
    let mut ttls = HashMap::new();

    for pair in pairs {
        let resumable = |failure| with_resume_advice(failure, revision, last_key.as_deref());
        let pair = pair.map_err(Failure::Client).map_err(resumable)?;
        let record = Record::of_pair(&pair, &mut ttls, kv).map_err(resumable)?;
        interrupt::check().map_err(resumable)?;

        written(output::json(out, &record))?;

        done += 1;
        bytes += (pair.key.len() + pair.value.len()) as u64;
        progress.show(bytes, done, total);
        last_key = Some(pair.key.to_vec());
    }
    Ok(())
}

/// Adds the flags that continue the export after the last key that was written.
fn with_resume_advice(failure: Failure, revision: Revision, last_key: Option<&[u8]>) -> Failure {
    let after = match last_key {
        Some(key) => format!(" --after {}", escape::for_shell(key)),
        None => String::new(),
    };
    failure.with_advice(format!("to resume, add: --revision {revision}{after}"))
}

//! `quota`: limits the keys under a prefix, and shows the usage of the limited prefixes.

use std::io::Write;
use std::os::unix::ffi::OsStrExt;

use kv_client::Client;
use kv_client::kv_proto::quota::{PrefixUsage, QuotaCommand, QuotaRule};
use kv_doctor::{Finding, overcommitted_quotas};
use kv_report::prefix_state;
use serde::Serialize;
use units::size_text;

use super::health;
use crate::args::quota::{QuotaAction, SetArgs};
use crate::escape;
use crate::failure::Failure;
use crate::input::{can_ask, confirm};
use crate::output::{self, Format, written};

#[derive(Serialize)]
struct Rule {
    prefix: String,
    each_child: bool,
    max_bytes: Option<u64>,
    max_keys: Option<u64>,
}

#[derive(Serialize)]
struct Row {
    prefix: String,
    bytes: u64,
    keys: u64,
    children: u64,
    state: &'static str,
    rule: Rule,
}

pub(crate) fn run(
    action: &QuotaAction,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    match action {
        QuotaAction::List => list(client, format, out),
        QuotaAction::Set(args) => set(args, client, format, out),
        QuotaAction::Remove { prefix } => remove(prefix.as_bytes(), client, format, out),
    }
}

fn list(client: &mut Client, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    let report = client.quotas()?.reply;
    if report.is_counting {
        output::note("the node is still counting, so the usage may be too low");
    }
    if report.omitted > 0 {
        output::note(&format!("{} children with less usage are not listed", report.omitted));
    }

    let rows = report.prefixes.iter().map(Row::of);
    written(match format {
        Format::Json => output::json(out, &rows.collect::<Vec<_>>()),
        Format::Text | Format::Table => {
            let header = ["prefix", "size", "keys", "state", "rule"];
            output::rows(out, format, header, rows.map(Row::cells))
        }
    })
}

fn set(
    args: &SetArgs,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let mut rule = QuotaRule::new(args.prefix.as_bytes(), args.size.map(|it| it.0), args.keys);
    rule.is_per_child = args.each_child;
    rule.validate().map_err(|error| Failure::Usage(error.to_string()))?;
    check_prefix(&rule)?;

    let existing = client.quotas()?.reply.prefixes;
    if existing.is_empty() {
        announce_first(args.yes)?;
    }
    client.change_quota(QuotaCommand::Set(rule.clone())).map_err(Failure::Write)?;

    if let Some(loss) = lost_limit(&rule, &existing) {
        output::note(&loss);
    }

    // The rule is set, so a failure to examine the cluster is not one of this command.
    let findings = health::observe(client).map(|seen| overcommitted_quotas(&seen));
    for Finding { problem, remedy, .. } in findings.unwrap_or_default() {
        output::note(&format!("{problem}: {remedy}"));
    }

    let rule = Rule::of(&rule);
    output::result(
        out,
        format,
        &format!("{} is limited to {}", rule.target(), rule.limits()),
        &rule,
    )
}

/// Rejects or points out a prefix that probably covers other keys than the operator intends.
fn check_prefix(rule: &QuotaRule) -> Result<(), Failure> {
    let prefix = escape::cell(&rule.prefix);
    if rule.prefix.split(|byte| *byte == b'/').any(|name| name.ends_with(b"*")) {
        return Err(Failure::Usage(format!(
            "the * in {prefix} is no wildcard: end the prefix before it, and to limit each child \
             of that prefix, add --each-child"
        )));
    }

    match rule.prefix.last() {
        None | Some(b'/') => {}
        // The next slash would end the child, so all keys of the folder would be in the same one.
        Some(_) if rule.is_per_child => {
            return Err(Failure::Usage(format!(
                "with --each-child, the prefix must end with /, and {prefix} does not"
            )));
        }
        Some(_) => output::note(&format!(
            "warning: {prefix} does not end with /, so keys such as {prefix}2/key share its quota"
        )),
    }
    Ok(())
}

/// Describes the limit of the enclosing quota that `rule` lacks, because limits are not inherited.
fn lost_limit(rule: &QuotaRule, existing: &[PrefixUsage]) -> Option<String> {
    let encloses =
        |it: &&QuotaRule| it.prefix != rule.prefix && rule.prefix.starts_with(&it.prefix);
    let rules = existing.iter().map(|usage| &usage.rule);
    let enclosing = rules.filter(encloses).max_by_key(|it| it.prefix.len())?;

    // A rule has at least one limit, so it lacks at most one.
    let flag = match (rule.max_bytes, rule.max_keys) {
        (None, _) => enclosing.max_bytes.and(Some("--size"))?,
        (_, None) => enclosing.max_keys.and(Some("--keys"))?,
        _ => return None,
    };
    Some(format!(
        "warning: the {flag} of the quota for {} does not apply to {}: to keep such a limit, \
         repeat this command with {flag}",
        Rule::of(enclosing).target(),
        Rule::of(rule).target()
    ))
}

/// Says what the first quota changes, and lets a person at a terminal back out.
fn announce_first(is_confirmed: bool) -> Result<(), Failure> {
    let consequence = "while a quota exists, the leader compacts the history to its share of the \
                       space, so a large history may be discarded at once";

    if is_confirmed || !can_ask() {
        output::note(consequence);
    } else if !confirm(consequence) {
        return Err(Failure::Incomplete("no quota was set".into()));
    }
    Ok(())
}

fn remove(
    prefix: &[u8],
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let prefixes = client.quotas()?.reply.prefixes;

    // The report omits what the caller may not read, so the server must first check the permission.
    client.change_quota(QuotaCommand::Remove(prefix.to_vec())).map_err(Failure::Write)?;

    let found = prefixes.iter().find(|usage| usage.prefix == prefix).ok_or(Failure::NotFound)?;
    let rule = Rule::of(&found.rule);
    if found.rule.prefix != prefix {
        let advice = format!("it is limited by the quota for {}", rule.target());
        return Err(Failure::NotFound.with_advice(advice));
    }

    output::result(out, format, &format!("removed the quota for {}", rule.target()), &rule)
}

impl Rule {
    fn of(rule: &QuotaRule) -> Self {
        let QuotaRule { max_bytes, max_keys, .. } = *rule;
        Self {
            prefix: escape::cell(&rule.prefix),
            each_child: rule.is_per_child,
            max_bytes,
            max_keys,
        }
    }

    fn target(&self) -> String {
        let each = if self.each_child { "each child of " } else { "" };
        format!("{each}{}", quoted_if_empty(&self.prefix))
    }

    fn limits(&self) -> String {
        let size = self.max_bytes.map(size_text);
        let keys = self.max_keys.map(|keys| format!("{keys} keys"));
        size.into_iter().chain(keys).collect::<Vec<_>>().join(" and ")
    }
}

impl Row {
    fn of(usage: &PrefixUsage) -> Self {
        let state = prefix_state(usage);
        let PrefixUsage { bytes, keys, children, .. } = *usage;
        let rule = Rule::of(&usage.rule);
        Self { prefix: escape::cell(&usage.prefix), bytes, keys, children, state, rule }
    }

    fn cells(self) -> [String; 5] {
        let usage = |used: u64, limit: Option<u64>, text: fn(u64) -> String| match limit {
            Some(limit) => {
                let percent = used.saturating_mul(100) / limit.max(1);
                format!("{} of {} ({percent}%)", text(used), text(limit))
            }
            None => text(used),
        };

        [
            quoted_if_empty(&self.prefix).into(),
            usage(self.bytes, self.rule.max_bytes, size_text),
            usage(self.keys, self.rule.max_keys, |keys| keys.to_string()),
            self.state.into(),
            self.rule.target(),
        ]
    }
}

fn quoted_if_empty(prefix: &str) -> &str {
    if prefix.is_empty() { "\"\"" } else { prefix }
}

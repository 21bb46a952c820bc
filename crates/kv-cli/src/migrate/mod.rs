//! `migrate`: runs a cluster as the standby of an etcd. The crate `kv-migrate` does the work, and
//! these modules print its results.

mod check;
mod freeze;
mod mirror;
mod status;
mod switch;

use std::io::Write;

use kv_client::Client;
use kv_migrate::{Etcd, Writer};

use crate::args::invocation::Invocation;
use crate::args::migrate::{MigrateAction, SourceArgs};
use crate::failure::Failure;
use crate::output::Format;

pub(crate) fn run(
    action: &MigrateAction,
    client: &mut Client,
    invocation: &Invocation,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    match action {
        MigrateAction::Check(args) => check::run(args, format, out),
        MigrateAction::Mirror(args) => mirror::run(args, client),
        MigrateAction::Status => status::run(client, format, out),
        MigrateAction::Switch(args) => switch::switch(args, client, invocation, format, out),
        MigrateAction::Promote(args) => switch::promote(args, client, invocation, format, out),
        MigrateAction::Freeze { cancel: false } => freeze::freeze(client, invocation, format, out),
        MigrateAction::Freeze { cancel: true } => freeze::cancel(client, format, out),
    }
}

/// Reads the standby's status, and prepares the client of its source.
fn connect(args: &SourceArgs, client: &Client) -> Result<(Etcd, Writer), Failure> {
    let access = args.access()?;
    let standby = Writer::new(client, &access)?;

    let known = standby.state().map(|state| &state.source);
    let urls = match known {
        Some(known) if args.from_etcd.is_empty() => &known.endpoints,
        _ => &args.from_etcd,
    };

    let mut source = Etcd::new(urls, &access)?;
    if let Some(known) = known {
        source.expect_cluster(known.cluster_id);
    }
    Ok((source, standby))
}

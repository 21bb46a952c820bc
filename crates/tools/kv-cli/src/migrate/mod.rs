//! `migrate`: runs a cluster as the standby of an etcd. The crate `etcd-migrate` does the work, and
//! these modules print its results.

mod check;
mod concerns;
mod freeze;
mod mirror;
mod opening;
mod status;
mod switch;

use std::io::Write;

use etcd_migrate::{Etcd, Writer};
use kv_client::Client;
use kv_client::kv_proto::ExitCode;

use crate::args::invocation::Invocation;
use crate::args::migrate::{MigrateAction, SourceArgs};
use crate::auth::password::etcd_access;
use crate::failure::Failure;
use crate::output::Format;

/// The mirror cannot copy a change of its own password, because that change ends its login.
const STALE_PASSWORD_ADVICE: &str = "the standby rejects the login of --etcd-user too. If that \
    password was changed in etcd, the standby still has the old password: start the mirror once \
    with --user and the old password, and keep the new one for --etcd-user";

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
    let access = etcd_access(&args.credentials())?;
    let standby = match Writer::new(client, &access).map_err(Failure::from) {
        Err(failure) if failure.exit_code() == ExitCode::NotPermitted && access.login.is_some() => {
            return Err(failure.with_advice(STALE_PASSWORD_ADVICE));
        }
        result => result?,
    };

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

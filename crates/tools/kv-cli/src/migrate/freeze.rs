//! `migrate freeze`: keeps the keys of this cluster unchanged, for the last snapshot before a
//! migration back to etcd.

use std::io::Write;

use kv_client::Client;
use kv_client::kv_proto::AlarmCommand;
use kv_client::kv_proto::admin::Alarm;
use serde::Serialize;

use crate::args::invocation::Invocation;
use crate::failure::Failure;
use crate::output::{self, Format};

/// The member ID of the alarm. No switch uses it, so `--cancel` cannot thaw the source of one.
const MEMBER: u64 = 9080;

#[derive(Serialize)]
struct Outcome {
    revision: u64,
}

pub(super) fn freeze(
    client: &mut Client,
    invocation: &Invocation,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let cancel = invocation.command("migrate freeze --cancel");
    output::note(&format!("to accept writes again, run: {cancel}"));

    let raise = AlarmCommand::Raise { kind: Alarm::Corrupt, member: MEMBER, clears_itself: false };
    let revision = client.change_alarms(raise).map_err(Failure::Write)?.header.revision.get();
    output::result(out, format, &format!("frozen at revision {revision}"), &Outcome { revision })
}

pub(super) fn cancel(
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let disarm = AlarmCommand::Disarm { kind: Alarm::Corrupt, member: MEMBER };
    let revision = client.change_alarms(disarm).map_err(Failure::Write)?.header.revision.get();
    output::result(out, format, "the freeze is cancelled", &Outcome { revision })
}

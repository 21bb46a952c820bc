//! Arguments of `migrate switch` and `migrate promote`.

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use etcd_migrate::checks::Check;
use units::whole;

use super::migrate::SourceArgs;

#[derive(Debug, Args)]
pub(crate) struct SwitchArgs {
    /// Run this shell command once the source is frozen. It must kill every member, and keep it
    /// from restarting [default: wait until you have done that]
    #[arg(long, value_name = "COMMAND")]
    pub(crate) stop_source: Option<String>,
    /// Exit once the source is frozen and drained. Stop its members then, and repeat the switch
    /// with --assume-down
    #[arg(long, conflicts_with_all = ["stop_source", "dry_run", "cancel"])]
    pub(crate) freeze_only: bool,
    /// Only run the checks
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Cancel an unfinished switch, so that the source accepts writes again
    #[arg(long, conflicts_with = "dry_run")]
    pub(crate) cancel: bool,
    /// Do not run this check
    #[arg(long, value_name = "CHECK", value_delimiter = ',', value_parser = check())]
    pub(crate) skip_check: Vec<Check>,
    #[command(flatten)]
    pub(crate) fence: FenceArgs,
}

fn check() -> impl TypedValueParser<Value = Check> {
    PossibleValuesParser::new(Check::ALL.map(Check::name)).try_map(|name| {
        Check::ALL.into_iter().find(|check| check.name() == name).ok_or("no such check")
    })
}

#[derive(Debug, Args)]
pub(crate) struct PromoteArgs {
    /// Raise the revision by this number, which must exceed the lost revisions [default: one for
    /// each microsecond of lag, plus 1000000000; none after a drain]
    #[arg(long, value_name = "N", value_parser = whole(1_u64..=1 << 61))]
    pub(crate) bump_revision: Option<u64>,
    /// Open the standby even if its copy is incomplete
    #[arg(long)]
    pub(crate) allow_incomplete: bool,
    #[command(flatten)]
    pub(crate) fence: FenceArgs,
}

/// How to establish that the source is gone.
#[derive(Debug, Args)]
pub(crate) struct FenceArgs {
    /// State that these unreachable members of the source have exited and cannot restart. If one
    /// still runs, a lock can get two holders
    #[arg(long, value_name = "MEMBER,...", value_delimiter = ',')]
    pub(crate) assume_down: Vec<String>,
    #[command(flatten)]
    pub(crate) source: SourceArgs,
}

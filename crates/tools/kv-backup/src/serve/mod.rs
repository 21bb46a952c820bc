//! `serve`: opens one archived moment as a throwaway node.
//!
//! Rules:
//! 1. The node is a new cluster of one member, and gets no option from the environment. So it has
//!    no way to contact the original cluster.
//! 2. Every local user can connect to loopback. So the node demands fresh credentials from its
//!    first request on, and no password or certificate of the original cluster is valid.
//! 3. All files are in one private directory, which is removed after the node has exited.
//!
//! A real node has both protocols and the console, and this binary need not link the server. The
//! cost is that the state is written three times: by the replay, as a snapshot, and as the node's
//! directory.
//!
//! `node` runs the process, and `access` has the credentials.
//!
//! What it does not do: the node is not read-only, because a Kubernetes API server must write to
//! start. After SIGKILL, the node exits, but the directory stays.

mod access;
mod node;

use std::env;
use std::fs::{File, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use serde_json::json;
use tempfile::TempDir;
use units::whole;

use self::access::Access;
use self::node::Launcher;
use crate::archive::Archive;
use crate::archive::encryption::Keys;
use crate::archive::storage::Location;
use crate::args::ReplayArgs;
use crate::choice::Target;
use crate::failure::{Failure, written};
use crate::rebuild::{Rebuilt, rebuild};
use crate::time::{Zone, rfc_3339};
use crate::{replay, restore, signals};

#[derive(Debug, clap::Args)]
pub(crate) struct ServeArgs {
    #[command(flatten)]
    location: Location,

    /// The moment, such as 'yesterday 14:05' (local time), 2026-12-26T13:05:00Z or '10m ago'
    /// [default: the newest]
    #[arg(long, value_name = "TIME", conflicts_with = "revision")]
    at: Option<String>,

    /// The revision to serve
    #[arg(long, visible_alias = "rev", value_name = "N", value_parser = whole(1..=u64::MAX))]
    revision: Option<u64>,

    /// Serve clients on this port of 127.0.0.1 [default: a free port]
    #[arg(long, value_name = "PORT", value_parser = whole(1..=u16::MAX))]
    port: Option<u16>,

    #[command(flatten)]
    replay: ReplayArgs,

    /// Print one line of JSON when the node is ready
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: &ServeArgs, out: &mut impl Write) -> Result<(), Failure> {
    let zone = Zone::of_system()?;
    let target = Target::from_flags(args.at.as_deref(), args.revision, &zone)?;
    let keys = Keys::for_reading(&args.replay.identity)?;
    let archive = Archive { storage: args.location.open()?, keys };

    signals::catch()?;
    signals::catch_hangup()?;
    let dir = private_directory(&args.replay.work_dir.clone().unwrap_or_else(env::temp_dir))?;
    let launcher = Launcher::prepare(dir.path(), args.port)?;

    let rebuilt = rebuild(&archive, args.replay.series.as_deref(), target, dir.path(), &zone)?;
    let Rebuilt { series, moment, .. } = rebuilt;
    let snapshot = write_locked_snapshot(rebuilt, dir.path())?;

    let mut node = launcher.start(&snapshot)?;
    let access = Access::create(&mut node)?;

    let report = if args.json {
        let report = json!({
            "series": series.to_string(),
            "revision": moment.revision,
            "time": rfc_3339(moment.millis),
            "endpoint": access.endpoint,
            "credentials": access.credentials.to_string_lossy(),
        });
        report.to_string()
    } else {
        format!(
            "serving revision {}, as of {}, from series {series}\n\n{access}\n\n\
             Writes change only this copy. Press Ctrl-C to stop the node and delete the copy.",
            moment.revision,
            zone.text(moment.millis),
        )
    };
    written(writeln!(out, "{report}"))?;

    node.serve_until_signal()?;
    dir.close().map_err(|why| Failure::unavailable(format!("cannot delete the copy: {why}")))
}

fn private_directory(parent: &Path) -> Result<TempDir, Failure> {
    let mut builder = tempfile::Builder::new();
    builder.prefix("kv-backup-").permissions(Permissions::from_mode(0o700));

    builder.tempdir_in(parent).map_err(|why| {
        let parent = parent.display();
        Failure::usage(format!("cannot create a directory in {parent}: {why}; see --work-dir"))
    })
}

fn write_locked_snapshot(mut rebuilt: Rebuilt, dir: &Path) -> Result<PathBuf, Failure> {
    // `--secure` alone keeps the old passwords, and enables authentication only after the start.
    rebuilt.snapshot.lock_users().map_err(|error| replay::local(&error))?;
    // A full prefix could keep a Kubernetes API server from starting on the copy.
    rebuilt.snapshot.remove_quotas();

    let path = dir.join("snapshot");
    File::create_new(&path)
        .and_then(|file| restore::write_snapshot(rebuilt, &file))
        .map_err(|why| Failure::unavailable(format!("cannot write {}: {why}", path.display())))?;
    Ok(path)
}

//! `kv-server etcd FLAGS`, and the same when the binary is called `etcd`: turns etcd's flags into
//! those of a node. No other module knows how the node was started.
//!
//! Reading order: `catalogue` says what becomes of each flag. `given` reads them from the command
//! line, the variables and the YAML file, and `translate` writes the native flags.

mod catalogue;
mod given;
mod translate;

use std::ffi::OsString;
use std::io;
use std::path::Path;

use kv_proto::FEATURE_LEVEL;
use raft_net_tcp::PEERS_FILE;
use raft_node::{Rejoin, Superseded};
use raft_storage::{FileDisk, LogIdentity, META_FILE};

use self::given::Given;
use self::translate::translate;
use crate::config::{JOINED_FILE, Options, RecoverOptions, RevisionOptions, Settings};
use crate::offline::recover;
use crate::startup::has_etcd_data;

/// What the process does.
#[derive(Debug)]
pub enum Start {
    /// Prints this text, and exits.
    Print(String),
    /// Continues with a native command line.
    Node(Translation),
}

/// A native command line.
#[derive(Debug, Default)]
pub struct Translation {
    /// The name of the program, and its flags.
    pub arguments: Vec<OsString>,
    /// A sentence for each flag that has no effect, or another one than in etcd.
    pub notes: Vec<String>,
    /// Only warnings and errors are to be logged.
    pub is_quiet: bool,
}

/// Translates the command line if it is meant for etcd, and returns it as it is otherwise.
/// `--force-new-cluster` takes effect here.
///
/// # Errors
///
/// A sentence about a flag that is wrong, or that cannot be honoured.
pub fn prepare(
    arguments: Vec<OsString>,
    variables: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Start, String> {
    let flags = match &*arguments {
        [program, flags @ ..] if Path::new(program).ends_with("etcd") => flags,
        [_, command, flags @ ..] if command == "etcd" => flags,
        _ => return Ok(Start::Node(Translation { arguments, ..Translation::default() })),
    };
    let given = Given::read(flags, variables)?;
    if given.is_on("help") {
        return Ok(Start::Print(catalogue::help()));
    }
    if given.is_on("version") {
        // Installers compare the first line with the version that they want.
        let (etcd, own) = (kv_gateway::etcd::VERSION, env!("CARGO_PKG_VERSION"));
        let own = format!("Quorate Version: {own} (feature level {FEATURE_LEVEL})");
        return Ok(Start::Print(format!("etcd Version: {etcd}\n{own}")));
    }
    let data_dir = given.data_dir();
    let stored = stored_identity(&data_dir);
    let translation = translate(&given, stored.as_ref(), has_etcd_data(&data_dir))?;
    let is_dry_run = given.is_on("print-config") || given.is_on("check-config");
    // A restart with the flag must not recover the same node again and again.
    let has_others = stored.is_some_and(|stored| {
        stored.description.contains(',')
            || [PEERS_FILE, JOINED_FILE].iter().any(|name| data_dir.join(name).exists())
    });
    let is_needed = has_others || recover::is_unfinished(&data_dir);
    if !given.is_on("force-new-cluster") || is_dry_run || !is_needed {
        return Ok(Start::Node(translation));
    }
    // A wrong flag must change nothing.
    let Ok((options, _)) = Options::load(translation.arguments.clone(), []) else {
        // The start reports it.
        return Ok(Start::Node(translation));
    };
    Settings::try_from(options.node).map_err(|why| why.to_string())?;
    let revision = RevisionOptions { bump_revision: None };
    let options = RecoverOptions { data_dir, yes: true, revision };
    recover::run(&options, &mut io::empty(), &mut io::stderr())
        .map_err(|why| format!("--force-new-cluster: {why}"))?;
    translate(&given, stored_identity(&options.data_dir).as_ref(), false).map(Start::Node)
}

/// Returns whom the data directory belongs to, unless the node must find its cluster again. A
/// directory that cannot be read is reported when the node starts.
fn stored_identity(dir: &Path) -> Option<LogIdentity> {
    let is_usable = dir.join(META_FILE).exists()
        && !Rejoin::is_unfinished(dir)
        && Superseded::find(dir).is_ok_and(|marker| marker.is_none());
    let disk = is_usable.then(|| FileDisk::create(dir))?;
    disk.and_then(|disk| raft_storage::identity(&disk)).ok()?
}

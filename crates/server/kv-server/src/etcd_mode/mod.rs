//! `kv-server etcd FLAGS`, and the same when the binary is called `etcd`: turns etcd's flags into
//! those of a node. No other module knows how the node was started.
//!
//! Reading order: `catalogue` says what becomes of each flag. `given` reads them from the command
//! line, the variables or the `config_file`, and `translate` writes the native flags.

mod catalogue;
mod config_file;
mod given;
mod translate;

use std::ffi::OsString;
use std::path::Path;

use kv_proto::FEATURE_LEVEL;
use raft_driver::lifecycle::Markers;
use raft_storage::{FileDisk, LogIdentity, META_FILE};

use self::given::EtcdFlags;
use self::translate::{Stored, translate, translate_restore};
use crate::cluster::given_urls::GivenUrls;
use crate::config::{Options, RestoreArguments, flag_name};
use crate::startup::layout;

/// The subcommands of etcd's binary. Both are proxies, which also work in front of this server.
const PROXIES: [&str; 2] = ["grpc-proxy", "gateway"];

/// What a command line asks for.
#[derive(Debug)]
pub enum Start {
    /// Print this help or version, and exit.
    Print(String),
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
///
/// # Errors
///
/// A sentence about a flag that is wrong, or that cannot be honoured.
pub fn prepare(
    arguments: Vec<OsString>,
    variables: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Start, String> {
    if let Some(restore) = RestoreArguments::split(&arguments)
        && let Some(flags) = etcd_flags(&restore.member)
    {
        let given = EtcdFlags::read(flags, variables)?;
        return translate_restore(&given, restore.own).map(Start::Node);
    }

    let flags = match &*arguments {
        [program, flags @ ..] if Path::new(program).ends_with("etcd") => flags,
        [_, command, flags @ ..] if command == "etcd" => flags,
        _ => return Ok(Start::Node(Translation { arguments, ..Translation::default() })),
    };
    if let Some(command) = PROXIES.iter().find(|it| flags.first().is_some_and(|word| word == *it)) {
        return Err(format!(
            "Quorate has no command '{command}': run 'etcd {command}' with etcd's own binary or \
             image, and give it Quorate's client URLs as --endpoints"
        ));
    }
    let given = EtcdFlags::read(flags, variables)?;

    if given.is_on("help") {
        return Ok(Start::Print(catalogue::help()));
    }
    if given.is_on("version") {
        // Installers compare the first line with the version that they want.
        let etcd = kv_gateway::etcd::VERSION;
        let own = format!("Quorate Version: {} (feature level {FEATURE_LEVEL})", kv_node::VERSION);
        return Ok(Start::Print(format!("etcd Version: {etcd}\n{own}")));
    }

    let data_dir = given.data_dir();
    let wal_dir = given.get("wal-dir").map(Path::new);
    // The node reports an error of `member/` when it starts.
    let is_replaced = layout::is_replaced(&data_dir, wal_dir).unwrap_or(false);
    let stored = Stored {
        identity: stored_identity(&data_dir).filter(|_| !is_replaced),
        given_urls: GivenUrls::read(&data_dir),
        has_etcd_data: layout::has_etcd_data(&data_dir),
        has_log: data_dir.join(META_FILE).exists(),
    };
    translate(&given, &stored).map(Start::Node)
}

/// Returns the flags of a member to restore, if they follow the word `etcd` or include a flag that
/// only etcd has.
fn etcd_flags(member: &[OsString]) -> Option<&[OsString]> {
    if member.first()? == "etcd" {
        return Some(&member[1..]);
    }

    let mut names = member.iter().filter_map(|word| flag_name(word.to_str()?));
    names.any(|name| catalogue::find(name).is_some() && !Options::has_flag(name)).then_some(member)
}

/// Returns whom the data directory belongs to, unless the node must find its cluster again. A
/// directory that cannot be read is reported when the node starts.
fn stored_identity(dir: &Path) -> Option<LogIdentity> {
    if !Markers::new(dir).has_usable_log() {
        return None;
    }

    let disk = FileDisk::existing(dir).ok()?;
    raft_storage::identity(&disk).ok()?
}

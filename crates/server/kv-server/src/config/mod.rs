//! The configuration of a node: from the command line to checked values.
//!
//! Reading order: `command_line` has the subcommands, and `options` the flags of a node. `settings`
//! turns the flags into [`Settings`], whose values do not contradict each other. `origins` parses
//! `--allow-origin`, and `client_bind` its flag. `timing` has the presets, `memory` the defaults
//! that follow the machine, and `tls` the certificates. `restore` loads the flags of a member that
//! is being restored. `service` recognises the packaged service's file, and `loopback_name` a host
//! name that hides the node from other machines. `production` tells a network from an experiment,
//! `exposure` rejects ports that would be open to it, and `root_password` detects a variable that
//! only seems to protect the cluster. `member_record` has the file that outlives a volume, and
//! `safety` lists the options that all members should share.

mod announcement;
mod client_bind;
mod command_line;
mod exposure;
mod loopback_name;
mod member_record;
mod memory;
mod node_id;
mod options;
mod origins;
mod place;
mod production;
mod restore;
mod root_password;
mod safety;
mod service;
mod settings;
mod short_help;
mod timing;
mod tls;

pub(crate) use announcement::Announcement;
pub use client_bind::ClientBind;
pub use command_line::{Command, LogCommand, Options, SnapshotCommand};
pub(crate) use command_line::{DemoOptions, RecoverOptions, ResolveOptions, RevisionOptions};
pub(crate) use loopback_name::{LoopbackName, is_loopback_name};
pub(crate) use member_record::MemberRecord;
pub(crate) use memory::{MemorySources, node_memory, read_ahead_bytes};
pub use options::NodeOptions;
pub(crate) use options::{EtcdOptions, SettingFlags};
pub use origins::Origins;
pub(crate) use restore::{MemberStart, RestoreArguments, RestoreOptions, flag_name};
pub(crate) use root_password::RootPasswordVariable;
pub use settings::Settings;
pub(crate) use settings::{
    MemberSettings, SettingsError, address_to_bind, is_anywhere, state_file,
};
pub(crate) use timing::{Timing, TimingMode};
pub(crate) use tls::{Automatic, NODE_HOST, TlsSettings, automatic_files};

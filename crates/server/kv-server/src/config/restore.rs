//! The command line of `restore`: its own flags, mixed with those of the member to restore.
//!
//! The member's flags, variables and file are loaded exactly as at a start, so that the restore
//! and the start cannot disagree about the member list or the data directory.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::builder::Resettable;
use clap::error::{ContextKind, ErrorKind};
use clap::{Args, CommandFactory, Parser};
use flags::{Configuration, ConfigurationError, Origin};

use super::command_line::{
    CONFIG_VARIABLE, Command, DEFAULT_DIR_VARIABLE, Options, RevisionOptions, path_in,
};
use super::options::MemberOptions;
use super::settings::MemberSettings;

const USAGE: &str = "kv-server restore [OPTIONS] --snapshot <FILE>";

const JOINS: &str = "--join is not a member list, so each member that is restored with it becomes \
    a separate cluster: restore every member with --node-id and the complete --cluster, or restore \
    only one member and let the others join with empty data directories";

const NO_DATA_DIR: &str = "the configuration file has no data-dir, so this restores into \
    ./kv-data: for the packaged systemd unit, restore with --data-dir /var/lib/kv-server instead";

/// The flags of `restore`.
#[derive(Clone, Debug, Args)]
pub struct RestoreOptions {
    /// The snapshot to restore
    #[arg(long, value_name = "FILE")]
    pub snapshot: PathBuf,

    /// The identity of the new node. Its data directory must be empty or missing.
    #[command(flatten)]
    pub member: MemberOptions,

    /// An arbitrary string that distinguishes this cluster from others restored from the same
    /// snapshot with the same members
    #[arg(long, value_name = "WORD", default_value = "", hide_default_value = true)]
    pub token: String,

    /// Keep the certificate authorities of a secure cluster: the file tls/keyring in the data
    /// directory of any of its nodes [default: new ones, for a cluster of one node]
    #[arg(long, value_name = "FILE")]
    pub keyring: Option<PathBuf>,

    /// Accept a --keyring whose authorities have replaced those of the backup in a later rotation
    #[arg(long, requires = "keyring")]
    pub newer_keyring: bool,

    /// Restore the backup of a secure cluster without TLS, so that anyone who reaches the Raft port
    /// can become root
    #[arg(long, conflicts_with = "keyring")]
    pub plaintext: bool,

    /// The first revision of the new cluster.
    #[command(flatten)]
    pub revision: RevisionOptions,

    /// The configuration file of the new node
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,

    #[arg(skip)]
    pub(crate) start: MemberStart,
}

/// How the restored member is started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum MemberStart {
    /// By `kv-server` with these arguments.
    Native { arguments: Vec<String>, is_secure: bool },
    /// With etcd's flags, of which `restore` may have been given only a few.
    #[default]
    AsEtcd,
}

impl MemberStart {
    /// Adds `--secure`, unless the member's options have it.
    pub(crate) fn make_secure(&mut self) {
        if let Self::Native { arguments, is_secure: is_secure @ false } = self {
            arguments.push("--secure".into());
            *is_secure = true;
        }
    }
}

/// The arguments of `kv-server restore`, by whom they describe.
#[derive(Debug)]
pub(crate) struct RestoreArguments {
    /// The program, the word `restore`, and the flags that no node has.
    pub(crate) own: Vec<OsString>,
    pub(crate) member: Vec<OsString>,
}

impl RestoreArguments {
    /// Returns `None` for any other command line.
    pub(crate) fn split(arguments: &[OsString]) -> Option<Self> {
        let (head, words) = arguments.split_at_checked(2)?;
        if head[1] != "restore" {
            return None;
        }

        let restore = RestoreOptions::augment_args(clap::Command::new("restore"));
        let mut own = head.to_vec();
        let mut member = Vec::new();
        let mut words = words.iter().cloned();
        while let Some(word) = words.next() {
            let text = word.to_string_lossy();
            let name = flag_name(&text).filter(|name| !Options::has_flag(name));
            let flag = restore.get_arguments().find(|flag| flag.get_long() == name);
            let takes_value = flag.is_some_and(|flag| flag.get_action().takes_values());

            if takes_value && !text.contains('=') {
                own.push(word);
                own.extend(words.next());
            } else if flag.is_some() || matches!(name, Some("h" | "help")) {
                own.push(word);
            } else if word != "--" {
                member.push(word);
            }
        }
        Some(Self { own, member })
    }

    /// Returns the member's options, with `restore` as their command.
    pub(super) fn load(
        self,
        variables: &[(OsString, OsString)],
    ) -> Result<(Options, Configuration), ConfigurationError> {
        let own = Options::try_parse_from(&self.own).map_err(ConfigurationError::Flags)?;
        let file_of_variable = path_in(variables, CONFIG_VARIABLE);
        let default_dir = path_in(variables, DEFAULT_DIR_VARIABLE);

        let arguments = [&self.own[..1], &self.member].concat();
        let loaded = Options::load_layers(member_parser(), &arguments, variables);
        let (mut options, mut found) = loaded.map_err(|error| self.suggest_own_flag(error))?;
        let (Some(Command::Restore(mut restore)), None) = (own.command, &options.command) else {
            return Err(rejected("restore cannot be combined with another command"));
        };
        restore.member = options.node.member.clone();
        restore.config = options.configuration.config.clone().or(file_of_variable);
        if restore.token.is_empty() {
            restore.token = options.node.cluster_token.clone().unwrap_or_default();
        }

        match found.origin("join") {
            Some(Origin::Flag) => return Err(rejected(JOINS)),
            // This may be the only node to be restored. Its first start checks that.
            Some(_) => found.warnings.push(found.explain(JOINS)),
            None => {}
        }

        let has_dir = found.origin("data-dir").is_some() || default_dir.is_some();
        if !has_dir && restore.config.is_some() && restore.member.data_dir.is_relative() {
            found.warnings.push(NO_DATA_DIR.to_owned());
        }

        if !options.node.etcd.etcd_layout {
            let mut arguments = implied_flags(&restore, &options, &found)?;
            arguments.extend(self.member.iter().map(|word| word.to_string_lossy().into_owned()));
            restore.start =
                MemberStart::Native { arguments, is_secure: options.node.tls.is_secure() };
        }
        options.command = Some(Command::Restore(restore));
        Ok((options, found))
    }

    /// Reports an unknown flag as a mistyped flag of `restore`. The member's parser would suggest
    /// `--key-file` for `--keyrin`.
    fn suggest_own_flag(&self, error: ConfigurationError) -> ConfigurationError {
        if let ConfigurationError::Flags(error) = &error
            && error.kind() == ErrorKind::UnknownArgument
            && let Some(flag) = error.get(ContextKind::InvalidArg)
        {
            let arguments = self.own.iter().cloned().chain([flag.to_string().into()]);
            if let Err(error) = Options::try_parse_from(arguments) {
                return ConfigurationError::Flags(error);
            }
        }
        error
    }
}

/// Returns a parser for a part of a node's options. For example, the file may have `cert-file`,
/// while only the service's command line has the `--key-file` that a start requires.
fn member_parser() -> clap::Command {
    let parser = Options::command().mut_args(|flag| flag.requires(Resettable::Reset));
    parser.mut_arg("advertise", |flag| flag.requires("bind")).override_usage(USAGE)
}

/// Returns the flags that identify the member, and that neither the typed flags nor the file have.
/// With them, the start does not depend on the environment of `restore`.
fn implied_flags(
    restore: &RestoreOptions,
    options: &Options,
    found: &Configuration,
) -> Result<Vec<String>, ConfigurationError> {
    let member = MemberSettings::try_from(restore.member.clone());
    let member = member.map_err(|error| rejected(&found.explain(&error.to_string())))?;
    let identity = [
        ("node-id", member.node_id.to_string()),
        ("cluster", member.members.to_string()),
        ("data-dir", member.data_dir.display().to_string()),
    ];

    let mut flags = Vec::new();
    for (name, value) in identity {
        if matches!(found.origin(name), None | Some(Origin::Variable(_))) {
            flags.extend([format!("--{name}"), value]);
        }
    }
    if let (Some(file), None) = (&restore.config, &options.configuration.config) {
        flags.extend(["--config".to_owned(), file.display().to_string()]);
    }
    Ok(flags)
}

/// Returns the name in a word such as `--name=value`. etcd also accepts a single dash.
pub(crate) fn flag_name(word: &str) -> Option<&str> {
    word.strip_prefix('-')?.trim_start_matches('-').split('=').next()
}

fn rejected(why: &str) -> ConfigurationError {
    ConfigurationError::VariableOrFile(why.to_owned())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::etcd_mode::{self, Start};

    const THREE: &str = "1=a:1,2=b:1,3=c:1";
    const ETCD_THREE: &str = "c=https://c:1,a=https://a:1,b=https://b:1";

    fn load(flags: &str, variables: &[(&str, &str)]) -> Result<RestoreOptions, String> {
        let line = format!("kv-server restore --snapshot file {flags}");
        let words = line.split_whitespace().map(OsString::from).collect();
        let variables = variables.iter().map(|(name, value)| (name.into(), value.into()));
        let Start::Node(native) = etcd_mode::prepare(words, variables.clone())? else { panic!() };

        match Options::load(native.arguments, variables) {
            Ok((Options { command: Some(Command::Restore(restore)), .. }, _)) => Ok(*restore),
            other => Err(format!("{:?}", other.err())),
        }
    }

    fn identity(restore: &RestoreOptions) -> String {
        let member = MemberSettings::try_from(restore.member.clone()).unwrap();
        format!("{} of {} in {}", member.node_id, member.members, member.data_dir.display())
    }

    fn start(restore: &RestoreOptions) -> String {
        let MemberStart::Native { arguments, .. } = &restore.start else { panic!("{restore:?}") };
        arguments.join(" ")
    }

    #[test]
    fn all_flags_of_a_member_are_accepted_and_kept_for_its_start() {
        let flags = format!("--node-id kv-1 --cluster {THREE} --name b --quota=1GiB --data-dir d");
        let restore = load(&format!("--plaintext {flags} --token=t"), &[]).unwrap();

        assert_eq!(identity(&restore), format!("2 of {THREE} in d"));
        assert!(restore.plaintext && restore.token == "t");
        assert_eq!(start(&restore), flags);
        assert!(load("--frobnicate", &[]).is_err());
        assert!(load("demo", &[]).is_err());
    }

    #[test]
    fn the_start_names_what_variables_have_set() {
        let variables = [("KV_CLUSTER", THREE), ("KV_DEFAULT_DATA_DIR", "d")];
        let restore = load("", &variables).unwrap();
        assert_eq!(start(&restore), format!("--node-id 1 --cluster {THREE} --data-dir d"));
    }

    #[test]
    fn a_member_list_replaces_the_join_of_a_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "join = 'a:1'\njoin-token = 't'\nreplace = 1\ndata-dir = 'd'").unwrap();
        let config = format!("--config {}", file.path().display());
        assert!(load("--join a:1", &[]).unwrap_err().contains("separate cluster"));

        let flags = format!("{config} --node-id 2 --cluster {THREE}");
        let restore = load(&flags, &[]).unwrap();
        assert_eq!(identity(&restore), format!("2 of {THREE} in d"));
        assert_eq!(start(&restore), flags);
    }

    #[test]
    fn flags_variables_and_the_file_of_etcd_describe_the_same_member() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, format!("name: b\ninitial-cluster: {ETCD_THREE}\n")).unwrap();
        let flags = format!("--name b -initial-cluster {ETCD_THREE}");

        for restore in [
            load(&flags, &[]),
            load(&format!("{flags} --initial-advertise-peer-urls=https://b:1"), &[]),
            load(&format!("-- etcd {flags} --initial-cluster-state=existing"), &[]),
            load(&format!("--config-file {}", file.path().display()), &[]),
            load("etcd", &[("ETCD_NAME", "b"), ("ETCD_INITIAL_CLUSTER", ETCD_THREE)]),
        ] {
            let restore = restore.unwrap();
            assert_eq!(identity(&restore), format!("2 of {THREE} in b.etcd"));
            assert_eq!(restore.start, MemberStart::AsEtcd);
        }
    }

    #[test]
    fn flags_of_etcd_that_do_not_fit_the_member_list_are_rejected() {
        for (flags, reason) in [
            ("--name x", "is not in --initial-cluster"),
            ("--name b --initial-advertise-peer-urls https://a:1", "use the same URL"),
            ("--name b --force-new-cluster", "separate cluster"),
        ] {
            let error = load(&format!("--initial-cluster {ETCD_THREE} {flags}"), &[]).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}

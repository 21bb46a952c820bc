//! [`Session`]: dispatches each command to its module, and keeps the client between commands.

use std::io::{self, Write};
use std::mem;
use std::os::unix::ffi::OsStrExt;

use kv_client::kv_proto::Consistency;
use kv_client::{BackupOptions, Client, Config, Kv};
use kv_connect::password::LoginArgs;
use kv_connect::tls::TlsArgs;
use kv_connect::{ConnectArgs, Environment};

use crate::args::commands::{Action, CertAction, CopyArgs, SnapshotAction, UndoArgs};
use crate::args::context::ContextAction;
use crate::args::invocation::Invocation;
use crate::args::line::Overrides;
use crate::args::migrate::MigrateAction;
use crate::args::{Args, context};
use crate::auth::{self, audit, roles, users};
use crate::bench;
use crate::cluster::{
    alarm, certificate, demo, doctor, endpoints_file, init, keyring, leader, members, quota,
    refresh, settings, status, top, trace,
};
use crate::console;
use crate::coordination::{lease, lock, supervisor};
use crate::failure::Failure;
use crate::input::Input;
use crate::keys::copy::{self, Verb};
use crate::keys::history::{self, Scope};
use crate::keys::{compact, diff, edit, read, tree, txn, undo, watch, write};
use crate::migrate;
use crate::output::{self, Format, written};
use crate::transfer::{apply, export, import, snapshot};

/// The client and the output format of a series of commands.
pub(crate) struct Session {
    client: Client,
    login: LoginArgs,
    format: Format,
    environment: Environment,
    tls: TlsArgs,
    connect: ConnectArgs,
    /// The variable or the line of a file that names the cluster for each new process.
    inherited_from: Option<String>,
    /// The cluster's name for the prompt. It is `None` after a `context use` that has selected no
    /// cluster, because the following commands are not meant for the previous one.
    pub(crate) cluster_name: Option<String>,
    /// How the commands that this session suggests begin.
    pub(crate) invocation: Invocation,
    /// Whether the last output has no newline at its end.
    has_unfinished_line: bool,
    /// Whether the session runs a single command that needs no cluster.
    is_offline: bool,
}

impl Session {
    /// Prepares the client, without opening a connection yet.
    pub(crate) fn new(args: &Args) -> Result<Self, Failure> {
        // `cert check` examines the TLS files, so they may be unusable. `context`, `migrate check`
        // and the helper processes of `lock` do not connect either.
        let is_offline = matches!(
            args.action,
            Some(
                Action::Cert { action: CertAction::Check(_) }
                    | Action::Context { .. }
                    | Action::Migrate { action: MigrateAction::Check(_) }
                    | Action::Supervise { .. }
                    | Action::RunWithParent { .. }
            )
        );

        let connect = &args.connect;
        let mut config = if is_offline {
            Config::default()
        } else {
            connect.config().map_err(Failure::Usage)?
        };

        // `login` and `logout` must neither prompt here nor fail for a login that has expired.
        if !is_offline && !matches!(args.action, Some(Action::Login { .. } | Action::Logout)) {
            config = connect.with_credentials(config).map_err(Failure::Usage)?;
        }

        let mut session =
            Self::with_config(connect, &config, args.output, args.invocation.clone())?;
        session.is_offline = is_offline || matches!(args.action, Some(Action::Logout));
        Ok(session)
    }

    fn with_config(
        connect: &ConnectArgs,
        config: &Config,
        format: Format,
        invocation: Invocation,
    ) -> Result<Self, Failure> {
        // Commands derive further clients from this one, for addresses that the nodes report.
        let config = config.for_one_cluster();
        let client = Client::with_config(connect.endpoints().map_err(Failure::Usage)?, config)?;
        Ok(Self {
            client,
            login: connect.login.clone(),
            format,
            environment: Environment::new(connect).map_err(Failure::Usage)?,
            tls: connect.tls.clone(),
            connect: connect.clone(),
            inherited_from: connect.inherited_from(),
            cluster_name: Some(connect.cluster_name().map_err(Failure::Usage)?),
            invocation,
            has_unfinished_line: false,
            is_offline: false,
        })
    }

    /// Runs `context use` at the prompt or in a script.
    fn switch(&mut self, name: Option<String>, format: Format) -> Result<(), Failure> {
        // If the switch fails, the following commands must not go to the previous cluster.
        if name.is_some() || self.connect.context.is_some() {
            self.cluster_name = None;
        }

        if let Some(name) = &name {
            let connect = self.connect.switched_to(name).map_err(Failure::Usage)?;
            let mut config = connect.config().map_err(Failure::Usage)?;
            config = connect.with_credentials(config).map_err(Failure::Usage)?;
            let invocation = self.invocation.switched_to(name);
            let mut switched = Self::with_config(&connect, &config, self.format, invocation)?;
            switched.inherited_from = self.inherited_from.take();
            *self = switched;

            if let Some(origin) = &self.inherited_from {
                output::warn(&format!("{origin} overrides the context in later runs of kv-cli"));
            }
        }

        context::run(ContextAction::Use { name }, &self.connect, format, &mut io::stdout())
    }

    /// Warns if the credentials list too few nodes. `code` is the session's exit code.
    pub(crate) fn check_endpoints(&self, code: u8) {
        if !self.is_offline {
            endpoints_file::check(&self.connect, &self.client, code);
        }
    }

    /// Starts a new line on the terminal if the last output did not end with one, because the
    /// prompt would overwrite it.
    pub(crate) fn end_line(&mut self) {
        if mem::take(&mut self.has_unfinished_line) {
            println!();
        }
    }

    /// As [`run`](Self::run), with the flags that a line overrides.
    pub(crate) fn run_with(
        &mut self,
        overrides: Overrides,
        action: Action,
        input: Input,
    ) -> Result<u8, Failure> {
        let format = overrides.output.unwrap_or(self.format);

        // Without a selected cluster, only the commands that manage contexts may run.
        match action {
            Action::Context { action: ContextAction::Use { name } } => {
                return self.switch(name, format).map(|()| 0);
            }
            Action::Context { action: ContextAction::List | ContextAction::Remove { .. } } => {}
            _ if self.cluster_name.is_none() => {
                let why = "the last 'context use' selected no cluster: run 'context use NAME'";
                return Err(Failure::Usage(why.into()));
            }
            _ => {}
        }

        let usual_format = mem::replace(&mut self.format, format);
        // `login` and `logout` replace the client permanently, which restoring it would revert.
        let replaces_client = matches!(action, Action::Login { .. } | Action::Logout);
        let usual_client = match overrides.timeout.filter(|_| !replaces_client) {
            None => None,
            Some(timeout) => {
                let config = self.client.config().with_timeout(timeout);
                let client = Client::with_config(self.client.endpoints().all(), config)?;
                Some(mem::replace(&mut self.client, client))
            }
        };

        let code = self.run(action, input);

        self.format = usual_format;
        if let Some(client) = usual_client {
            self.client = client;
        }
        code
    }

    /// Runs a command and prints its result.
    pub(crate) fn run(&mut self, action: Action, input: Input) -> Result<u8, Failure> {
        let mut out = io::BufWriter::new(io::stdout().lock());
        let client = &mut self.client;
        let format = self.format;

        let result = match action {
            Action::Get { mut args, end } => {
                self.has_unfinished_line = args.raw;
                args.selection.to = args.selection.to.or(end);
                read::get(&args, client, format, &mut out)
            }
            Action::Put(args) => {
                let value = args.put.read_value(input)?;
                write::put(&args, &value, client, format, &mut out)
            }
            Action::Delete(args) => {
                write::delete(&args, client, format, &self.invocation, &mut out)
            }
            Action::Cp(args) => self.copy(Verb::Copy, &args, &mut out),
            Action::Mv(args) => self.copy(Verb::Move, &args, &mut out),
            Action::List(args) => read::list(&args, client, format, &mut out),
            Action::Tree(args) => tree::tree(&args, client, format, &mut out),
            Action::Du(args) => tree::usage(&args, client, format, &mut out),
            Action::Edit { key } => edit::run(key.as_bytes(), client, format, input, &mut out),
            Action::Txn(args) => txn::run(args, client, format, &self.invocation, input, &mut out),

            Action::History { key, prefix } => {
                let scope = if prefix { Scope::Prefix } else { Scope::Key };
                history::run(key.as_bytes(), scope, &self.kv()?, &mut self.client, format, &mut out)
            }
            Action::Undo(args) => self.undo(&args, &mut out),
            Action::Rollback(args) => self.undo(&args.into(), &mut out),
            Action::Diff(args) => {
                diff::diff(&args, &self.kv()?, &mut self.client, format, &mut out)
            }
            Action::Export(args) => export::export(&args, &self.kv()?, format, &mut out),
            Action::Apply(args) => {
                let kv = self.kv()?;
                apply::run(&args, &kv, &mut self.client, format, &self.invocation, input, &mut out)
            }
            Action::Import(args) => {
                let kv = self.kv()?;
                import::run(&args, &kv, &mut self.client, format, &self.invocation, input, &mut out)
            }
            Action::Migrate { action } => {
                migrate::run(&action, client, &self.invocation, format, &mut out)
            }
            Action::Watch(args) => {
                watch::run(&args, &self.kv()?, &self.environment, format, &mut out)
            }

            Action::Lease { action } => {
                lease::run(&action, client, format, &self.invocation, &mut out)
            }
            Action::Lock(args) => {
                lock::lock(&args, &self.kv()?, &self.environment, format, &mut out)
            }
            Action::Elect(args) => {
                lock::elect(&args, &self.kv()?, &self.environment, format, &mut out)
            }
            Action::Supervise { command } => supervisor::run(&command),
            Action::RunWithParent { parent, command } => {
                Err(supervisor::run_with_parent(parent, &command))
            }

            Action::Demo { words } => demo::run(&words, &mut out),
            Action::Init => init::run(client, format, &mut out),
            Action::Doctor => doctor::run(client, format, &mut out),
            Action::Console(args) => {
                console::run(&args, client, &self.invocation, format, &mut out)
            }
            Action::Top(args) => top::run(&args, client, format, &mut out),
            Action::Cert { action } => {
                certificate::run(&action, &self.tls, client, format, &mut out)
            }
            Action::JoinToken => keyring::join_token(client)?.print(format, &mut out),
            Action::Status { watch: false, require } => {
                status::check(require, client, format, &mut out)
            }
            Action::Status { watch: true, .. } => refresh::every_second(&mut out, |out| {
                status::run(&mut self.client, self.format, out)
            }),
            Action::Config { action } => settings::run(&action, client, format, &mut out),
            Action::Quota { action } => quota::run(&action, client, format, &mut out),
            Action::Context { action } => context::run(action, &self.connect, format, &mut out),
            Action::Trace { action } => trace::run(&action, client, format, &mut out),
            Action::TransferLeader { id } => leader::run(id, client, format, &mut out),
            Action::Member { action } => members::run(&action, client, format, &mut out),

            Action::User { action } => users::run(action, client, format, input, &mut out),
            Action::Role { action } => roles::run(action, client, format, &mut out),
            Action::Audit(args) => audit::run(&args, client, format, &mut out),
            Action::Auth { action } => auth::run(&action, client, format, &mut out),
            Action::Login { name } => {
                auth::login(&name, &self.login, &self.tls, client, format, input, &mut out)
            }
            Action::Logout => auth::logout(client, format, &mut out),

            Action::Compact { args, dry_run: true } => {
                compact::preview(args, &self.kv()?, format, &mut out)
            }
            Action::Compact { args, .. } => compact::run(args, client, format, &mut out),
            Action::Snapshot { action: SnapshotAction::Save { file, force, stale } } => {
                let consistency = if stale { Consistency::Stale } else { Consistency::default() };
                let args =
                    snapshot::SaveArgs { file, force, backup: BackupOptions { consistency } };
                snapshot::run(client, &args, format, input, &mut out)
            }
            Action::Bench(args) => bench::run(&args, client, format, &mut out),
            Action::Quit => Ok(()),
        };

        // The output must appear before any message on standard error.
        let flushed = written(out.flush());

        // A closed pipe counts as success, so it must not replace the failure of the command.
        match result.and(flushed) {
            Ok(()) => Ok(0),
            Err(failure) => Err(self.explain(failure)),
        }
    }

    /// Adds the cause or the remedy that the cluster's error lacks.
    fn explain(&mut self, failure: Failure) -> Failure {
        let timeout = self.client.config().timeout;
        alarm::explain(failure, &mut self.client).with_election_advice(timeout)
    }

    /// Returns a client for commands that need threads in the background.
    pub(crate) fn kv(&self) -> Result<Kv, Failure> {
        let endpoints = self.client.endpoints().all();
        Ok(Kv::with_config(endpoints, self.client.config())?)
    }

    fn undo(&mut self, args: &UndoArgs, out: &mut impl Write) -> Result<(), Failure> {
        let kv = self.kv()?;
        undo::run(args, &kv, &mut self.client, self.format, &self.invocation, out)
    }

    fn copy(&mut self, verb: Verb, args: &CopyArgs, out: &mut impl Write) -> Result<(), Failure> {
        let kv = self.kv()?;
        copy::run(verb, args, &kv, &mut self.client, self.format, &self.invocation, out)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        auth::save_renewed(&self.client.config());
    }
}

//! Runs commands over one client connection.

use std::io::{self, Write};
use std::mem;
use std::os::unix::ffi::OsStrExt;

use kv_client::kv_proto::{Compact, Consistency, Revision};
use kv_client::{BackupOptions, Client, Config, Kv};
use kv_connect::password::LoginArgs;
use kv_connect::tls::TlsArgs;
use kv_connect::{ConnectArgs, Environment};
use kv_undo::Revisions;

use crate::args::commands::{
    Action, CertAction, CompactArgs, CopyArgs, Overrides, SnapshotAction, UndoArgs,
};
use crate::args::context::ContextAction;
use crate::args::invocation::Invocation;
use crate::args::{Args, context};
use crate::auth::{self, audit, roles, users};
use crate::bench;
use crate::cluster::{
    alarm, certificate, demo, doctor, keyring, leader, listed, members, refresh, settings, status,
    top, trace,
};
use crate::console;
use crate::coordination::{lease, lock, supervisor};
use crate::failure::Failure;
use crate::input::Input;
use crate::keys::copy::{self, Verb};
use crate::keys::{diff, edit, history, read, retained, rollback, tree, txn, watch, write};
use crate::output::{self, Format, written};
use crate::transfer::{export, import, snapshot};

/// The client and the output format of a series of commands.
pub(crate) struct Session {
    client: Client,
    login: LoginArgs,
    format: Format,
    environment: Environment,
    tls: TlsArgs,
    connect: ConnectArgs,
    /// The cluster's name for the prompt. It is `None` after a `context use` that has selected no
    /// cluster, because the following commands are not meant for the previous one.
    pub(crate) place: Option<String>,
    pub(crate) invocation: Invocation,
    /// The last output has no newline at its end.
    is_in_line: bool,
    /// The only command needs no cluster.
    is_offline: bool,
}

impl Session {
    /// Opens no connection yet.
    pub(crate) fn new(args: &Args) -> Result<Self, Failure> {
        // For `cert check`, the files are what it examines, so they may be unusable. The
        // helpers of `lock` do not connect either.
        let is_offline = matches!(
            args.action,
            Some(
                Action::Cert { action: CertAction::Check(_) }
                    | Action::Context { .. }
                    | Action::Supervise { .. }
                    | Action::RunWithParent { .. }
            )
        );
        let connect = &args.connect;
        let usage = Failure::Usage;
        let mut config =
            if is_offline { Config::default() } else { connect.config().map_err(usage)? };
        // These must neither prompt for a password nor fail for a login that has expired.
        if !is_offline && !matches!(args.action, Some(Action::Login { .. } | Action::Logout)) {
            config.credentials = connect.credentials().map_err(usage)?;
        }

        let mut session = Self::with_config(connect, config, args.output, args.invocation.clone())?;
        session.is_offline = is_offline || matches!(args.action, Some(Action::Logout));
        Ok(session)
    }

    fn with_config(
        connect: &ConnectArgs,
        config: Config,
        format: Format,
        invocation: Invocation,
    ) -> Result<Self, Failure> {
        let usage = Failure::Usage;
        let client = Client::with_config(connect.endpoints().map_err(usage)?, config)?;
        Ok(Self {
            client,
            login: connect.login.clone(),
            format,
            environment: connect.environment().map_err(usage)?,
            tls: connect.tls.clone(),
            connect: connect.clone(),
            place: Some(connect.place().map_err(usage)?),
            invocation,
            is_in_line: false,
            is_offline: false,
        })
    }

    /// Runs `context use` at the prompt or in a script.
    fn switch(&mut self, name: Option<String>, format: Format) -> Result<(), Failure> {
        if name.is_some() || self.connect.context.is_some() {
            self.place = None;
        }

        if let Some(name) = &name {
            let connect = self.connect.switched_to(name).map_err(Failure::Usage)?;
            let mut config = connect.config().map_err(Failure::Usage)?;
            config.credentials = connect.credentials().map_err(Failure::Usage)?;
            let invocation = self.invocation.switched_to(name);
            *self = Self::with_config(&connect, config, self.format, invocation)?;
        }

        context::run(ContextAction::Use { name }, &self.connect, format, &mut io::stdout())
    }

    /// Warns if the credentials list too few nodes. `code` is the session's exit code.
    pub(crate) fn check_endpoints(&self, code: u8) {
        if !self.is_offline {
            listed::check(&self.connect, &self.client, code);
        }
    }

    /// Starts a new line on the terminal if the last output did not end with one, because the
    /// prompt would overwrite it.
    pub(crate) fn end_line(&mut self) {
        if mem::take(&mut self.is_in_line) {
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
        match action {
            Action::Context { action: ContextAction::Use { name } } => {
                return self.switch(name, format).map(|()| 0);
            }
            Action::Context { action: ContextAction::List | ContextAction::Remove { .. } } => {}
            _ if self.place.is_none() => {
                let why = "the last 'context use' selected no cluster: run 'context use NAME'";
                return Err(Failure::Usage(why.into()));
            }
            _ => {}
        }

        let usual_format = mem::replace(&mut self.format, format);
        // These replace the client for good.
        let is_lasting = matches!(action, Action::Login { .. } | Action::Logout);
        let usual_client = match overrides.timeout.filter(|_| !is_lasting) {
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
        let (client, format) = (&mut self.client, self.format);
        let code = match action {
            Action::Get { mut args, end } => {
                (self.is_in_line, args.selection.to) = (args.raw, args.selection.to.or(end));
                read::get(&args, client, format, &mut out)
            }
            Action::Put(args) => {
                write::put(&args, &args.put.read_value(input)?, client, format, &mut out)
            }
            Action::Delete(args) => write::delete(&args, client, format, &mut out),
            Action::Cp(args) => self.copy(Verb::Copy, &args, &mut out),
            Action::Mv(args) => self.copy(Verb::Move, &args, &mut out),
            Action::List(args) => read::list(&args, client, format, &mut out),
            Action::Tree(args) => tree::tree(&args, client, format, &mut out),
            Action::Du(args) => tree::usage(&args, client, format, &mut out),
            Action::Edit { key } => edit::run(key.as_bytes(), client, (format, input), &mut out),
            Action::Txn(args) => txn::run(args, client, format, input, &mut out),
            Action::History { key, prefix } => history::history(
                (key.as_bytes(), prefix),
                &self.kv()?,
                &self.client,
                format,
                &mut out,
            ),
            Action::Undo(args) => {
                history::explain_single_revision(&args);
                self.undo(&args, &mut out)
            }
            Action::Rollback(args) => self.undo(&args.into(), &mut out),
            Action::Diff(args) => {
                diff::diff(&args, (&self.kv()?, &mut self.client), format, &mut out)
            }
            Action::Export(args) => export::export(&args, &self.kv()?, &mut out),
            Action::Import(args) => {
                let style = (format, &self.invocation);
                import::run(&args, (&self.kv()?, &mut self.client), style, input, &mut out)
            }
            Action::Watch(args) => {
                watch::run(&args, &self.kv()?, &self.environment, format, &mut out)
            }
            Action::Lease { action } => lease::run(&action, client, format, &mut out),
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
            Action::Doctor => doctor::run(client, format, &mut out),
            Action::Console(args) => console::run(&args, client, format, &mut out),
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
            Action::Context { action } => context::run(action, &self.connect, format, &mut out),
            Action::Trace { action } => trace::run(&action, client, format, &mut out),
            Action::TransferLeader { id } => leader::run(id, client, format, &mut out),
            Action::Member { action } => members::run(&action, client, format, &mut out),
            Action::User { action } => users::run(action, client, (format, input), &mut out),
            Action::Role { action } => roles::run(action, client, format, &mut out),
            Action::Audit(args) => audit::run(&args, client, format, &mut out),
            Action::Auth { action } => auth::run(&action, client, format, &mut out),
            Action::Login { name } => {
                auth::login(&name, (&self.login, &self.tls), client, (format, input), &mut out)
            }
            Action::Logout => auth::logout(client, format, &mut out),
            Action::Compact(args) => self.compact(args, &mut out),
            Action::Snapshot { action: SnapshotAction::Save { file, force, stale } } => {
                let consistency = if stale { Consistency::Stale } else { Consistency::default() };
                let args =
                    snapshot::SaveArgs { file, force, backup: BackupOptions { consistency } };
                snapshot::run(client, &args, format, &mut out)
            }
            Action::Bench(args) => bench::run(&args, client, format, &mut out),
            Action::Quit => Ok(()),
        };
        // Printed before any message on standard error.
        written(out.flush())?;
        code.map(|()| 0).map_err(|failure| alarm::explain(failure, &mut self.client))
    }

    /// Returns a client for commands that need threads in the background.
    pub(crate) fn kv(&self) -> Result<Kv, Failure> {
        let endpoints = self.client.endpoints().all();
        Ok(Kv::with_config(endpoints, self.client.config())?)
    }

    fn undo(&mut self, args: &UndoArgs, out: &mut impl Write) -> Result<(), Failure> {
        let kv = self.kv()?;
        let since = args.since.map(|since| retained::revision_at(since, &mut self.client));
        let chosen =
            since.transpose()?.map(|it| Revisions::From(it.next())).or(args.revision.clone());

        let style = (self.format, &self.invocation);
        if args.prefix {
            rollback::run(args, chosen, (&kv, &mut self.client), style, out)
        } else {
            history::undo(args, chosen.as_ref(), &kv, style, out)
        }
    }

    fn copy(&mut self, verb: Verb, args: &CopyArgs, out: &mut impl Write) -> Result<(), Failure> {
        let style = (self.format, &self.invocation);
        copy::run((verb, args), (&self.kv()?, &mut self.client), style, out)
    }

    fn compact(&mut self, args: CompactArgs, out: &mut impl Write) -> Result<(), Failure> {
        let compact = match (args.revision.or(args.before), args.keep) {
            (Some(revision), _) => Compact::Revision(Revision::new(revision)),
            (None, Some(keep)) => Compact::Keep(keep),
            (None, None) => return Err(Failure::Usage("specify --revision or --keep".into())),
        };
        let mut answer = self.client.compact(compact).map_err(Failure::Write)?;
        let compacted = answer.reply.compacted;
        // Each command discards a limited number of versions, so that other clients never wait for
        // long.
        let mut before = u64::MAX;
        while (1..before).contains(&answer.reply.overdue) {
            before = answer.reply.overdue;
            // Not reported as a failed write: the first command has already succeeded.
            answer = self.client.compact(Compact::Keep(u64::MAX))?;
        }
        written(match self.format {
            Format::Text | Format::Table => {
                writeln!(out, "the oldest revision that can be read is {compacted}")
            }
            Format::Json => output::compacted(out, answer.header.revision, compacted),
        })
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        auth::save_renewed(&self.client.config());
    }
}

//! `migrate switch` and `migrate promote`: open a standby, and tell the operator what to do.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use etcd_migrate::checks::{Check, Concern};
use etcd_migrate::switch::{Destination, Doubt, Loss, Survey, Switch, Thaw};
use kv_client::Client;
use kv_client::kv_proto::standby::{Phase, Problem};

use super::concerns;
use super::opening::{AddressRow, Outcome};
use crate::args::invocation::Invocation;
use crate::args::migrate::SourceArgs;
use crate::args::switch::{FenceArgs, PromoteArgs, SwitchArgs};
use crate::cluster::health::observe_with_settings;
use crate::failure::Failure;
use crate::output::{self, Format};

/// The minimum time between two reports of what a switch waits for.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// A standby remembers the URLs of its source, but neither certificates nor passwords.
const SOURCE_ADVICE: &str = "check --from-etcd, repeat the mirror's --etcd-cacert and its other \
                             --etcd-* flags";

/// How long gateways get to start before their addresses are reported. The standby is open then.
const GATEWAY_PATIENCE: Duration = Duration::from_secs(2);

pub(super) fn switch(
    args: &SwitchArgs,
    client: &Client,
    invocation: &Invocation,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let mut run = Run::new(&args.fence, client, invocation).map_err(|failure| match failure {
        Failure::Client(_) | Failure::Write(_) if args.cancel => failure.with_advice(
            "the standby must confirm that it has not opened. Only if it is destroyed, run \
             'etcdctl alarm disarm' against the source",
        ),
        _ => failure,
    })?;
    if args.cancel {
        let thaw = run.cancel()?;
        run.warn_about_moved_urls()?;
        return run.print(cancellation(thaw), format, out);
    }

    let phase = run.switch.phase()?;
    if phase == Phase::Open {
        return run.print_earlier_opening(format, out);
    }
    if phase != Phase::Drained {
        run.check(&args.skip_check, phase)?;
    }

    let survey = run.switch.survey(&args.fence.assume_down)?;
    if !survey.doubts.is_empty() {
        let remedy = if phase == Phase::Drained && survey.serving.is_empty() {
            format!("run: {} {}", run.command("switch"), run.statement(&survey.doubts))
        } else {
            format!("add {}", run.statement(&survey.doubts))
        };
        return Err(Failure::Source(explain(&survey.doubts, &remedy)));
    }
    if args.dry_run && phase != Phase::Mirroring {
        output::warn(&format!(
            "an unfinished switch may have left the source frozen: finish it with this command, \
             without --dry-run, or run: {}",
            run.command("switch --cancel")
        ));
    }
    if args.dry_run {
        let reservation = if run.concerns.is_empty() { "" } else { ", apart from the warnings" };
        return run.print(
            &format!("ready to switch{reservation}; nothing was changed"),
            format,
            out,
        );
    }

    output::note(&run.ways_out());
    if phase != Phase::Drained {
        run.drain()?;
    } else if !survey.serving.is_empty() {
        run.confirm(Switch::confirm_alarm)?;
    }

    if args.freeze_only {
        run.confirm(Switch::confirm_drain)?;
        let revision = run.switch.revision();
        let text = format!(
            "the source is frozen, and drained at revision {revision}; neither side accepts writes"
        );
        output::note("a change of the source's users or roles now cancels the switch");
        return run.print(&text, format, out);
    }

    let mut unfinished = None;
    if phase != Phase::Drained || !survey.serving.is_empty() {
        unfinished = run.stop_source(args.stop_source.as_deref())?;
    }
    run.open()?;
    run.wait_for_gateways()?;
    run.print_open(format, out)?;

    if let Some(mut child) = unfinished {
        output::written(out.flush())?;
        if !child.wait().is_ok_and(|status| status.success()) {
            output::warn(
                "the command of --stop-source has failed: keep the source from restarting",
            );
        }
    }
    Ok(())
}

pub(super) fn promote(
    args: &PromoteArgs,
    client: &Client,
    invocation: &Invocation,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let mut run = Run::new(&args.fence, client, invocation)?;
    let phase = run.switch.phase()?;
    if phase == Phase::Open {
        return run.print_earlier_opening(format, out);
    }

    let survey = run.switch.survey(&args.fence.assume_down)?;
    let keeps_history = phase == Phase::Drained && args.bump_revision.is_none();
    if !keeps_history {
        if !survey.serving.is_empty() {
            return Err(Failure::Source(format!(
                "the source still responds at {}: stop all its members first. If it has a quorum, \
                 this command loses nothing: {}",
                survey.serving.join(", "),
                run.command("switch")
            )));
        }
        if run.switch.is_mirror_in_contact()? {
            return Err(Failure::Source(
                "the mirror still reads the source, so the source is running: stop all its members \
                 first, or run 'kv-cli migrate switch' with the mirror's flags, on its host"
                    .into(),
            ));
        }
        announce(run.switch.loss()?, args.allow_incomplete)?;
    } else if !survey.serving.is_empty() {
        run.confirm(Switch::confirm_alarm)?;
    }

    if !survey.doubts.is_empty() {
        let mut words = vec!["run:".to_owned(), run.promotion(&survey.doubts)];
        words.extend(args.bump_revision.map(|bump| format!("--bump-revision {bump}")));
        words.extend(args.allow_incomplete.then(|| "--allow-incomplete".to_owned()));
        return Err(Failure::Source(explain(&survey.doubts, &words.join(" "))));
    }

    if keeps_history {
        run.open()?;
    } else {
        run.switch.promote(args.bump_revision)?;
    }
    run.print_open(format, out)
}

/// Says what a promotion without a drain may lose.
fn announce(loss: Loss, allows_incomplete: bool) -> Result<(), Failure> {
    let Loss { revision, source_revision, lag, is_copying } = loss;
    if is_copying && !allows_incomplete {
        return Err(Failure::Usage(
            "the standby's copy is incomplete, so keys of any age may be missing: restore a backup \
             instead, or add --allow-incomplete"
                .into(),
        ));
    }

    output::warn(&format!(
        "the source's writes of the last {} s may be lost: the standby is at revision {revision}, \
         and the source has reached at least {source_revision}. Stop the applications that hold \
         locks first, because a lost lock can be acquired again. A promotion raises the revision \
         and compacts the history, so watchers must list their keys again",
        lag.as_secs() + 1
    ));
    Ok(())
}

fn cancellation(thaw: Thaw) -> &'static str {
    match thaw {
        Thaw::Writable => "the switch is cancelled, and the source accepts writes",
        Thaw::OtherAlarm => {
            "the switch is cancelled, but the source is still frozen by another CORRUPT alarm: see \
             'etcdctl alarm list'"
        }
    }
}

fn explain(doubts: &[Doubt], remedy: &str) -> String {
    let mut text = "cannot confirm that these members of the source serve no clients:".to_owned();
    for Doubt { member, reason } in doubts {
        text.extend(["\n  ", member, " (", reason, ")"]);
    }
    format!("{text}\nIf their processes have exited and cannot restart, {remedy}")
}

/// Returns the names and values of the flags that reach the source.
fn flags_of(source: &SourceArgs) -> Vec<(&'static str, Vec<u8>)> {
    let mut flags = Vec::new();
    if !source.from_etcd.is_empty() {
        flags.push(("from-etcd", source.from_etcd.join(",").into()));
    }
    // The password in NAME:PASSWORD must not appear in the output.
    if let Some(name) = source.etcd_user.as_ref().and_then(|user| user.split(':').next()) {
        flags.push(("etcd-user", name.into()));
    }

    for (name, path) in [
        ("etcd-password-file", &source.etcd_password_file),
        ("etcd-cacert", &source.etcd_cacert),
        ("etcd-cert", &source.etcd_cert),
        ("etcd-key", &source.etcd_key),
    ] {
        flags.extend(path.as_ref().map(|path| (name, path.as_os_str().as_bytes().into())));
    }
    flags
}

/// One run of either command.
struct Run<'a> {
    switch: Switch,
    args: &'a FenceArgs,
    invocation: &'a Invocation,
    /// The warnings of the checks.
    concerns: Vec<Concern>,
    frozen_at: Option<Instant>,
    /// The time from the freeze to the opening.
    pause: Option<Duration>,
}

impl<'a> Run<'a> {
    fn new(
        args: &'a FenceArgs,
        client: &Client,
        invocation: &'a Invocation,
    ) -> Result<Self, Failure> {
        let (source, standby) = super::connect(&args.source, client)?;
        let switch = Switch::new(source, standby)?;
        Ok(Self { switch, args, invocation, concerns: Vec::new(), frozen_at: None, pause: None })
    }

    fn check(&mut self, skipped: &[Check], phase: Phase) -> Result<(), Failure> {
        output::note("running the checks, which may read all keys of each member");
        let found = self.switch.check(skipped, &self.args.assume_down, observe_with_settings);
        self.concerns = found.map_err(|error| match (phase, &error) {
            (Phase::Mirroring, etcd_migrate::Error::Source(Problem::Unreachable, _)) => {
                let promote = self.command("promote");
                Failure::from(error).with_advice(format!(
                    "{SOURCE_ADVICE}. Only if the source is gone for good, run: {promote}"
                ))
            }
            (Phase::Mirroring, _) => error.into(),
            _ => self.left_frozen(error),
        })?;

        concerns::enforce(&self.concerns).map_err(|failure| match phase {
            Phase::Mirroring => failure,
            _ => self.left_frozen(failure),
        })
    }

    fn drain(&mut self) -> Result<(), Failure> {
        match self.switch.drain() {
            Ok(frozen_at) => {
                self.frozen_at = Some(frozen_at);
                Ok(())
            }
            Err(error) => Err(match self.switch.retreat() {
                Ok(thaw) => Failure::from(error).with_advice(cancellation(thaw)),
                Err(_) => self.left_frozen(error),
            }),
        }
    }

    /// Runs a step that relies on the drain. If that is gone, no alarm may be left behind.
    fn confirm(
        &mut self,
        step: fn(&mut Switch) -> etcd_migrate::Result<()>,
    ) -> Result<(), Failure> {
        let Err(error) = step(&mut self.switch) else { return Ok(()) };

        Err(match self.switch.thaw_if_mirroring() {
            Ok(Some(thaw)) => Failure::from(error).with_advice(cancellation(thaw)),
            Ok(None) if self.switch.phase()? == Phase::Open => error.into(),
            _ => Failure::from(error)
                .with_advice(format!("the source is still frozen;\n{}", self.ways_out())),
        })
    }

    /// Returns the operator's command if it has replaced the source, and may still be running.
    fn stop_source(&mut self, command: Option<&str>) -> Result<Option<Child>, Failure> {
        // An interrupted switch may have been thawed since. Then the source must keep running.
        self.confirm(Switch::confirm_drain)?;

        let revision = self.switch.revision();
        output::note(&format!("the source is frozen, and drained at revision {revision}"));
        let Some(command) = command else {
            output::note("stop every member of the source now, and keep it from restarting");
            return Ok(None);
        };

        let before = &self.switch.responding_members();
        // Standard output is reserved for the result.
        let mut shell = Command::new("sh");
        shell.args(["-c", command]).stdout(io::stderr());
        let child = platform::with_original_core_dumps(|| shell.spawn());
        let mut child = child.map_err(|error| self.stop_failed(&error.to_string(), before))?;

        // The command may hang, or run a gateway in the foreground.
        let mut report_at = Some(Instant::now() + REPORT_INTERVAL);
        while !self.switch.is_source_replaced() {
            match child.try_wait() {
                Ok(None) => {}
                Ok(Some(status)) if status.success() => return Ok(None),
                Ok(Some(status)) => return Err(self.stop_failed(&status.to_string(), before)),
                Err(error) => {
                    return Err(self.left_frozen(etcd_migrate::Error::other(error.to_string())));
                }
            }
            if report_at.take_if(|time| *time < Instant::now()).is_some() {
                output::note("waiting: the command of --stop-source is still running");
            }
            self.switch.wait(Duration::ZERO)?;
        }
        Ok(Some(child))
    }

    /// Cancels if the command has stopped nothing, so that a typo does not cause an outage.
    fn stop_failed(&mut self, why: &str, before: &BTreeSet<Option<u64>>) -> Failure {
        let text = format!("the command of --stop-source has failed ({why})");

        // This needs new connections, because a member that is shutting down serves its old ones.
        // Members count instead of URLs, because the freeze may have emptied a balancer.
        let is_intact = self.switch.survey(&self.args.assume_down).is_ok_and(|now| {
            now.doubts.is_empty() && self.switch.responding_members().is_superset(before)
        });
        if is_intact
            && self.moved_urls().is_empty()
            && self.frozen_at.is_some()
            && let Ok(thaw) = self.switch.retreat()
        {
            let advice = format!("{}; undo what the command has changed", cancellation(thaw));
            return Failure::Source(text).with_advice(advice);
        }
        Failure::Source(format!(
            "{text}, and neither side accepts writes, because the source is still frozen;\n{}",
            self.ways_out()
        ))
    }

    /// Waits until the source is gone, and opens the drained standby.
    fn open(&mut self) -> Result<(), Failure> {
        let mut reported = Survey::default();
        loop {
            let survey = self.switch.wait(REPORT_INTERVAL)?;
            if survey == Survey::default() {
                self.confirm(Switch::open)?;
                self.pause = self.frozen_at.map(|time| time.elapsed());
                return Ok(());
            }

            self.confirm(Switch::confirm_drain)?;
            if survey != reported {
                self.report(&survey);
                reported = survey;
            }
        }
    }

    fn wait_for_gateways(&mut self) -> Result<(), Failure> {
        let began = Instant::now();
        while !self.switch.is_source_replaced() && began.elapsed() < GATEWAY_PATIENCE {
            self.switch.wait(Duration::ZERO)?;
        }
        Ok(())
    }

    fn report(&self, Survey { serving, doubts }: &Survey) {
        if serving.is_empty() {
            // Another process lacks this one's streams, so it needs a statement for every member.
            let remedy = format!("press Ctrl-C, and run: {}", self.completion());
            output::warn(&explain(doubts, &remedy));
        } else {
            output::note(&format!("waiting: the source still responds at {}", serving.join(", ")));
        }
    }

    fn cancel(&mut self) -> Result<Thaw, Failure> {
        self.switch.cancel().map_err(|error| match error {
            etcd_migrate::Error::Source(..) => Failure::from(error).with_advice(format!(
                "the source may still be frozen: {SOURCE_ADVICE}, and cancel again. Only if the \
                 source is gone for good, run: {}",
                self.command("promote")
            )),
            _ => error.into(),
        })
    }

    fn warn_about_moved_urls(&mut self) -> Result<(), Failure> {
        self.switch.survey(&[])?;
        for url in self.moved_urls() {
            output::warn(&format!(
                "{url} still leads to the standby, where clients can neither write nor renew \
                 leases: stop that gateway, or change the balancer back"
            ));
        }
        Ok(())
    }

    /// Returns the URLs of the source that lead to the standby.
    fn moved_urls(&self) -> Vec<String> {
        let moved = self
            .switch
            .old_addresses()
            .into_iter()
            .filter(|it| it.destination == Destination::Standby);
        moved.map(|address| address.url).collect()
    }

    fn left_frozen(&self, error: impl Into<Failure>) -> Failure {
        let cancel = self.command("switch --cancel");
        error.into().with_advice(format!("the source may be frozen. To cancel: {cancel}"))
    }

    fn ways_out(&self) -> String {
        format!(
            "if the switch does not complete:\n  to cancel it: {}\n  to finish it, once every \
             member of the source has exited: {}",
            self.command("switch --cancel"),
            self.completion()
        )
    }

    fn promotion(&self, doubts: &[Doubt]) -> String {
        format!("{} {}", self.command("promote"), self.statement(doubts))
    }

    /// `promote` would also open a standby whose drain has been discarded.
    fn completion(&self) -> String {
        format!("{} {}", self.command("switch"), self.assume_down(&self.switch.members()))
    }

    /// Returns the flag that adds these members to those that the operator has named.
    fn statement(&self, doubts: &[Doubt]) -> String {
        let mut members = self.args.assume_down.clone();
        members.extend(doubts.iter().map(|doubt| doubt.member.clone()));
        self.assume_down(&members)
    }

    fn assume_down(&self, members: &[String]) -> String {
        format!("--assume-down {}", self.invocation.quote(members.join(",").as_bytes()))
    }

    /// Returns a command for the same standby and source.
    fn command(&self, action: &str) -> String {
        let mut words = vec![self.invocation.command(&format!("migrate {action}"))];
        for (name, value) in flags_of(&self.args.source) {
            words.push(format!("--{name} {}", self.invocation.quote(&value)));
        }
        words.join(" ")
    }

    /// Repeating the command shows whether a gateway has started since.
    fn print_earlier_opening(
        &mut self,
        format: Format,
        out: &mut impl Write,
    ) -> Result<(), Failure> {
        self.switch.survey(&[])?;
        self.print_open(format, out)
    }

    fn print_open(&self, format: Format, out: &mut impl Write) -> Result<(), Failure> {
        let since_freeze = self.frozen_at.map(|time| time.elapsed());
        self.outcome(true).print_open(since_freeze, format, out)
    }

    /// Prints the result of a command that leaves the standby closed.
    fn print(&self, text: &str, format: Format, out: &mut impl Write) -> Result<(), Failure> {
        output::result(out, format, text, &self.outcome(false))
    }

    fn outcome(&self, is_open: bool) -> Outcome<'_> {
        Outcome {
            is_open,
            revision: self.switch.revision(),
            pause_seconds: self.pause.as_ref().map(Duration::as_secs_f64),
            concerns: concerns::rows(&self.concerns),
            old_addresses: self.switch.old_addresses().into_iter().map(AddressRow::from).collect(),
        }
    }
}

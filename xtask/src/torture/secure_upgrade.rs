//! Upgrades a cluster that a release has founded with `--secure`.
//!
//! Its data directories hold private keys, so they cannot be test data in the repository. Instead,
//! the released programs write them in every run, and issue every kind of credential. These must
//! work at each node before, during and after the upgrade.
//!
//! The cluster has two nodes until the end. So each write in the middle shows that a released node
//! and a current one accept each other's certificates.

use std::path::Path;
use std::time::Instant;

use super::fleet::{Fleet, TIMEOUT};
use super::secure::add_app;
use crate::cli::Cli;
use crate::failure::{Context, Failure};
use crate::workspace::Programs;

/// Founds a secure cluster with the `released` programs, and upgrades it to the `current` ones.
///
/// # Errors
///
/// If data is missing, a valid credential is rejected, or a revoked one is accepted. The data and
/// logs of every node are kept then.
pub fn run(released: &Programs, current: &Programs) -> Result<(), Failure> {
    println!("upgrade of a secure cluster");
    super::in_folder(|folder| {
        let mut run = Run { fleet: Fleet::unlisted(folder, 3)?, folder, written: Vec::new() };
        run.steps(released, current).map_err(|failure| run.fleet.explain(&failure))
    })
}

struct Run<'a> {
    fleet: Fleet,
    folder: &'a Path,
    /// The keys so far. Each is its own value.
    written: Vec<String>,
}

impl Run<'_> {
    fn steps(&mut self, released: &Programs, current: &Programs) -> Result<(), Failure> {
        self.fleet.restart_as(1, &released.server, &["--secure"])?;
        let root = self.cli(released).with("--credentials", self.folder.join("n1/credentials"));
        self.join(2, released, &root.wait_for("join-token", |_| true)?, &root)?;
        self.issue_credentials(released, &root)?;
        let token = root.wait_for("join-token", |_| true)?;
        self.check("the release has founded it", released, 2)?;

        // Without `--secure`: the directory alone must keep a node secure.
        self.fleet.restart_as(2, &current.server, &[])?;
        self.check("n2 is upgraded", current, 2)?;
        // The new node receives the keys of the authorities from a released one.
        self.join(3, current, &token, &root)?;
        self.fleet.restart_as(1, &current.server, &[])?;
        self.check("n3 has joined with the release's token, and n1 is upgraded", current, 3)?;
        self.check("the released kv-cli connects", released, 1)?;
        self.revoke_released_certificate(current)
    }

    /// The release has not recorded the certificate of `app`.
    fn revoke_released_certificate(&self, current: &Programs) -> Result<(), Failure> {
        let with = |dir: &str| self.cli(current).with("--credentials", self.folder.join(dir));
        let (root, app) = (with("n1/credentials"), with("app"));
        root.wait_for("cert list", |list| list.contains("\tapp\t") && list.contains("valid"))?;
        root.change("cert revoke --user app")?;
        match app.run("put load/late 1") {
            Err(failure) if failure.to_string().contains("revoked") => {}
            other => return Err(Failure::new(format!("a revoked user's write: {other:?}"))),
        }
        println!("the release's certificate is listed once it was used, and is revoked");
        Ok(())
    }

    /// Returns a `kv-cli` that keeps its saved login in the folder of this run.
    fn cli(&self, programs: &Programs) -> Cli {
        let state = format!("XDG_STATE_HOME={}", self.folder.display());
        Cli::new(Path::new("env")).with(&state, &programs.cli).with("--timeout", "20s")
    }

    /// Starts a new node, and waits until it votes.
    fn join(&mut self, id: u16, new: &Programs, token: &str, root: &Cli) -> Result<(), Failure> {
        let founder = self.fleet.members().iter().next().map(|it| it.raft.to_string());
        let flags = ["--join", &founder.unwrap_or_default(), "--join-token", token];
        self.fleet.restart_as(id, &new.server, &flags)?;
        let votes = |list: &str| list.matches("\"voter\"").count() == usize::from(id);
        root.wait_for("-o json member list", votes).map(drop)
    }

    fn issue_credentials(&self, released: &Programs, root: &Cli) -> Result<(), Failure> {
        let password = self.folder.join("password");
        add_app(root, &password)?;
        for dir in ["app", "leaked"] {
            root.change(&format!("cert client app --out {}", self.folder.join(dir).display()))?;
        }
        root.change(&format!("cert revoke {}", self.folder.join("leaked").display()))?;
        let trusting = self.cli(released).with("--cacert", self.folder.join("app/ca.crt"));
        // A saved login is used only for the addresses that it knows, so this includes that of n3.
        let at_all = trusting.with("--endpoints", self.fleet.client_addresses().join(","));
        at_all.with("--password-file", password).run("login app").map(drop)
    }

    /// Checks the first `count` nodes with the `kv-cli` of `programs`, and reports the step.
    fn check(&mut self, step: &str, programs: &Programs, count: usize) -> Result<(), Failure> {
        for (id, address) in (1..=count).zip(self.fleet.client_addresses()) {
            let cli = self.cli(programs).with("--endpoints", &address);
            let checked =
                self.check_node(id, &cli).and_then(|()| self.check_revoked(programs, &address));
            checked.context(|| format!("at n{id}, when {step}"))?;
        }
        println!("{step}: all credentials work, {} writes: all there", self.written.len());
        Ok(())
    }

    fn check_node(&mut self, id: usize, cli: &Cli) -> Result<(), Failure> {
        let with_credentials = |dir: &str| cli.with("--credentials", self.folder.join(dir));
        let root = with_credentials(&format!("n{id}/credentials"));
        root.wait_for("auth status", |it| it.ends_with("enabled; you are root"))?;

        let by_certificate = with_credentials("app");
        let trusting = cli.with("--cacert", self.folder.join("app/ca.crt"));
        let by_password =
            trusting.with("--user", "app").with("--password-file", self.folder.join("password"));
        // `trusting` has only the saved login.
        for app in [&by_certificate, &by_password, &trusting] {
            let key = format!("load/{:02}", self.written.len());
            app.run(&format!("put {key} {key}"))?;
            self.written.push(key);
        }
        let pairs = self.written.iter().map(|key| format!("{key}\t{key}"));
        let pairs = pairs.collect::<Vec<_>>().join("\n");
        // A stale read shows the data of this very node.
        by_certificate.wait_for("list load/ --values --consistency stale", |it| it == pairs)?;

        match by_certificate.run("put other 1") {
            Err(failure) if failure.to_string().contains("permission") => Ok(()),
            other => Err(Failure::new(format!("a write outside of the role: {other:?}"))),
        }
    }

    fn check_revoked(&self, programs: &Programs, address: &str) -> Result<(), Failure> {
        // `kv-cli` retries a failed handshake until its timeout, so that is short. On a busy
        // machine it may then expire before the first handshake.
        let hasty = Cli::new(&programs.cli).with("--timeout", "200ms").with("--endpoints", address);
        let revoked = hasty.with("--credentials", self.folder.join("leaked"));
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match revoked.run("get load/00") {
                Err(failure) if failure.to_string().contains("revoked") => return Ok(()),
                Err(_) if Instant::now() < deadline => {}
                other => return Err(Failure::new(format!("a revoked certificate: {other:?}"))),
            }
        }
    }
}

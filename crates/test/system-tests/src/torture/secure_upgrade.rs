//! Upgrades a cluster that the latest release has bootstrapped with `--secure`.
//!
//! The released programs issue every kind of credential. These must work at each node before,
//! during and after the upgrade.
//!
//! The cluster has two nodes until the end. So each write in the middle shows that a released node
//! and a current one accept each other's certificates.

use std::path::Path;
use std::time::Instant;

use kv_testkit::{Cluster, TIMEOUT};
use xtask::failure::{Context, Failure};
use xtask::workspace::Programs;

use super::nodes;
use super::secure::add_app;
use crate::cli::Cli;

/// Bootstraps a secure cluster with the `released` programs, and upgrades it to the `current` ones.
///
/// # Errors
///
/// If data is missing, a valid credential is rejected, or a revoked one is accepted. The data and
/// logs of every node are kept then.
pub(crate) fn run(released: &Programs, current: &Programs) -> Result<(), Failure> {
    println!("upgrade of a secure cluster");
    nodes::run_scenario(Cluster::unstarted(3), |cluster| {
        let directory = cluster.directory().to_owned();
        Run { cluster, directory: &directory, written: Vec::new() }.steps(released, current)
    })
}

struct Run<'a> {
    cluster: &'a mut Cluster,
    directory: &'a Path,
    /// The keys so far. Each is its own value.
    written: Vec<String>,
}

impl Run<'_> {
    fn steps(&mut self, released: &Programs, current: &Programs) -> Result<(), Failure> {
        self.restart(1, released, &["--secure"]);
        let root = self.cli(released).with("--credentials", self.directory.join("n1/credentials"));
        self.join(2, released, &root.wait_for("join-token", |_| true), &root);
        self.issue_credentials(released, &root)?;
        let token = root.wait_for("join-token", |_| true);
        self.check("the release has founded it", released, 2)?;

        // Without `--secure`: the directory alone must keep a node secure.
        self.restart(2, current, &[]);
        self.check("n2 is upgraded", current, 2)?;

        // The new node receives the CA keys from a released node.
        self.join(3, current, &token, &root);
        self.restart(1, current, &[]);
        self.check("n3 has joined with the release's token, and n1 is upgraded", current, 3)?;

        self.check("the released kv-cli connects", released, 1)?;

        self.restart(2, released, &[]);
        self.check("n2 runs the release again", current, 3)?;
        self.check_level_is_held(current)?;
        self.revoke_released_certificate(current)?;

        self.restart(2, current, &[]);
        self.raise_level(current)
    }

    /// Checks that each node rejects what needs feature level 10, and still lists roles and leases.
    fn check_level_is_held(&self, current: &Programs) -> Result<(), Failure> {
        for address in self.cluster.endpoints() {
            let root = self.cli(current).with("--endpoints", &address);
            let root = root.with("--credentials", self.directory.join("n1/credentials"));

            expect_rejection(&root, "role grant-privilege app audit", "older release")?;
            root.run("role get app")?;
            root.run("-o json lease list")?;
        }
        println!("privileges are rejected while n2 runs the release");
        Ok(())
    }

    /// Checks that only root ends the way back to the release.
    fn raise_level(&self, current: &Programs) -> Result<(), Failure> {
        let with = |dir: &str| self.cli(current).with("--credentials", self.directory.join(dir));
        let root = with("n1/credentials");
        let certificate = self.directory.join("later");
        root.wait_for(&format!("cert client app --out {}", certificate.display()), |_| true);

        expect_rejection(&with("later"), "cert renew", "feature level 10")?;
        root.wait_for("role grant-privilege app audit", |_| true);
        with("later").run("cert renew")?;
        with("later").run("audit --limit 1")?;

        println!("root has raised the feature level, and a holder renews its certificate");
        Ok(())
    }

    fn revoke_released_certificate(&self, current: &Programs) -> Result<(), Failure> {
        let with = |dir: &str| self.cli(current).with("--credentials", self.directory.join(dir));
        let root = with("n1/credentials");
        let app = with("app");

        root.wait_for("cert list", |list| list.contains("\tapp\t") && list.contains("valid"));
        root.run("cert revoke --user app")?;
        match app.run("put load/late 1") {
            Err(failure) if failure.to_string().contains("revoked") => {}
            other => return Err(Failure::new(format!("a revoked user's write: {other:?}"))),
        }
        println!("the release's certificate is listed, and is revoked");
        Ok(())
    }

    /// Returns a `kv-cli` that keeps its saved login in the directory of this run.
    fn cli(&self, programs: &Programs) -> Cli {
        let state = format!("XDG_STATE_HOME={}", self.directory.display());
        Cli::new(Path::new("env")).with(&state, &programs.cli).with("--timeout", "20s")
    }

    /// Shuts a node down if it runs, and starts it without a list of members.
    fn restart(&mut self, node: usize, programs: &Programs, flags: &[&str]) {
        if self.cluster.is_started(node) {
            self.cluster.stop(node);
        }

        self.cluster.set_program(node, &programs.server);
        self.cluster.set_member_flags(node, &["--node-id", &node.to_string()]);
        self.cluster.restart_with(node, flags);
    }

    /// Starts a new node, and waits until it votes.
    fn join(&mut self, node: usize, programs: &Programs, token: &str, root: &Cli) {
        let contact = self.cluster.raft_address(1);
        self.restart(node, programs, &["--join", &contact, "--join-token", token]);
        root.wait_for("-o json member list", |list| list.matches("\"voter\"").count() == node);
    }

    fn issue_credentials(&self, released: &Programs, root: &Cli) -> Result<(), Failure> {
        let password = self.directory.join("password");
        add_app(root, &password)?;

        for dir in ["app", "leaked"] {
            root.run(&format!("cert client app --out {}", self.directory.join(dir).display()))?;
        }
        root.run(&format!("cert revoke {}", self.directory.join("leaked").display()))?;

        let trusting = self.cli(released).with("--cacert", self.directory.join("app/ca.crt"));
        // A saved login is used only for the addresses that it knows, so this includes that of n3.
        let at_all = trusting.with("--endpoints", self.cluster.endpoints().join(","));
        at_all.with("--password-file", password).run("login app").map(drop)
    }

    /// Checks the first `count` nodes with the `kv-cli` of `programs`, and reports the step.
    fn check(&mut self, step: &str, programs: &Programs, count: usize) -> Result<(), Failure> {
        for (id, address) in (1..=count).zip(self.cluster.endpoints()) {
            let cli = self.cli(programs).with("--endpoints", &address);
            let checked =
                self.check_node(id, &cli).and_then(|()| self.check_revoked(programs, &address));
            checked.context(|| format!("at n{id}, when {step}"))?;
        }
        println!("{step}: all credentials work, {} writes: all there", self.written.len());
        Ok(())
    }

    fn check_node(&mut self, id: usize, cli: &Cli) -> Result<(), Failure> {
        let with_credentials = |dir: &str| cli.with("--credentials", self.directory.join(dir));
        let root = with_credentials(&format!("n{id}/credentials"));
        root.wait_for("auth status", |it| it.ends_with("enabled; you are root"));

        let by_certificate = with_credentials("app");
        let trusting = cli.with("--cacert", self.directory.join("app/ca.crt"));
        let by_password =
            trusting.with("--user", "app").with("--password-file", self.directory.join("password"));
        // `trusting` has only the saved login.
        for app in [&by_certificate, &by_password, &trusting] {
            let key = format!("load/{:02}", self.written.len());
            app.run(&format!("put {key} {key}"))?;
            self.written.push(key);
        }

        let pairs = self.written.iter().map(|key| format!("{key}\t{key}"));
        let pairs = pairs.collect::<Vec<_>>().join("\n");
        // A stale read shows the data of this very node.
        by_certificate.wait_for("list load/ --values --consistency stale", |it| it == pairs);

        match by_certificate.run("put other 1") {
            Err(failure) if failure.to_string().contains("permission") => Ok(()),
            other => Err(Failure::new(format!("a write outside of the role: {other:?}"))),
        }
    }

    fn check_revoked(&self, programs: &Programs, address: &str) -> Result<(), Failure> {
        // `kv-cli` retries a failed handshake until its timeout, so that is short. On a busy
        // machine it may then expire before the first handshake.
        let hasty = Cli::new(&programs.cli).with("--timeout", "200ms").with("--endpoints", address);
        let revoked = hasty.with("--credentials", self.directory.join("leaked"));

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

fn expect_rejection(cli: &Cli, words: &str, reason: &str) -> Result<(), Failure> {
    match cli.run(words) {
        Err(failure) if failure.to_string().contains(reason) => Ok(()),
        other => Err(Failure::new(format!("'{words}' must fail with '{reason}': {other:?}"))),
    }
}

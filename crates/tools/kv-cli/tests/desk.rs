//! Runs shell scripts with the program, as a user would.

use kv_testkit::{Cluster, programs};
use tempfile::TempDir;

use crate::runs::Run;

/// A user with a home directory and a server of their own.
pub(crate) struct Desk {
    pub(crate) server: Cluster,
    pub(crate) home: TempDir,
}

impl Desk {
    pub(crate) fn new() -> Self {
        Self { server: Cluster::in_process(1), home: TempDir::new().unwrap() }
    }

    /// Runs a shell script in which `kv` is the program, and `$SERVER` the server's address.
    pub(crate) fn sh(&self, script: &str) -> Run {
        let script = format!("kv() {{ \"$PROGRAM\" --timeout 20s \"$@\"; }}; {script}");
        let mut shell = programs::command("sh");
        shell.args(["-ec", &script]).current_dir(&self.home).env_remove("VISUAL");
        shell
            .env("PROGRAM", env!("CARGO_BIN_EXE_kv-cli"))
            .env("SERVER", self.server.client_address(1))
            .env("ETCDCTL_ENDPOINTS", format!("http://{}", self.server.client_address(1)))
            .env("XDG_STATE_HOME", self.home.path())
            .env("TMPDIR", self.home.path());

        let output = shell.output().unwrap();
        let out = String::from_utf8(output.stdout).unwrap();
        let err = String::from_utf8(output.stderr).unwrap();
        Run { code: output.status.code().unwrap(), out, err }
    }

    /// Asserts that a script succeeds with exactly this standard output.
    #[track_caller]
    pub(crate) fn expect(&self, script: &str, out: &str) {
        let run = self.sh(script);
        assert_eq!((run.code, &*run.out), (0, out), "{script}: {}", run.err);
    }

    /// Asserts a script's exit code, which is 0 for a warning, and a part of its standard error.
    #[track_caller]
    pub(crate) fn fails(&self, script: &str, code: i32, cause: &str) {
        let run = self.sh(script);
        assert!(run.code == code && run.err.contains(cause), "{script}: {run:?}");
    }

    /// Runs the commands that `run` has suggested after `words`, as a shell reads them.
    #[track_caller]
    pub(crate) fn follow(&self, run: &Run, words: &str) -> Run {
        let lines = run.err.lines().filter(|line| line.contains(words));
        let commands: Vec<_> =
            lines.filter_map(|it| Some(it.split_once("run: kv-cli ")?.1)).collect();
        assert!(!commands.is_empty(), "{words}: {run:?}");

        self.sh(&format!("kv {}", commands.join("; kv ")))
    }

    /// Enables authentication, with a user who may read and write only these prefixes. From then
    /// on, `kv` acts as that user.
    #[track_caller]
    pub(crate) fn limit_to(&self, prefixes: &str) {
        let run = self.sh(&format!(
            "echo pw | kv user add root --role root; kv role add own; \
             for p in {prefixes}; do kv role grant own readwrite $p --prefix; done; \
             echo pw | kv user add ann --role own; kv auth enable; KV_PASSWORD=pw kv login ann"
        ));
        assert_eq!(run.code, 0, "{run:?}");
    }
}

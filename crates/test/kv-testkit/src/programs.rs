//! Finds Quorate's binaries, and gives the server settings that suit tests.

use std::env;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::require::PROGRAMS_VARIABLE;
use crate::{Need, free_ports, require};

/// etcd's default timing, with which a busy machine holds no unplanned elections.
pub const CALM_TIMING: [(&str, &str); 3] = [
    ("KV_HEARTBEAT_INTERVAL", "100ms"),
    ("KV_ELECTION_TIMEOUT_MIN", "1s"),
    ("KV_ELECTION_TIMEOUT_MAX", "2s"),
];

/// Flags for one node that grants leases of one second. The minimum TTL depends on the election
/// timeout, and is three seconds with [`CALM_TIMING`].
pub const SHORT_TIMING: [&str; 3] =
    ["--heartbeat-interval=50ms", "--election-timeout-min=150ms", "--election-timeout-max=300ms"];

/// By default, a new node writes and syncs 48 MiB of zeros. Hundreds of nodes would stall the disk.
pub const SMALL_LOG_FILES: [(&str, &str); 2] =
    [("KV_LOG_SEGMENT_SIZE", "1MiB"), ("KV_LOG_RESERVE", "1MiB")];

/// Returns the path of `kv-server`, `kv-cli` or `kv-backup`.
pub fn path(name: &str) -> PathBuf {
    require(Need::Programs);
    Path::new(&env::var_os(PROGRAMS_VARIABLE).unwrap()).join(name)
}

/// Returns a command without standard input, and without the caller's Quorate and etcd variables.
/// Such variables could point a test at a real cluster.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.stdin(Stdio::null()).env_remove("RUST_LOG").env_remove("COLUMNS");

    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("KV_") || text.starts_with("ETCD") {
            command.env_remove(name);
        }
    }
    command
}

/// Returns `kv-server` with [`CALM_TIMING`] and [`SMALL_LOG_FILES`]. Flags override both.
pub fn server() -> Command {
    let mut server = command(path("kv-server"));
    server.envs(CALM_TIMING).envs(SMALL_LOG_FILES);
    server
}

/// Returns the command for a single node with this data directory, and the node's client port.
pub fn single_node(data_dir: &Path) -> (Command, u16) {
    let ports = free_ports(2);

    let mut server = server();
    server.args(["--bind", &format!("127.0.0.1:{}", ports[0])]);
    server.args(["--client-bind", &format!("127.0.0.1:{}", ports[1])]);
    server.arg("--data-dir").arg(data_dir);
    (server, ports[1])
}

/// Runs `kv-server resolve` with a flag such as `--bootstrap`, and checks that it succeeds.
#[track_caller]
pub fn resolve(data_dir: &Path, flag: &str) {
    let (code, _, error) = crate::run(server().arg("resolve").arg(data_dir).arg(flag));
    assert_eq!(code, Some(0), "{error}");
}

/// Returns `kv-cli` for these endpoints, with a generous timeout.
pub fn cli(endpoints: &[String]) -> Command {
    let mut cli = command(path("kv-cli"));
    cli.args(["--endpoints", &endpoints.join(","), "--timeout", "20s"]);
    cli
}

/// Makes `wrapper`, such as `strace` or `unshare`, run `inner` with its arguments and variables.
pub fn wrap(mut wrapper: Command, inner: &Command) -> Command {
    wrapper.arg(inner.get_program()).args(inner.get_args()).stdin(Stdio::null());

    for (name, value) in inner.get_envs() {
        match value {
            Some(value) => wrapper.env(name, value),
            None => wrapper.env_remove(name),
        };
    }
    wrapper
}

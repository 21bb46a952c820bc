//! Runs procedures from the pages of the manual themselves.
//!
//! In such a procedure, `sh` blocks are commands, and `text` blocks are their output.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

use kv_testkit::{Cluster, Need, Process, programs, require, run, wait_until};
use tempfile::TempDir;

/// Stands in for `ssh HOST sudo systemctl restart kv-server`, and lets the test restart the node.
const SSH: &str = r#"ssh() { echo "ssh $*"; until [ -e "$1.restarted" ]; do sleep 0.1; done; }"#;

#[test]
fn the_quick_start_prints_what_the_page_shows() {
    let page = read_page("start/quick-start.md");
    let output = run_isolated(&blocks(&page, "sh").concat());

    // The status table depends on which node wins the election.
    let mut shown = blocks(&page, "text");
    shown.retain(|block| !block.contains("3 of 3 nodes up"));

    let mut rest = output.as_str();
    for expected in shown {
        let found = rest.split_once(&expected);
        rest = found.unwrap_or_else(|| panic!("{expected:?} is not in {rest:?}")).1;
    }
}

#[test]
fn the_backup_drill_brings_the_deleted_keys_back() {
    let drill = commands_of("repair/recover-keys.md", "Backup drill");
    let (setup, cleanup) = drill.split_at(drill.find("kill ").expect("the drill stops its backup"));
    let procedure = commands_of("repair/recover-keys.md", "Restore keys");

    let output = run_isolated(&format!(
        "kv-server >&2 &
         export KV_ENDPOINTS=127.0.0.1:9080 KV_TIMEOUT=60s
         {setup}
         {procedure}
         {cleanup}
         echo history; kv-cli history drill/replicas | cut -f 2-"
    ));

    let history =
        "history\nput\tdrill/replicas\t3\ndelete\tdrill/replicas\nput\tdrill/replicas\t3\n";
    assert!(output.ends_with(history), "{output}");
}

#[test]
fn the_rolling_restart_restarts_every_node() {
    let mut cluster = Cluster::start(3);
    let mut script = start_rolling_restart(&cluster);

    for node in cluster.numbers() {
        restart_when_asked(&mut cluster, node, &script);
    }

    assert!(script.wait_for_exit().success());
    assert!(cluster.numbers().all(|node| cluster.status(node).is_some()));
}

#[test]
fn the_rolling_restart_stops_at_a_node_that_stays_down() {
    let mut cluster = Cluster::start(3).with_flags(&["--mistyped"]);
    let mut script = start_rolling_restart(&cluster);

    restart_when_asked(&mut cluster, 1, &script);

    // The script waits as long as the kit's timeout, but reports each failed check meanwhile.
    while script.exit_status().is_none() {
        let log = script.log();
        assert!(!log.contains("ssh node2"), "the script goes on without node 1");
        wait_until("the next check", || script.log() != log || script.exit_status().is_some());
    }

    assert_eq!(script.wait_for_exit().code(), Some(1));
    cluster.client().put(b"quorum", b"intact").unwrap();
}

fn start_rolling_restart(cluster: &Cluster) -> Process {
    let procedure = commands_of("operate/members.md", "Rolling restart");
    let mut shell = bash(&format!("{SSH}\n{procedure}"));
    shell.current_dir(cluster.directory()).env("KV_ENDPOINTS", cluster.endpoints().join(","));
    Process::spawn(&mut shell)
}

/// Acts as a service manager that does not wait until the node is ready.
fn restart_when_asked(cluster: &mut Cluster, node: usize, script: &Process) {
    script.wait_for_log(&format!("ssh node{node} sudo systemctl restart kv-server"));
    assert!(cluster.numbers().all(|node| cluster.status(node).is_some()), "a node is still down");

    cluster.stop(node);
    cluster.spawn(node);
    fs::write(cluster.directory().join(format!("node{node}.restarted")), "").unwrap();
}

/// Runs a script in an empty directory, and returns its standard output.
///
/// The pages use fixed ports, so the script gets a network namespace. A PID namespace ends the
/// servers that the script leaves behind.
fn run_isolated(script: &str) -> String {
    require(Need::NetworkNamespaces);
    require(Need::Mounts);
    let directory = TempDir::new().unwrap();

    let mut unshare = Command::new("timeout");
    unshare.args(["--signal=KILL", "5m", "unshare"]);
    unshare.args(["--net", "--pid", "--mount-proc", "--kill-child"]);
    unshare.current_dir(&directory).env("XDG_STATE_HOME", directory.path());
    let shell = bash(&format!("ip link set lo up; trap 'tail -n 40 *.log >&2' ERR\n{script}"));

    let (code, stdout, stderr) = run(&mut programs::wrap(unshare, &shell));
    assert_eq!(code, Some(0), "{stdout}\n{stderr}");
    stdout
}

/// Returns a shell that finds Quorate's binaries, and exits at the first failure.
fn bash(script: &str) -> Command {
    let binaries = programs::path("kv-cli").with_file_name("");
    let path = format!("{}:{}", binaries.display(), env::var("PATH").unwrap());

    let mut bash = programs::command("bash");
    bash.args(["-e", "-c", script]).env("PATH", path);
    bash.envs(programs::CALM_TIMING).envs(programs::SMALL_LOG_FILES);
    bash
}

fn read_page(name: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs").join(name))
        .unwrap()
}

fn commands_of(page: &str, heading: &str) -> String {
    let page = read_page(page);
    let section = page.split("\n## ").find(|section| section.lines().next() == Some(heading));
    blocks(section.expect("the page has this heading"), "sh").concat()
}

/// Returns the contents of the code blocks in one language.
fn blocks(markdown: &str, language: &str) -> Vec<String> {
    let fenced = markdown.split("```").skip(1).step_by(2);
    let contents = fenced.filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n'));
    let blocks: Vec<_> = contents.map(str::to_owned).collect();

    assert!(!blocks.is_empty(), "there is no `{language}` block");
    blocks
}

//! Secrets stay out of messages and side files, and printed commands are safe to paste.

use std::fs;

use kv_testkit::{Cluster, Process, programs, run, wait_until};
use tempfile::TempDir;

#[test]
fn no_message_repeats_the_password_in_an_address() {
    let commands = [
        "kv-cli --endpoints URL get k",
        "kv-cli --endpoints ann:plum,x=y@127.0.0.1:1 get k",
        "kv-cli --cluster URL get k",
        "kv-cli --endpoints URL --cacert ca.crt get k",
        "kv-cli --endpoints URL --print-config",
        "kv-cli --endpoints 127.0.0.1:1 import --from-etcd URL",
        "kv-cli migrate check --from-etcd URL",
        "KV_MIGRATE_FROM_ETCD=URL kv-cli migrate mirror --help",
        "kv-cli URL",
        "ETCDCTL_ENDPOINTS=URL kv-cli get k",
        "ETCDCTL_ENDPOINTS=URL kv-cli --print-config",
        "kv-backup --endpoints URL --check-config",
        "kv-server --check-config --client-bind URL",
        "kv-server --check-config --cluster 1=URL",
        "kv-server --check-config --allow-origin URL",
        "KV_JOIN=URL kv-server --check-config",
        "kv-server etcd --check-config --advertise-client-urls URL",
        "kv-server etcd --check-config --initial-cluster URL",
    ];

    let home = TempDir::new().unwrap();
    for command in commands {
        let mut shell = programs::command("/bin/sh");
        shell.args(["-c", &command.replace("URL", "http://ann:plum@127.0.0.1:1")]);
        shell.env("PATH", programs::path("kv-cli").parent().unwrap());

        let (code, out, err) = run(shell.env("XDG_STATE_HOME", home.path()).current_dir(&home));
        let said = out + &err;
        assert!(matches!(code, Some(0 | 2)) && !said.contains("plum"), "{command}: {said}");
    }
}

/// Returns the size limit and the filter for the core dumps of a process.
fn dump_settings(process: &str) -> (String, String) {
    let read = |file| fs::read_to_string(format!("/proc/{process}/{file}")).unwrap();
    let limits = read("limits");
    let limit = limits.split("Max core file size").nth(1).unwrap().split_whitespace().next();
    (limit.unwrap().to_owned(), read("coredump_filter"))
}

#[track_caller]
fn assert_no_dumps(process: &str) {
    let (limit, filter) = dump_settings(process);
    assert!(matches!(&*limit, "0" | "1"), "{limit}");
    assert_eq!(filter, "00000000\n");
}

#[test]
fn a_node_dumps_core_only_if_asked_to() {
    let usual = Cluster::start(1);
    assert_no_dumps(&usual.pid(1).to_string());

    let asked = Cluster::start_with(1, &["--core-dumps"]);
    assert_eq!(dump_settings(&asked.pid(1).to_string()), dump_settings("self"));
}

#[test]
fn the_tools_never_dump_core_but_the_programs_that_they_start_may() {
    let cluster = Cluster::start(1);
    cluster.client().put(b"k", b"v").unwrap();
    let home = TempDir::new().unwrap();

    let mut archiver = programs::command(programs::path("kv-backup"));
    archiver.args(["--endpoints", &cluster.client_address(1), "run"]).arg(home.path().join("a"));
    let archiver = Process::spawn(&mut archiver);
    archiver.wait_for_log("set backup-max-age");
    assert_no_dumps(&archiver.pid().to_string());

    // The job runs until its directory is deleted, so that it and its parent can be inspected.
    let job = "echo \"job $$ runs\" >&2; while [ -e job ]; do sleep 0.1; done";
    fs::write(home.path().join("job"), job).unwrap();
    for words in ["lock l -- sh job", "watch k --current --exec sh job", "edit k"] {
        let mut command = programs::cli(&cluster.endpoints());
        command.args(words.split(' ')).env("VISUAL", "sh job").current_dir(&home);
        let cli = Process::spawn(&mut command);

        let log = cli.wait_for_log(" runs");
        let (before, _) = log.split_once(" runs").unwrap();
        let job = before.rsplit(' ').next().unwrap();
        assert_eq!(dump_settings(job), dump_settings("self"), "{words}");

        let cli_pid = cli.pid().to_string();
        wait_until("the end of the job's start", || dump_settings(&cli_pid).1 == "00000000\n");
    }
}

#[test]
fn printed_commands_work_with_any_directory_name() {
    let home = TempDir::new().unwrap();
    let dir = home.path().join("ann's $(data)");
    let node = Process::start_server(programs::single_node(&dir).0.arg("--secure"));
    node.wait_for_log("open it with");
    wait_until("the credentials", || dir.join("credentials/client.pem").exists());

    let paste = |text: &str, arguments: &str| {
        let flags = text.lines().find_map(|line| line.split_once("with: kv-cli ")).unwrap().1;
        let mut shell = programs::command("sh");
        shell.args(["-c", &format!("\"$0\" {flags} --timeout 30s {arguments}")]);

        let (code, out, err) = run(shell.arg(programs::path("kv-cli")).current_dir(&home));
        assert_eq!(code, Some(0), "{flags}: {err}");
        out
    };
    let issued = paste(&node.log(), "cert client root --out 'a; $b'");
    paste(&issued, "put k v");
}

#[test]
fn the_namespace_script_stays_in_its_work_directory_and_prints_no_escape_code() {
    // These tools find nothing, and list the temporary directory that they were given.
    let home = TempDir::new().unwrap();
    let mut shell = programs::command("sh");
    shell.current_dir(&home).env("TMPDIR", home.path().join("absent")).args([
        "-ec",
        r#"mkdir private
           for tool in kv-backup kube-apiserver kubectl jq openssl; do
               printf '#!/bin/sh\nls -d "$TMPDIR" >&2' > $tool
               chmod +x $tool
           done
           PATH=$PWD:$PATH "$0" archive "$1" recovered --work-dir private"#,
        concat!(env!("CARGO_MANIFEST_DIR"), "/../../../packaging/quorate-recover-namespace"),
        "shop\x1b[2J",
    ]);

    let (_, _, err) = run(&mut shell);
    assert!(err.contains("/private/tmp.") && err.contains("shop^[[2J"), "{err:?}");
    assert_eq!(fs::read_dir(home.path().join("private")).unwrap().count(), 0);
}

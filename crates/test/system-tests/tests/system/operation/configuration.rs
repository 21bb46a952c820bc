//! Options in variables and files, through the program.

use std::fs;
use std::process::Command;

use kv_client::{Client, Options};
use kv_proto::Setting;
use kv_testkit::programs::{server, single_node};
use kv_testkit::{Process, Signal, TIMEOUT, run, wait_for};
use tempfile::TempDir;

use super::start_with_separate_stdout;

/// Writes a file, and returns the program with it.
fn with_file(directory: &TempDir, bytes: impl AsRef<[u8]>) -> Command {
    let path = directory.path().join("node.toml");
    fs::write(&path, bytes).unwrap();
    let mut command = server();
    // The variables that other tests set would override the file.
    command.env_clear().arg("--config").arg(path);
    command
}

/// Waits for the first line of output that contains `text`, and returns it.
fn wait_for_line(node: &Process, text: &str) -> String {
    let log = node.wait_for_log(text);
    log.lines().find(|line| line.contains(text)).unwrap().to_owned()
}

#[test]
fn a_node_serves_with_a_file_and_variables() {
    let directory = TempDir::new().unwrap();
    let (flags, _) = single_node(&directory.path().join("data"));
    let flags: Vec<String> = flags.get_args().map(|it| it.to_str().unwrap().to_owned()).collect();
    let [_, bind, _, client_bind, _, data_dir] = &*flags else { panic!("{flags:?}") };

    // The file has Windows' byte order mark and line endings, and another spelling of a name.
    let text = format!("\u{feff}Client_Bind = '{client_bind}'\r\nbind = 'nowhere:1'\r\n");
    let mut command = with_file(&directory, text);
    command.env("KV_BIND", bind).env("KV_DATA_DIR", data_dir);

    let mut node = Process::start_server(&mut command);
    let line = wait_for_line(&node, "node 1 ready");
    assert!(line.contains(bind) && line.contains(client_bind), "{line}");
    node.stop();
    assert!(directory.path().join("data/state.manifest").exists());
}

#[test]
fn the_configuration_is_printed_with_its_origins_and_can_be_read_again() {
    let directory = TempDir::new().unwrap();
    let mut command = with_file(&directory, "keep-time = '90s'\nlog-reserve = 0\n");
    command.env("KV_NODE_ID", "2").args(["--cluster", "a:1,b:1", "--print-config"]);
    let (code, printed, _) = run(&mut command);
    assert_eq!(code, Some(0));

    let has = |start: &str, end: &str| {
        printed.lines().any(|line| line.starts_with(start) && line.ends_with(end))
    };
    assert!(has("keep-time = \"90s\" ", "node.toml, line 1"), "{printed}");
    assert!(has("log-reserve = 0 ", "node.toml, line 2"), "{printed}");
    assert!(has("node-id = 2 ", "# KV_NODE_ID"), "{printed}");
    assert!(
        has("cluster = \"1=a:1,2=b:1\" ", "# --cluster")
            || has("cluster = \"a:1,b:1\" ", "# --cluster"),
        "{printed}"
    );
    assert!(has("# client-port-offset = 1000 ", "# default"), "{printed}");
    assert!(has("# bind = ", "# not set"), "{printed}");

    let (code, again, said) = run(with_file(&directory, &printed).arg("--print-config"));
    assert_eq!(code, Some(0), "{said}");
    let values = |text: &str| -> Vec<String> {
        text.lines().map(|line| line.split("  #").next().unwrap().trim_end().to_owned()).collect()
    };
    assert_eq!(values(&printed), values(&again));
}

#[test]
fn the_duration_of_a_setting_needs_a_unit_wherever_it_is_given() {
    let directory = TempDir::new().unwrap();
    let check = |file: &str, flags: &[&str], variables: &[(&str, &str)]| {
        let mut command = with_file(&directory, file);
        let (code, _, said) =
            run(command.args(flags).envs(variables.iter().copied()).arg("--check-config"));
        (code, said.contains("the unit is missing"))
    };

    for (value, expected) in [("7200", (Some(2), true)), ("72h", (Some(0), false))] {
        assert_eq!(check(&format!("keep-time = '{value}'"), &[], &[]), expected);
        assert_eq!(check("", &["--keep-time", value], &[]), expected);
        assert_eq!(check("", &[], &[("KV_KEEP_TIME", value)]), expected);
        for name in ["keep-time", "auth-token-ttl", "backup-max-age"] {
            assert_eq!(check("", &["--set", &format!("{name}={value}")], &[]), expected);
        }
    }
    assert_eq!(check("", &["--quota", "8"], &[]), (Some(2), true));

    let timing = ["--keep-time=0", "--heartbeat-interval=20"];
    assert_eq!(check("", &timing, &[]), (Some(0), false));
}

#[test]
fn a_check_ends_with_0_or_names_the_line() {
    let directory = TempDir::new().unwrap();
    let check = |text: &str| {
        let (code, out, said) = run(with_file(&directory, text).arg("--check-config"));
        (code, out + &said)
    };
    assert_eq!(check("keep-time = \"5m\"\n"), (Some(0), "the configuration is valid\n".into()));

    for (text, line, remedy) in [
        ("\nkeep-tme = \"5m\"\n", "line 2: ", "did you mean keep-time?"),
        ("keep-time = \"5 moons\"\n", "line 1: ", "such as 50ms, 5s"),
        ("\n\nbind = 127.0.0.1:8080\n", "line 3: ", "\"VALUE\""),
        ("node-id = 1\n[log]\nkeep = 5\n", "line 2: ", "remove the line in brackets"),
        // Values that are right by themselves, but not together.
        ("node-id = 3\ncluster = \"a:1,b:1\"\n", "line 1", "add this node to the list"),
        ("\ncluster-id = 7\njoin = \"a:1\"\n", "line 3", "cannot be used with"),
    ] {
        let (code, said) = check(text);
        assert_eq!(code, Some(2), "{text}: {said}");
        assert!(said.contains(line) && said.contains(remedy), "{text}: {said}");
    }

    let (code, _, said) = run(server().args(["--check-config", "--config", "/nowhere.toml"]));
    assert_eq!(code, Some(2));
    assert!(said.contains("cannot read the configuration file /nowhere.toml"), "{said}");
}

#[test]
fn sighup_reads_the_configuration_again_and_names_what_needs_a_restart() {
    let directory = TempDir::new().unwrap();
    let (mut command, port) = single_node(&directory.path().join("data"));
    let file = directory.path().join("node.toml");
    fs::write(&file, "verbose = false\nclient-delay = '0'\n").unwrap();
    let mut node = Process::start_server(command.arg("--config").arg(&file));
    assert!(!node.log().contains("DEBUG"));

    fs::write(&file, "verbose = true\nclient-delay = '1ms'\n").unwrap();
    node.signal(Signal::HUP);
    let said = wait_for_line(&node, "SIGHUP");
    assert!(said.contains("in effect: verbose; restart required: client-delay"), "{said}");

    fs::write(&file, "keep-time = '90s'\n").unwrap();
    node.signal(Signal::HUP);
    wait_for_line(&node, "proposed to the cluster: keep-time");
    let mut client =
        Client::new([format!("127.0.0.1:{port}")], Options { timeout: TIMEOUT }).unwrap();
    wait_for("the setting", || {
        let [set, _] = client.settings().unwrap().reply;
        (set.get(Setting::KeepTime) == Some(90_000)).then_some(())
    });

    fs::write(&file, "verbose = 3\n").unwrap();
    node.signal(Signal::HUP);
    let said = wait_for_line(&node, "not reloaded");
    assert!(said.contains("node.toml, line 1") && said.contains("true or false"), "{said}");
    node.stop();
}

#[test]
fn every_line_of_a_json_log_is_an_object() {
    let (mut cluster, _) = start_with_separate_stdout(&["--log-format", "json", "--verbose"]);
    cluster.stop(1);

    let text = cluster.log(1);
    for line in text.lines() {
        let object: serde_json::Value = serde_json::from_str(line).expect(line);
        assert!(object["time"].is_string() && object["message"].is_string(), "{line}");
    }
    assert!(text.contains(r#""level":"debug""#) && text.contains("SIGTERM"), "{text}");
}

#[test]
fn the_program_writes_its_manual_and_completions() {
    for (kind, part) in
        [("man", ".SS"), ("complete-bash", "complete -F"), ("complete-zsh", "#compdef kv-server")]
    {
        let (code, out, said) = run(server().args(["--generate", kind]));
        assert_eq!((code, said.as_str()), (Some(0), ""), "{kind}");
        assert!(out.contains(part) && out.contains("data"), "{kind}: {out}");
    }
}

#[test]
fn the_version_names_the_product_and_the_feature_level() {
    let version = kv_node::VERSION;
    let level = kv_proto::FEATURE_LEVEL;
    let (_, out, _) = run(server().arg("--version"));
    assert_eq!(out, format!("kv-server {version} (Quorate, feature level {level})\n"));
}

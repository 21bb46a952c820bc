//! Tests the output formats of the commands, and the encodings of their files, with a real server.

use std::fs;

use kv_testkit::Cluster;
use serde_json::json;
use tempfile::TempDir;

use self::Prints::{List, Other};
use crate::runs::{parsed, run};

/// These characters would clear a terminal in two ways, and reverse the rest of the line.
const CONTROLS: &str = "k\x1b[2J\u{9b}2J\u{202e}\r\x7f";

#[derive(PartialEq)]
enum Prints {
    /// Rows, which `-o table` must draw as a table.
    List,
    Other,
}

/// Commands in which `@` stands for [`CONTROLS`], and whether they print a list.
const COMMANDS: [(&str, Prints); 28] = [
    ("lease grant 1h --id 7", Other),
    ("put @ @ --lease 7", Other),
    ("get k --prefix", List),
    ("list", List),
    ("history @", List),
    ("diff --from 1", List),
    ("diff --since 1h", List),
    ("tree", Other),
    ("du", List),
    ("lease list", List),
    ("lease ttl 7 --keys", Other),
    ("lease keep-alive 7 --once", Other),
    ("delete @ --prev", Other),
    ("undo @", Other),
    ("lease revoke 7", Other),
    ("put @ @", Other),
    ("cp @ copy@", Other),
    ("mv copy@ @ --prefix --force", Other),
    ("export", Other),
    ("txn then get k --prefix", Other),
    ("trace put @ @", List),
    ("status", List),
    ("doctor", List),
    ("member list", List),
    ("member add", Other),
    ("config list", List),
    ("config set keep-time unlimited", Other),
    ("config get keep-size", Other),
];

#[test]
fn commands_print_every_format_and_no_control_characters() {
    let server = Cluster::in_process(1);

    for format in ["text", "json", "table"] {
        for (command, prints) in COMMANDS {
            let line = format!("-o {format} {}", command.replace('@', CONTROLS));
            let run = run(&server, &line.split(' ').collect::<Vec<_>>());

            // `doctor` reports a single node as a problem.
            assert_eq!(run.code, if command == "doctor" { 3 } else { 0 }, "{line:?}: {run:?}");
            let controls = ['\x1b', '\u{9b}', '\u{202e}', '\r', '\x7f'];
            assert!(!run.out.contains(controls), "{line:?}: {run:?}");
            match format {
                "json" => _ = parsed(&run),
                "table" if prints == List => assert!(run.out.starts_with('┌'), "{line:?}: {run:?}"),
                _ => {}
            }
        }
    }

    assert_eq!(parsed(&run(&server, &["export"])), json!({"key": CONTROLS, "value": CONTROLS}));
    let members = run(&server, &["member", "list"]).out;
    assert!(members.ends_with(&format!("\t{}\tvoter\n", server.client_address(1))), "{members}");
}

#[test]
fn files_are_read_as_windows_saves_them() {
    let server = Cluster::in_process(1);
    let dir = TempDir::new().expect("a directory");
    let encodings: [fn(&str) -> Vec<u8>; 3] = [
        |text| text.into(),
        |text| text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ];
    let path = dir.path().join("file");
    let file = path.to_str().expect("a plain path");

    for encode in encodings {
        let with = |text: &str, arguments: &[&str]| {
            fs::write(file, encode(&format!("\u{feff}{text}\r\n"))).expect("there is room");
            let run = run(&server, arguments);
            assert_eq!(run.code, 0, "{run:?}");
            run
        };

        with("if missing a\r\nthen put a é", &["txn", file]);
        with(r#"{"key":"b","value":"ü"}"#, &["import", file]);

        let deleted = with("output = 'json'", &["--config", file, "delete", "--all", "--prev"]);
        let pairs = &parsed(&deleted)["prev"];
        assert_eq!([&pairs[0]["value"], &pairs[1]["value"]], ["é", "ü"]);
    }
}

//! `export --format` writes a file that restores its prefix, or names what it cannot express.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs;

use kv_client::Kv;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, TestRunner};
use serde_json::json;

use crate::desk::Desk;
use crate::runs::parsed;

type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

/// The parts of awkward names and values, between bars.
const NAMES: &str = "a|b|0|1|/|/|/0|/1|.|key|kvs|null|<<|é| |\n|#|: |'|\"|-|\u{feff}|\0";
const VALUES: &str = "a|1|0|.|-|1.10|true|null|~|{}|[]|'|\"|\\|$|$(touch ran)|`|\n|\t| |#|: |é|\
                      C:\\temp|:~|*|;|&|(|>|=|!|\
                      “|\u{a0}|\u{feff}|\u{ffff}|\n[a]\n|\r|\0|\x1b|\u{85}|\u{2028}";

fn client(desk: &Desk) -> Kv {
    Kv::new([desk.server.client_address(1)]).unwrap()
}

/// Returns texts that consist of these parts, and now and then of a byte that is not UTF-8.
fn joined(parts: &'static str, max_parts: usize) -> impl Strategy<Value = Vec<u8>> {
    let text = select(parts.split('|').map(str::as_bytes).collect::<Vec<_>>());
    let part = prop_oneof![60 => text, 1 => Just(&b"\xff"[..])];
    vec(part, 0..=max_parts).prop_map(|parts| parts.concat())
}

/// Checks a format. `inspect` gets the pairs of each accepted export, whose file exists then.
fn assert_restores_or_rejects(
    format: &str,
    names: impl Strategy<Value = Vec<u8>>,
    inspect: impl Fn(&Desk, &Pairs),
) {
    let desk = Desk::new();
    let kv = client(&desk);
    let cases = Cell::new(0);
    let restored = Cell::new(0);
    let config = Config { cases: 96, failure_persistence: None, ..Config::default() };

    let result = TestRunner::new(config).run(&btree_map(names, joined(VALUES, 3), 1..5), |pairs| {
        cases.set(cases.get() + 1);
        let prefix = format!("p{}/", cases.get());
        for (name, value) in &pairs {
            kv.put([prefix.as_bytes(), name].concat(), value).unwrap();
        }

        let export = desk.sh(&format!("kv export {prefix} --format {format}"));
        if export.code != 0 {
            assert_eq!((export.code, &*export.out), (2, ""), "{export:?}");
            assert!(export.err.contains(&prefix) || export.err.contains(r"$'\x70"), "{export:?}");
            return Ok(());
        }
        assert!(!export.out.contains(['\x1b', '\r', '\u{85}', '\u{2028}']), "{export:?}");
        fs::write(desk.home.path().join(format!("file.{format}")), &export.out).unwrap();
        inspect(&desk, &pairs);

        let apply = format!("kv apply file.{format} --prefix {prefix} --prune");
        let apply = format!("{apply} --empty-section '{{}}'");
        desk.expect(&apply, "");
        desk.sh(&format!("kv delete {prefix} --prefix; kv put {prefix}extra 1; {apply}"));
        let stored = kv.list(&prefix).map(Result::unwrap);
        let stored = stored.map(|pair| (pair.key[prefix.len()..].to_vec(), pair.value.to_vec()));
        assert_eq!(stored.collect::<Pairs>(), pairs);

        restored.set(restored.get() + 1);
        Ok(())
    });
    result.unwrap();
    assert!(restored.get() > 10, "nearly every export was rejected");
}

#[test]
fn any_yaml_export_is_rejected_or_restores_its_prefix() {
    assert_restores_or_rejects("yaml", joined(NAMES, 4), |_, _| {});
}

#[test]
fn any_json_export_is_rejected_or_restores_its_prefix() {
    assert_restores_or_rejects("json", joined(NAMES, 4), |_, _| {});
}

#[test]
fn any_env_export_is_rejected_or_restores_its_prefix_and_gives_a_shell_its_values() {
    let names = prop_oneof![12 => "[A-C_]{2}".prop_map(String::into_bytes), 1 => joined(NAMES, 2)];
    assert_restores_or_rejects("env", names, |desk, pairs| {
        for (name, value) in pairs {
            let name = str::from_utf8(name).unwrap();
            let script = format!(". ./file.env; [ ! -e ran ]; printf %s \"${name}\"");
            desk.expect(&script, str::from_utf8(value).unwrap());
        }
    });
}

#[test]
fn an_application_gets_sections_lists_and_numbers_back() {
    let desk = Desk::new();
    let yaml = "allow: []\ndb:\n  host: db1\n  port: 5432\n  version: \"1.10\"\n\
                servers:\n  - tls: true\n    url: \"http://a\"\n  - \"no\"\n";
    fs::write(desk.home.path().join("app.yaml"), yaml).unwrap();

    desk.sh("kv apply app.yaml --prefix app/; kv apply app.yaml --prefix dots. --separator .");
    desk.expect("kv export app/ --format yaml", yaml);
    desk.expect("kv export dots. --format yaml --separator .", yaml);
    desk.expect("kv export app/db/ --format env", "host=db1\nport=5432\nversion=1.10\n");

    let db = json!({ "host": "db1", "port": 5432, "version": "1.10" });
    let servers = json!([{ "tls": true, "url": "http://a" }, "no"]);
    let document = parsed(&desk.sh("kv export app/ --format json"));
    assert_eq!(document, json!({ "allow": [], "db": db, "servers": servers }));
}

#[test]
fn a_variable_has_quotes_only_if_it_needs_them() {
    let desk = Desk::new();
    let base64 = "c2l4dHk/".repeat(8);
    let file = format!(
        "A=\nB=postgres://u@[::1]:5432/db?ssl=on,a+b%20~\nC=grün€\nD='a b'\nE='~/x'\nF='a#b'\n\
         G={base64}\nH='{base64}'\nabc=\n"
    );
    fs::write(desk.home.path().join("app.env"), &file).unwrap();

    desk.fails("kv apply app.env --prefix app/", 0, "9 created");
    desk.expect("kv export app/ --format env", &file);
}

#[test]
fn a_placeholder_never_hides_a_key() {
    let desk = Desk::new();
    desk.sh("kv put a/allow '[]'; kv put a/allow-all x; kv put a/allow/0 x; \
             kv put b/web/tls '{}'; kv put b/web/tls/ca x");

    for format in ["yaml", "json"] {
        desk.fails(&format!("kv export a/ --format {format}"), 2, "would hide allow/0");
        desk.fails(&format!("kv export b/ --format {format}"), 2, "b/web/tls stands for an empty");
    }

    desk.sh("kv mv a/allow/0 a/allowed");
    desk.expect("kv export a/ --format yaml", "allow: []\nallow-all: x\nallowed: x\n");
}

#[test]
fn a_flag_without_an_effect_on_the_file_causes_a_warning() {
    let desk = Desk::new();
    desk.sh("kv put a/b 1; kv put a.b 1");
    desk.fails("kv export a/ --format env --separator .", 0, "--separator has no effect");
    desk.fails("kv export a/ --format yaml -o json", 0, "--output json has no effect");

    for rest in ["a. --format env --separator .", "a/ --format json -o json"] {
        let run = desk.sh(&format!("kv export {rest}"));
        assert_eq!((run.code, &*run.err), (0, ""));
    }
}

#[test]
fn a_key_may_be_deeper_than_a_document() {
    let desk = Desk::new();
    client(&desk).put("a/".repeat(100), "v").unwrap();
    for format in ["yaml", "json"] {
        desk.expect(
            &format!("kv export a/ --format {format} | kv apply - --prefix a/ --prune"),
            "",
        );
    }
}

#[test]
fn what_a_format_cannot_express_is_rejected_by_name() {
    let desk = Desk::new();
    desk.sh("kv put a/db/host x; kv put b/RANDOM 'a[$(id)]'; printf '\\377' | kv put c/raw -; \
             kv put d/key x; kv put e/up x --lease $(kv lease grant 600); \
             kv put f/$(seq -s- 400) x");

    for (rest, code, cause) in [
        ("a/ --format env", 2, "a/db/host has a name"),
        ("b/ --format env", 2, "b/RANDOM names a variable"),
        ("c/ --format json", 2, "c/raw has a value"),
        ("d/ --format json", 2, "d/key has a name"),
        ("e/ --format yaml", 2, "e/up has a lease"),
        ("f/ --format yaml", 2, "is too long"),
        ("typo/ --format yaml", 1, "no key has the prefix typo/"),
        ("a --format yaml", 2, "did you mean a/?"),
    ] {
        desk.fails(&format!("kv export {rest}"), code, cause);
    }
    desk.expect("kv export c/ --format yaml", "raw: !!binary /w==\n");
    desk.expect("kv export e/ --format yaml --ignore-leases", "up: x\n");
}

//! `import FILE` reads the formats that people have, and guesses nothing silently.

use std::fmt::Write;
use std::fs;

use kv_testkit::Cluster;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::runs::{Run, fed, kv_cli, parsed};

const SAMPLES: &str = "tests/input/import";

/// A dry run, which needs no cluster.
fn dry(arguments: &[&str], input: impl AsRef<[u8]>) -> Run {
    kv_cli(&[&["import", "--dry-run"], arguments].concat(), input.as_ref())
}

/// Returns the keys and values that a file on standard input stands for, as one object.
#[track_caller]
fn read(flags: &[&str], input: impl AsRef<[u8]>) -> Value {
    let run = dry(&[&["-", "-o", "json"], flags].concat(), input);
    assert_eq!(run.code, 0, "{run:?}");

    let records = run.out.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    records.map(|it| (it["key"].as_str().expect("a key").to_owned(), it["value"].clone())).collect()
}

#[track_caller]
fn assert_rejected(run: &Run, expected: &str) {
    assert!(run.code == 2 && run.out.is_empty(), "{expected}: {run:?}");
    assert!(run.err.contains(expected), "{expected}: {run:?}");
}

#[test]
fn every_format_is_stored_under_a_prefix_but_not_in_a_dry_run() {
    let server = Cluster::in_process(1);
    let host = "p/i/host\tdb.internal\n";
    let both = "p/db/host\tdb.internal\np/db/port\t5432\n";

    for (file, flags, expected) in [
        ("app.env", &[][..], "p/DB_HOST\tdb.internal\np/DB_PORT\t5432\n"),
        ("document.json", &[], both),
        ("flat.json", &[], both),
        ("document.yaml", &[], "p/db/host\tdb.internal\n"),
        ("consul-export.json", &[], host),
        ("etcdctl-get.json", &[], host),
        ("own-get.json", &[], host),
        ("consul-export-lines.jsonl", &["--format", "consul"], host),
        ("etcdctl-get-lines.jsonl", &["--format", "etcd"], host),
    ] {
        let path = format!("{SAMPLES}/{file}");
        let import = [&["import", &path, "--prefix", "p/"], flags].concat();

        assert_eq!(fed(&server, &[&import[..], &["--dry-run"]].concat(), "").out, expected);
        assert_eq!(fed(&server, &["list"], "").out, "");

        let run = fed(&server, &import, "");
        assert!(run.code == 0 && !run.err.contains("warning"), "{file}: {run:?}");
        assert_eq!(run.out, format!("{}\n", expected.lines().count()));
        assert_eq!(fed(&server, &["list", "--values"], "").out, expected);

        fed(&server, &["delete", "--all"], "");
    }
}

#[test]
fn binary_empty_and_leased_keys_from_etcdctl_survive_our_own_json() {
    let server = Cluster::in_process(1);
    let path = format!("{SAMPLES}/etcdctl-3.7.json");

    let import = fed(&server, &["import", &path, "-o", "json"], "");
    assert_eq!(parsed(&import), json!({"keys": 3}));
    assert!(import.err.contains("skipped: 1") && import.err.contains("--ignore-leases"));

    assert_eq!(fed(&server, &["import", &path, "--ignore-leases"], "").out, "4\n");
    let expected =
        "app/binary\t\"\\xff\\x00\\n\"\napp/empty\t\napp/host\tdb.internal\napp/lock\tme\n";
    assert_eq!(fed(&server, &["list", "--values"], "").out, expected);

    let own = fed(&server, &["get", "app", "--prefix", "-o", "json"], "").out;
    assert_eq!(dry(&["-"], own).out, expected);

    // etcdctl prints this id in hexadecimal, and writes it to JSON as a decimal number.
    assert!(dry(&[&path, "-o", "json"], "").out.contains(r#""lease":"694da2b21cbd9d06""#));
}

#[test]
fn nothing_of_an_invalid_document_is_stored_even_from_a_pipe() {
    let server = Cluster::in_process(1);
    let many = |line: &str| (0..300).map(|n| line.replace('N', &n.to_string())).collect::<String>();

    for (file, expected) in [
        (many("kN=1\n") + "oops\n", "line 301 "),
        (many("kN: 1\n") + "k7: 2\n", "line 301 repeats k7 from line 8"),
        (format!("{{{}\"\": 1}}", many("\"kN\": 1,\n")), "line 301 "),
        (format!("[{}", many(r#"{"key":"kN","flags":0,"value":""},"#)), "incomplete"),
    ] {
        let run = fed(&server, &["import", "-"], &file);
        assert_rejected(&run, expected);
        assert_rejected(&run, "nothing was imported");
    }

    assert_eq!(fed(&server, &["list"], "").out, "");
}

#[test]
fn encodings_and_line_endings_change_nothing_or_are_named() {
    let value = json!({"a": "grün\nß", "b": "1"});
    for text in [
        "a=\"grün\nß\"\nb=1\n",
        "a: |-\n  grün\n  ß\nb: 1\n",
        "{\n\"a\": \"grün\\nß\",\n\"b\": 1}\n",
        "{\"key\":\"a\",\"value\":\"grün\\nß\"}\n{\"key\":\"b\",\"value\":\"1\"}\n",
        "[{\"key\":\"a\",\"flags\":0,\"value\":\"Z3LDvG4Kw58=\"},\n\
         {\"key\":\"b\",\"flags\":0,\"value\":\"MQ==\"}]\n",
        "{\"header\":{\"revision\":1},\"kvs\":[{\"key\":\"YQ==\",\"value\":\"Z3LDvG4Kw58=\"},\n\
         {\"key\":\"Yg==\",\"value\":\"MQ==\"}]}\n",
        "{\"revision\":1,\"count\":2,\"kvs\":[{\"key\":\"a\",\"value\":\"grün\\nß\"},\n\
         {\"key\":\"b\",\"value\":\"1\"}]}\n",
    ] {
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        for file in [
            text.trim_end().into(),
            text.replace('\n', "\r").into_bytes(),
            windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            windows.into_bytes(),
        ] {
            assert_eq!(read(&[], &file), value, "{file:?}");
        }

        for order in [u16::to_le_bytes, u16::to_be_bytes] {
            let unmarked: Vec<_> = text.encode_utf16().flat_map(order).collect();
            assert_rejected(&dry(&["-"], unmarked), "UTF-16 without a byte order mark");
        }

        let utf_32: Vec<_> = text.chars().flat_map(|it| u32::from(it).to_le_bytes()).collect();
        assert_rejected(&dry(&["-"], utf_32), "as UTF-8");
        if !text.is_ascii() {
            let latin_1: Vec<_> = text.chars().map(|it| u8::try_from(it).unwrap()).collect();
            assert_rejected(&dry(&["-"], latin_1), "is not UTF-8");
        }
    }
}

#[test]
fn env_files_are_read_with_their_quotes_and_comments() {
    let file = r##"
# A comment with a ' and a =
export EMPTY=
  SPACED = a b  # comment
HASH=a#b
COLOUR=#fff
BLANK= # comment
export=x=y
SINGLE='$HOME \n "#' # comment
DOUBLE="\$5 \"a\"\t\\ # b\n"
PEM='one
 two=2'
PRICE=5$
PATH=C:\new
"##;
    let expected = json!({
        "EMPTY": "", "SPACED": "a b", "HASH": "a#b", "COLOUR": "#fff", "BLANK": "",
        "export": "x=y", "SINGLE": "$HOME \\n \"#", "DOUBLE": "$5 \"a\"\t\\ # b\n",
        "PEM": "one\n two=2", "PRICE": "5$", "PATH": "C:\\new",
    });

    assert_eq!(read(&[], file), expected);
    assert_eq!(read(&["--literal"], "A=$B\nC=\"${D}\""), json!({"A": "$B", "C": "${D}"}));
}

#[test]
fn scalars_keep_their_spelling() {
    let document = r#"{"n":[12345678901234567890123,1.10,1e3,-0,true],"e":{},"l":[],"s":""}"#;
    let expected = json!({
        "n.0": "12345678901234567890123", "n.1": "1.10", "n.2": "1e3", "n.3": "-0", "n.4": "true",
        "e": "{}", "l": "[]", "s": "",
    });
    for format in ["json", "yaml"] {
        assert_eq!(
            read(&["--separator=.", "--empty-section={}", "--format", format], document),
            expected
        );
    }

    let yaml = "no: no\nmode: 010\nnull: 'null'\ntime: 1:30\nb: !!binary aGk=\ns: !!str ~\n---\n";
    let expected =
        json!({"no": "no", "mode": "010", "null": "null", "time": "1:30", "b": "hi", "s": "~"});
    assert_eq!(read(&[], yaml), expected);
    assert_eq!(read(&[], "x: 1\na: |\n"), json!({"x": "1", "a": ""}));
    assert_eq!(read(&[], "a: |\n  <b>\n"), json!({"a": "<b>\n"}));
}

#[test]
fn invalid_utf_16_is_rejected() {
    let with_appended_ascii = &b"\xff\xfeA\0=\x001\0B=2\n"[..];
    let with_half_of_a_pair = b"\xff\xfeA\0=\0\0\xd8\n\0";
    for file in [with_appended_ascii, with_half_of_a_pair] {
        assert_rejected(&dry(&["-"], file), "starts as UTF-16, but this line is invalid");
    }
}

#[test]
fn yaml_aliases_and_merges_are_resolved() {
    let yaml = "a: &a {x: 1, y: &y 2}\nb: &b {x: 3, z: 4}\nc:\n  y: 5\n  <<: [*a, *b]\nd: *y\n";
    let expected = json!({
        "a/x": "1", "a/y": "2", "b/x": "3", "b/z": "4", "c/x": "1", "c/y": "5", "c/z": "4",
        "d": "2",
    });
    assert_eq!(read(&[], yaml), expected);

    let mut doubling = format!("k0: &k0 {}\n", "x".repeat(10_000));
    for n in 1..40 {
        writeln!(doubling, "k{n}: &k{n} [*k{0}, *k{0}]", n - 1).unwrap();
    }
    assert_rejected(&dry(&["-"], doubling), "aliases expand");
}

#[test]
fn a_long_name_is_not_copied_into_any_number_of_keys() {
    let name = "k".repeat(4000);
    let items = vec!["0"; 20_000].join(",");
    for (format, text) in [
        ("json", format!("{{\"{name}\": [{items}]}}")),
        ("yaml", format!("? {name}\n: [{items}]\n")),
        ("toml", format!("{name} = [{items}]\n")),
    ] {
        assert_rejected(&dry(&["-", "--format", format], text), "the keys expand to 76 MiB");
    }
}

#[test]
fn an_ambiguous_file_names_the_flag_that_resolves_it() {
    let consul = r#"{"key":"a","flags":0,"value":"MQ=="}"#;
    let etcd = r#"{"key":"YQ==","mod_revision":2,"value":"MQ=="}"#;
    let keys_only = r#"{"header":{"revision":2},"kvs":[{"key":"YQ=="}]}"#;

    for (file, flags, expected) in [
        (consul, "--format consul", json!({"a": "1"})),
        (consul, "--format quorate", json!({"a": "MQ=="})),
        (etcd, "--format etcd", json!({"a": "1"})),
        (&format!("[{etcd}]"), "--format etcd", json!({"a": "1"})),
        (&format!("{etcd}\n").repeat(1100), "--format etcd", json!({"a": "1"})),
        (keys_only, "--format etcd", json!({"a": ""})),
        (r#"[{"key":"a","flags":0,"value":"x y"}]"#, "--format quorate", json!({"a": "x y"})),
        (r#"{"key":"a","id":1}"#, "--format json", json!({"key": "a", "id": "1"})),
        ("{\n\"key\":\"a\",\"value\":\"1\"}", "--format quorate", json!({"a": "1"})),
        ("a.b=Shop #1", "--format env", json!({"a.b": "Shop"})),
        (r#"{"key":"a","value":"1","lease":7}"#, "--ignore-leases", json!({"a": "1"})),
        ("[7]", "--format json", json!({"0": "7"})),
        ("A=$B", "--literal", json!({"A": "$B"})),
        ("export C=1 D=2", "--literal", json!({"C": "1 D=2"})),
        ("E=1; export E", "--literal", json!({"E": "1; export E"})),
    ] {
        assert_rejected(&dry(&["-"], file), flags);
        assert_eq!(read(&flags.split(' ').collect::<Vec<_>>(), file), expected);
    }

    let several = "a: 1\n---\na: 2\n";
    let colliding = r#"{"a/b":1,"a":{"b":2}}"#;
    assert_rejected(&dry(&["-"], several), "--document");
    assert_eq!(read(&["--document", "2"], several), json!({"a": "2"}));

    assert_rejected(&dry(&["-"], colliding), "--separator");
    assert_eq!(read(&["--separator", "."], colliding), json!({"a/b": "1", "a.b": "2"}));
}

#[test]
fn lines_that_are_shown_to_be_text_need_no_flag() {
    // As `get -o json | jq -c '.kvs[]'` writes them. The first happens to be valid base64.
    let lines = r#"{"key":"test","value":"true","mod_revision":2}
                   {"key":"a","value":"1","mod_revision":3}"#;
    assert_eq!(dry(&["-"], lines).out, "test\ttrue\na\t1\n");

    // That says nothing about the lines of another program.
    let mixed = format!("{lines}\n{}", json!({"key": "b", "flags": 0, "value": "MQ=="}));
    assert!(dry(&["-"], mixed).err.contains("line 3 has the fields of 'consul kv export'"));
}

#[test]
fn what_may_be_lost_causes_a_warning() {
    let consul = r#"[{"key":"d/","flags":0,"value":""},{"key":"d/a","flags":42,"value":"MQ=="}]"#;

    for (file, out, warning) in [
        (consul, "d/\t\nd/a\t1\n", "ignored (flags)"),
        (r#"{"key":"YQ==","value":"aGk="}"#, "YQ==\taGk=\n", "look like base64"),
        (r#"{"header":{"revision":2}}"#, "", "no keys"),
        ("[]", "", "no keys"),
        ("", "", "no keys"),
    ] {
        let run = dry(&["-"], file);
        assert!(run.code == 0 && run.out == out && run.err.contains(warning), "{file}: {run:?}");
    }
}

#[test]
fn a_listing_that_a_limit_has_cut_off_is_rejected() {
    let listing = |count: u32| {
        let record = json!({"key": "YQ==", "value": "MQ=="});
        json!({"header": {"revision": 2}, "kvs": [record], "count": count}).to_string()
    };

    assert_rejected(&dry(&["-"], listing(4)), "only 1 of the 4 keys");
    assert_eq!(read(&[], listing(1)), json!({"a": "1"}));
}

#[test]
fn a_damaged_file_gets_a_message_with_the_cause() {
    let deep = format!("{{\"a\":{}{}}}", "[".repeat(100), "]".repeat(100));
    for (file, expected) in [
        ("A='x\ny'\nB=\"open\n", "line 3: the value of B has no closing quote"),
        ("A='it'\\''s'", "after its closing quote"),
        ("A=\"my\\dir\"", "unknown escape"),
        ("A=one\\\nB=2", "backslash"),
        ("A=“x”", "typographic quotes"),
        ("A=1\nexport B", "line 2 is not of the form NAME=VALUE"),
        ("A=1\nA=2", "lines 1 and 2 give the key A different values"),
        ("a:\n  b:\u{a0}1", "line 2 has a no-break"),
        ("a:\n\tb: 1", "tab"),
        ("a: 1\n\0b: 2", "line 2 contains the control character 0x00"),
        ("a: !vault x", "!vault"),
        ("a: {{ b }}", "template"),
        ("a: &a [*a]", "contains itself"),
        ("{\"a\":{\"b\":1},\n\"a\":{\"c\":2}}", "line 2 repeats a from line 1"),
        ("{\"a\":[,]}", "stray"),
        ("{\"a\":1,,}", "stray"),
        ("{/* é\n*/\n\"a\":1/**/2}", "line 3 is not valid JSON"),
        ("{\"a\":1} /* open", "comments"),
        ("{\n# b\n\"a\":1}", "comments"),
        ("{\"a\":\"\\ud800\"}", "not valid JSON"),
        ("{\"a\":1}\n{\"b\":2}", "2 JSON values"),
        (&deep, "nested"),
        (&format!("a: {deep}"), "nested"),
        ("```yaml\na: 1\n```", "code fence"),
        ("a,1\nb,2", "--format"),
    ] {
        assert_rejected(&dry(&["-"], file), expected);
    }

    for (file, expected) in [
        ("number-value.jsonl", "not a string"),
        ("object-value.jsonl", "not a string"),
        ("unknown-fields.jsonl", "the field Encoding"),
    ] {
        assert_rejected(&dry(&[&format!("{SAMPLES}/{file}")], ""), expected);
    }

    assert_rejected(&dry(&["-", "--skip", "1"], "A=1\nB=2"), "--skip is only for");
    assert_rejected(&dry(&["--from-snapshot", "file"], ""), "cannot be used with");
}

#[test]
fn the_name_of_a_file_decides_only_where_its_content_does_not() {
    let folder = TempDir::new().expect("a directory");
    let named = |name: &str, text: &str| {
        let path = folder.path().join(name);
        fs::write(&path, text).expect("a file");
        dry(&[path.to_str().expect("a plain path")], "")
    };

    assert_eq!(named("export.yaml", r#"{"key":"a","value":"1"}"#).out, "a\t1\n");
    assert_eq!(named("flow.YML", "{a: 1}").out, "a\t1\n");
    assert_rejected(&named(".env.local", "a: 1"), "NAME=VALUE");
    assert_rejected(&named("app.ini", "a = 1"), ".ini files are not supported");
    assert_rejected(
        &named("header.toml", "[1]"),
        "sections are empty, but a key needs a value: 1;",
    );

    for (name, expected) in
        [("a.env", "a.b\t1\n"), ("a.toml", "a/b\t1\n"), ("a.properties", "a.b\t1 #2\n")]
    {
        let run = named(name, "a.b = 1 #2");
        assert!(run.out == expected && !run.err.contains("guessed"), "{name}: {run:?}");
    }
}

#[test]
fn a_guessed_format_is_named() {
    for (file, format, expected) in [
        ("A=Shop #1", ".env", "A\tShop\n"),
        ("a.b=Shop", ".env", "a.b\tShop\n"),
        ("//host/:token=1", ".env", "//host/:token\t1\n"),
        ("a: 1", "YAML", "a\t1\n"),
        ("z = 1\n[a]\nb = 2", "TOML", "z\t1\na/b\t2\n"),
        ("[a]\nb = 2", "TOML", "a/b\t2\n"),
        ("// note: x\n{\"a\":1}", "JSON", "a\t1\n"),
        // An error does not lead to another guess, although this is valid TOML.
        ("A=\"$B\"", ".env", ""),
    ] {
        let run = dry(&["-"], file);
        assert_eq!(run.out, expected, "{run:?}");
        assert!(run.err.contains(&format!("guessed the format {format}")), "{run:?}");
    }

    assert!(!dry(&["-", "--format", "env"], "A=1").err.contains("guessed"));
}

#[test]
fn nulls_are_skipped_and_named() {
    for file in ["a:\nb: [~, 1]", r#"{"a":null,"b":[null,1]}"#] {
        let run = dry(&["-", "--prefix", "p/"], file);
        assert_eq!(run.out, "p/b/1\t1\n");
        assert!(run.err.contains("without a value: p/a, p/b/0;"), "{run:?}");

        let quiet = dry(&["-", "--null", "skip"], file);
        assert!(quiet.out == "b/1\t1\n" && !quiet.err.contains("skipped"), "{quiet:?}");
        assert_eq!(read(&["--null", "empty"], file), json!({"a": "", "b/0": "", "b/1": "1"}));
    }
}

#[test]
fn json_may_have_comments_and_trailing_commas() {
    let file = r#"/* "é */ {
        "url": "http://a/*b*/", // "c": 1,
        "list": [1.10, "\",]", /* last */ ],
    }"#;
    let expected = json!({"url": "http://a/*b*/", "list/0": "1.10", "list/1": "\",]"});
    assert_eq!(read(&[], file), expected);
}

#[test]
fn toml_keeps_the_spelling_of_numbers_and_dates() {
    let file = r#"
n = [1_000, 0xff, 1.10, -inf, true]
at = 2026-01-02 03:04:05.60Z # comment
a."b.c" = { path = 'C:\temp', text = "\u00e9\t" }
long = """
one \
  two"""
[empty]
[[hosts]]
ports = []
[[hosts]]
"#;
    let expected = json!({
        "n/0": "1_000", "n/1": "0xff", "n/2": "1.10", "n/3": "-inf", "n/4": "true",
        "at": "2026-01-02 03:04:05.60Z", "a/b.c/path": "C:\\temp", "a/b.c/text": "é\t",
        "long": "one two", "empty": "{}", "hosts/0/ports": "[]", "hosts/1": "{}",
    });
    assert_eq!(read(&["--empty-section={}"], file), expected);
}

#[test]
fn properties_are_read_as_java_reads_them() {
    let flags = ["--format", "properties"];
    for (file, expected) in [
        ("a.b = x\\:y #1 ", json!({"a.b": "x:y #1 "})),
        ("a:1\n b 2\nc\nd = =3", json!({"a": "1", "b": "2", "c": "", "d": "=3"})),
        (r"a\ b\=\\=\ '${c}'\t", json!({"a b=\\": " '${c}'\t"})),
        (r"a=é\u00e9\uD83D\uDE42\\u", json!({"a": "éé🙂\\u"})),
        ("! x\\\na=1\\\n  #2\\\n\nb=\\\\\nc=3\\", json!({"a": "1#2", "b": "\\", "c": "3"})),
    ] {
        let windows = format!("\u{feff}{}", file.replace('\n', "\r\n"));
        let utf_16: Vec<_> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [file.as_bytes(), windows.as_bytes(), utf_16.as_slice()] {
            assert_eq!(read(&flags, bytes), expected);
        }
    }

    let piped = ["-", "--format", "properties"];
    let run = dry(&piped, b"a=1\na=gr\xfcn");
    assert_eq!(run.out, "a\tgrün\n");
    assert!(run.err.contains("ISO-8859-1") && run.err.contains("line 2 overrides a"), "{run:?}");

    // The euro sign of Windows-1252, and UTF-8 that is cut off.
    assert_rejected(&dry(&piped, b"a=5 \x80"), "is not UTF-8");
    assert_rejected(&dry(&piped, b"a=\xc3\xa9\xc3"), "is not UTF-8");
}

#[test]
fn damaged_toml_and_properties_are_rejected_without_showing_values() {
    let deep = format!("{}a = 1", "a.".repeat(70));
    for (format, file, expected) in [
        ("toml", "a = 1\nb = secret", "line 2 is not valid TOML"),
        ("toml", "a = 1\na = 'secret'", "line 2 is not valid TOML"),
        ("toml", "a = 0x", "line 1 is not valid TOML"),
        ("toml", "'a/b' = 1\na.b = 'secret'", "--separator"),
        ("toml", deep.as_str(), "nested"),
        ("properties", "a=\\\n1\nb=C:\\users\\secret", "line 3 has"),
        ("properties", r"a=\u+123", "four hexadecimal digits"),
        ("properties", r"a=secret\ud83d", "surrogate"),
        ("properties", "a=1\n=======\na=2", "line 2 has a value without a name"),
        ("properties", "a\u{a0}= secret", "no-break"),
        ("properties", "```properties\na=secret\n```", "code fence"),
        ("properties", "\u{ef}\u{bb}\u{bf}a=secret", "converted to UTF-8 twice"),
    ] {
        let run = dry(&["-", "--format", format], file);
        assert_rejected(&run, expected);
        assert!(!run.err.contains("secret"), "{run:?}");
    }
}

#[test]
fn a_terminal_obeys_nothing_from_a_file() {
    for file in [
        r#"{"\u001b[2J":"\u001b[2J"}"#,
        r#"{"\u001b[2J":null}"#,
        r#"{"key":"a","value":"1","\u001b[2J":1}"#,
    ] {
        for format in ["text", "json", "table"] {
            let run = dry(&["-", "-o", format], file);
            let shown = run.out + &run.err;
            assert!(shown.contains("1b") && !shown.contains('\x1b'), "{shown:?}");
        }
    }
}

#[test]
fn wrapped_base64_is_not_read_as_two_variables() {
    for width in [60, 64, 76] {
        let first = &"c2l4dHk/".repeat(10)[..width];
        for last in ["ZXNzaW9ucw==", "ZXNzaW8=", "a+8=", "ZXNz", "a_8=", first] {
            for start in ["SECRET=", "export SECRET=base64:"] {
                let run = dry(&["-"], format!("{start}{first}\r\n{last}\r\nPORT=80\r\n"));
                assert_rejected(&run, "line 1: the value of SECRET looks like base64");
            }
        }

        assert_eq!(read(&[], format!("A={first}\nEMPTY=\n")), json!({"A": first, "EMPTY": ""}));
        assert_eq!(read(&[], format!("A='{first}'\nTAG=\n")), json!({"A": first, "TAG": ""}));
    }

    assert_eq!(read(&[], format!("A={}\nAPI_KEY=\n", "c2l4dHk/".repeat(8)))["API_KEY"], "");
    assert_eq!(read(&[], format!("A={}\nFOO=\nB={0}\nSHA=\n", "0f".repeat(32)))["SHA"], "");
}

#[test]
fn a_windows_path_in_double_quotes_gains_no_tab() {
    for path in [
        r"C:\temp\reports",
        r"c:\Users\",
        r"--log=D:\new",
        r"\\nas\reports",
        r".\tmp",
        r"%APPDATA%\tool",
    ] {
        assert_rejected(&dry(&["-"], format!("DIR=\"{path}\"\n")), "looks like a Windows path");

        let doubled = path.replace('\\', r"\\");
        for file in [format!("DIR='{path}'"), format!("DIR=\"{doubled}\"")] {
            assert_eq!(read(&[], file), json!({"DIR": path}));
        }
    }

    assert_eq!(read(&[], r#"A="Q:\nWhy?""#), json!({"A": "Q:\nWhy?"}));
    assert_eq!(read(&[], r#"A="Note:\nnone.\ntoo""#), json!({"A": "Note:\nnone.\ntoo"}));
}

#[test]
fn the_listing_of_the_api_of_consul_is_read() {
    let record = |key: &str, value: Value| {
        json!({
            "LockIndex": 0, "Key": key, "Flags": 0, "Value": value, "ModifyIndex": 7,
        })
    };
    let folder = record("app/", Value::Null);
    let port = record("app/port", json!("NTQzMg=="));
    let listing = json!([folder, port]);
    let expected = json!({"app/": "", "app/port": "5432"});

    for file in [listing.to_string(), format!("{listing:#}")] {
        assert!(!dry(&["-"], &file).err.contains("warning"));
        assert_eq!(read(&[], file), expected);
    }

    let lines = format!("{port}\n{folder}\n");
    assert_rejected(&dry(&["-"], &lines), "--format consul");
    assert_eq!(read(&["--format", "consul"], lines), expected);
}

//! The generated pages of `docs/reference` are current. `UPDATE_REFERENCE=1` rewrites them.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

use kv_proto::Setting;
use kv_testkit::{Cluster, programs, run};

fn expect_page(name: &str, text: &str) {
    let path =
        Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../../docs/reference/{name}.md"));
    let page =
        format!("<!-- Generated: see docs/internals/testing.md. -->\n\n{}\n", text.trim_end());

    if env::var_os("UPDATE_REFERENCE").is_some() {
        fs::write(&path, &page).unwrap();
    }
    assert!(fs::read_to_string(path).unwrap() == page, "UPDATE_REFERENCE=1 rewrites {name}.md");
}

#[test]
fn the_reference_has_the_flags_of_each_binary() {
    for name in ["kv-server", "kv-cli", "kv-backup"] {
        let binary = programs::path(name);
        let (code, page, said) =
            run(Command::new(binary).env_clear().args(["--generate", "markdown"]));
        assert_eq!(code, Some(0), "{said}");
        expect_page(name, &page);
    }
}

/// Returns the doc comment of a setting.
fn meaning(setting: Setting) -> String {
    let source = include_str!("../../../../../store/kv-proto/src/settings.rs");
    let before = source.split_once(&format!("\n    {setting:?} = ")).unwrap().0;
    let mut lines: Vec<_> =
        before.lines().rev().map_while(|it| it.strip_prefix("    /// ")).collect();
    lines.reverse();
    lines.join(" ")
}

#[test]
fn the_reference_has_every_setting_with_its_default_and_its_valid_values() {
    let mut cluster = Cluster::unstarted(1).with_product_defaults().with_flags(&["--memory=2GiB"]);
    cluster.start_all();
    let (_, list, _) = run(programs::cli(&cluster.endpoints()).args(["config", "list"]));

    let mut page = "# Cluster settings\n\n\
        [`kv-cli config`](../operate/configure.md#cluster-settings) shows and changes them. \
        The defaults are those\nof a node with 2 GiB of \
        [memory](../operate/sizing.md#memory).\n\n\
        | setting | default | meaning | must be |\n| --- | --- | --- | --- |\n"
        .to_owned();

    for line in list.lines() {
        let [name, default, _] = line.split('\t').collect::<Vec<_>>()[..] else { panic!("{line}") };
        let setting: Setting = name.parse().unwrap();
        let errors = [0, 1, u64::MAX].map(|value| setting.check(value).err());
        let rules: BTreeSet<_> =
            errors.iter().flatten().map(|it| it.split_once(" must be ").unwrap().1).collect();
        let rules = rules.iter().map(|it| it.split(';').next().unwrap()).collect::<String>();
        writeln!(page, "| `{name}` | {default} | {} | {rules} |", meaning(setting)).unwrap();
    }

    assert_eq!(list.lines().count(), Setting::ALL.len());
    expect_page("settings", &page);
}

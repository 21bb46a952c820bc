//! Compares help texts and error messages word for word. `TRYCMD=overwrite cargo test -p kv-cli`
//! updates the expected texts, to be reviewed in the diff.

use kv_testkit::programs;

#[test]
fn help_and_bad_input_are_what_they_were() {
    const IS_ISOLATED: &str = "TEST_HAS_CLEAN_ENVIRONMENT";

    if std::env::var_os(IS_ISOLATED).is_some() {
        trycmd::TestCases::new().case("tests/cli/*.trycmd");
    } else {
        // trycmd cannot remove variables, and the developer's own would change the output.
        let mut this_test = programs::command(std::env::current_exe().unwrap());
        this_test.args(["--exact", "cli::help_and_bad_input_are_what_they_were"]);
        let output = this_test.env(IS_ISOLATED, "1").output().unwrap();

        let stdout = String::from_utf8_lossy(&output.stdout);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(stdout.contains("ok. 1 passed"), "{stdout}{stderr}");
    }
}

#[test]
fn the_version_names_the_product_and_the_feature_level() {
    let version = env!("CARGO_PKG_VERSION");
    let level = kv_proto::FEATURE_LEVEL;

    let out = crate::runs::kv_cli(&["--version"], b"").out;
    assert_eq!(out, format!("kv-cli {version} (Quorate, feature level {level})\n"));
}

#[test]
fn bash_completes_after_a_subcommand() {
    let script = r#"source <("$0" --generate complete-bash)
        COMP_WORDS=(kv-cli "$@"); COMP_CWORD=$#
        [[ $(complete -p kv-cli) =~ -F\ ([^ ]+) ]]
        "${BASH_REMATCH[1]}" kv-cli "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"
        echo "${COMPREPLY[*]}""#;

    for (typed, completed) in [
        ("memb", "member\n"),
        ("member li", "list\n"),
        ("get --rev", "--revision\n"),
        ("lease keep-alive --on", "--once\n"),
    ] {
        let mut bash = programs::command("bash");
        bash.args(["-c", script, env!("CARGO_BIN_EXE_kv-cli")]).args(typed.split(' '));
        let output = bash.output().expect("bash is installed");
        assert_eq!(String::from_utf8_lossy(&output.stdout), completed, "{output:?}");
    }
}

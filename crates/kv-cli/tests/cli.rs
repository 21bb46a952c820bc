//! Compares help texts and error messages word for word. `TRYCMD=overwrite cargo test -p kv-cli`
//! updates the expected texts, to be reviewed in the diff.

#[test]
fn help_and_bad_input_are_what_they_were() {
    trycmd::TestCases::new().case("tests/cli/*.trycmd");
}

#[test]
fn the_version_names_the_product_and_the_feature_level() {
    let (version, level) = (env!("CARGO_PKG_VERSION"), kv_proto::FEATURE_LEVEL);
    let out = crate::runs::kv_cli(&["--version"], b"").out;
    assert_eq!(out, format!("kv-cli {version} (Quorate, feature level {level})\n"));
}

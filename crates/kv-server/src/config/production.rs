//! `--production`: the defaults that are safe, but that differ from the released ones.
//!
//! The switch only supplies values for options that nothing else has set. The rest of the server
//! reads those options as if they had been typed.

use flags::{Configuration, ConfigurationError};

use super::command_line::Options;
use super::options::TimingOptions;

const SWITCH: &str = "production";

const DEFAULTS: [(&str, &str); 4] = [
    ("auto-rejoin", "false"),
    ("open-join", "false"),
    ("wait-for-leader", "forever"),
    // With a time limit, a watch that was quiet for longer cannot resume after a restart.
    ("keep-time", "0s"),
];

/// The timing of etcd.
const TIMING: [(&str, &str); 3] = [
    ("heartbeat-interval", "100ms"),
    ("election-timeout-min", "1s"),
    ("election-timeout-max", "2s"),
];

/// Adds the defaults of the switch to the configuration, and returns the resulting options.
pub(super) fn apply(found: &mut Configuration) -> Result<Options, ConfigurationError> {
    let is_keep_time_implied = found.origin("keep-time").is_none();
    found.imply(SWITCH, &DEFAULTS)?;

    let mut with_timing = found.clone();
    with_timing.imply(SWITCH, &TIMING)?;
    if !yields(found, &with_timing)? {
        *found = with_timing;
    }

    let mut options: Options = found.options()?;
    options.node.history.is_keep_time_implied = is_keep_time_implied;
    Ok(options)
}

/// Returns true if etcd's timing conflicts with the timing options that were given. The timing then
/// yields as a whole, so that a configuration that works without the switch also works with it.
fn yields(given: &Configuration, with_timing: &Configuration) -> Result<bool, ConfigurationError> {
    let options_of = |found: &Configuration| found.options().map(|it: Options| it.node.timing);
    let is_valid = |options: &TimingOptions| options.timing().validate().is_ok();
    let own = options_of(given)?;

    let has_preset = given.origin("timing-mode").is_some() || own.mode_switch().is_some();
    Ok(has_preset || (is_valid(&own) && !is_valid(&options_of(with_timing)?)))
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;
    use std::time::Duration;

    use kv_proto::Setting;
    use raft_node::Bootstrap;

    use super::*;
    use crate::config::{Settings, TimingMode};
    use crate::etcd_mode::{self, Start};

    fn load(line: &str, variables: &[(&str, &str)]) -> (Options, Configuration) {
        let words = format!("kv-server {line}").split_whitespace().map(OsString::from).collect();
        let variables = variables.iter().map(|(name, value)| (name.into(), value.into()));
        let Ok(Start::Node(native)) = etcd_mode::prepare(words, variables.clone()) else {
            panic!("{line}")
        };
        Options::load(native.arguments, variables).unwrap()
    }

    fn settings(line: &str, variables: &[(&str, &str)]) -> Settings {
        Settings::try_from(load(line, variables).0.node).unwrap()
    }

    fn timing_millis(line: &str) -> [u128; 3] {
        let timing = settings(line, &[]).timing;
        [timing.heartbeat_interval, timing.election_timeout_min, timing.election_timeout_max]
            .map(|it| it.as_millis())
    }

    #[test]
    fn the_switch_selects_the_safe_defaults_in_every_spelling() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("node.toml");
        std::fs::write(&file, "production = true\n").unwrap();
        let etcd_file = dir.path().join("etcd.yaml");
        std::fs::write(&etcd_file, "name: a\n").unwrap();

        for node in [
            settings("--production", &[]),
            settings("", &[("KV_PRODUCTION", "true")]),
            settings(&format!("--config {}", file.display()), &[]),
            settings("etcd --production", &[]),
            settings(&format!("etcd --config-file {} --production", etcd_file.display()), &[]),
            settings("etcd", &[("KV_PRODUCTION", "1")]),
        ] {
            assert!(node.is_production);
            assert_eq!(node.bootstrap, Bootstrap::Never);
            assert!(!node.may_rejoin && !node.has_open_joins);
            assert_eq!(node.timing.election_timeout_min, Duration::from_secs(1));
            assert_eq!(node.flags.get(Setting::KeepTime), Some(0));
        }
    }

    #[test]
    fn without_the_switch_the_defaults_are_the_released_ones() {
        for node in [settings("", &[]), settings("--production=false", &[("KV_PRODUCTION", "1")])] {
            assert_eq!(node.bootstrap, Bootstrap::Majority);
            assert!(node.may_rejoin && node.has_open_joins);
            assert_eq!(node.timing, TimingMode::Fast.timing());
            assert_eq!(node.flags.get(Setting::KeepTime), Some(24 * 60 * 60 * 1000));
        }
    }

    #[test]
    fn an_explicit_option_wins_from_any_source() {
        let variables = [("KV_BOOTSTRAP", "majority"), ("KV_KEEP_TIME", "24h")];
        let node = settings("--production --open-join", &variables);
        assert_eq!(node.bootstrap, Bootstrap::Majority);
        assert!(node.has_open_joins && !node.may_rejoin);
        assert_eq!(node.flags.get(Setting::KeepTime), Some(24 * 60 * 60 * 1000));

        let node = settings("etcd --production --auto-compaction-retention 1", &[]);
        assert_eq!(node.flags.get(Setting::KeepTime), Some(60 * 60 * 1000));
    }

    #[test]
    fn the_timing_yields_as_a_whole_only_to_an_option_that_conflicts_with_it() {
        for (flags, expected) in [
            ("", [100, 1000, 2000]),
            ("--heartbeat-interval 200ms", [200, 1000, 2000]),
            ("--election-timeout-max 5s", [100, 1000, 5000]),
            ("--election-timeout-max 500ms", [50, 150, 500]),
            ("--election-timeout-min 180ms", [50, 180, 300]),
            ("--timing-mode fast", [50, 150, 300]),
            ("--debug-mode", [500, 1500, 3000]),
        ] {
            assert_eq!(timing_millis(&format!("--production {flags}")), expected, "{flags}");
        }
    }

    #[test]
    fn a_timing_that_is_invalid_either_way_is_reported_with_the_values_of_the_switch() {
        let (options, found) = load("--production --election-timeout-min 3s", &[]);
        let why = found.explain(&Settings::try_from(options.node).unwrap_err().to_string());
        assert!(why.contains("--election-timeout-max is from --production"), "{why}");
    }

    #[test]
    fn the_printed_configuration_shows_the_defaults_without_making_them_explicit() {
        let printed = load("--production", &[]).1.to_string();
        for (name, value) in DEFAULTS.into_iter().chain(TIMING) {
            let start = format!("# {name} = ");
            let line = printed.lines().find(|line| line.starts_with(&start)).expect(name);
            assert!(line.contains(value) && line.ends_with("# --production"), "{line}");
        }
    }

    #[test]
    fn a_reload_reports_the_switch_instead_of_its_defaults() {
        let without = load("", &[]).1;
        let with = load("--production", &[]).1;
        assert_eq!(without.changes(&with), ["production"]);
        assert_eq!(with.changes(&load("--production --keep-time 1h", &[]).1), ["keep-time"]);
    }
}

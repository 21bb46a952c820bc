//! Whether a node is *in production*, and the timing that follows from that.
//!
//! Every node has safe defaults. Only three rules would hinder an experiment on one machine, so
//! they apply only in production: a new cluster needs a permission, a new member must be admitted,
//! and the timing is etcd's. The node tells from its addresses, and `--production` says so for
//! loopback.

use addresses::Address;
use flags::{Configuration, ConfigurationError};
use kv_node::members::Members;

use super::client_bind::ClientBind;
use super::command_line::Options;
use super::options::{NodeOptions, TimingOptions};

/// The origin of the timing, in errors and in `--print-config`.
const ORIGIN: &str = "the defaults for production";

/// The timing of etcd.
const TIMING: [(&str, &str); 3] = [
    ("heartbeat-interval", "100ms"),
    ("election-timeout-min", "1s"),
    ("election-timeout-max", "2s"),
];

impl NodeOptions {
    /// Returns true if the options have `--production`, or an address beyond loopback.
    pub(super) fn is_in_production(&self) -> bool {
        let member = &self.member;
        let listed = member.cluster.iter().flat_map(Members::iter).map(|(_, address)| address);
        let own = member.bind.iter().chain(&member.advertise);
        let raft = own.chain(listed).chain(&self.join).chain(&self.initial_peers);

        // A throw-away etcd in a container listens for its clients on all addresses.
        let has_native_flags = !self.etcd.etcd_layout;
        let clients = self.client_bind.iter().filter(|_| has_native_flags);
        self.production
            || !raft.chain(clients.filter_map(ClientBind::tcp)).all(Address::is_loopback)
    }
}

/// Adds etcd's timing to the configuration, unless it conflicts with the options that were given.
pub(super) fn imply_timing(found: &mut Configuration) -> Result<(), ConfigurationError> {
    let mut with_timing = found.clone();
    with_timing.imply(ORIGIN, &TIMING)?;

    if !yields(found, &with_timing)? {
        *found = with_timing;
    }
    Ok(())
}

/// Returns true if etcd's timing conflicts with the timing options that were given. The timing then
/// yields as a whole, so that a configuration that works on loopback also works on a network.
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
    fn an_address_beyond_loopback_puts_a_node_in_production() {
        for (flags, expected) in [
            ("", false),
            ("--cluster 127.0.0.1:1,[::1]:2,localhost:3", false),
            ("--metrics-bind 0.0.0.0:1", false),
            ("etcd --listen-client-urls http://0.0.0.0:2379", false),
            ("--production", true),
            ("etcd --production", true),
            ("--bind 0.0.0.0:1 --insecure", true),
            ("--bind 127.0.0.1:1 --advertise proxy:1", true),
            ("--cluster 127.0.0.1:1,192.0.2.1:1", true),
            ("--join kv1:1", true),
            ("--client-bind 192.0.2.1:1 --insecure", true),
            ("etcd --listen-peer-urls http://192.0.2.1:2380", true),
            ("--production=false --join kv1:1", true),
        ] {
            let node = settings(flags, &[]);
            assert_eq!(node.is_production, expected, "{flags}");

            let has_etcd_flags = flags.starts_with("etcd");
            let is_fast = node.timing == TimingMode::Fast.timing();
            assert_eq!(is_fast, !expected && !has_etcd_flags, "{flags}");
            assert_eq!(node.intent().needs_permission, expected && !has_etcd_flags, "{flags}");
        }
    }

    #[test]
    fn only_a_member_that_names_a_network_address_keeps_a_record() {
        let advertise = "--initial-advertise-peer-urls";
        for (flags, expected) in [
            (String::new(), false),
            (format!("{advertise} http://127.0.0.1:2380"), false),
            (format!("{advertise} http://0.0.0.0:2380"), false),
            (format!("{advertise} http://kv1:2380"), true),
            ("--production".to_owned(), true),
        ] {
            let node =
                settings(&format!("etcd --listen-peer-urls http://0.0.0.0:2380 {flags}"), &[]);
            assert_eq!(node.member_record.is_some(), expected, "{flags}");
            assert!(node.has_closed_joins(), "{flags}");
        }
    }

    #[test]
    fn every_node_has_the_safe_defaults() {
        for flags in ["", "etcd", "--production"] {
            let node = settings(flags, &[]);
            assert!(!node.may_rejoin, "{flags}");
            assert_eq!(node.wait_for_leader, Duration::MAX, "{flags}");
            assert_eq!(node.flags.get(Setting::KeepTime), Some(0), "{flags}");
        }
    }

    #[test]
    fn the_switch_also_counts_beside_etcds_configuration_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("etcd.yaml");
        std::fs::write(&file, "name: a\n").unwrap();

        let line = format!("etcd --config-file {}", file.display());
        assert!(settings(&format!("{line} --production"), &[]).is_production);
        assert!(settings(&line, &[("KV_PRODUCTION", "1")]).is_production);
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
    fn a_timing_that_is_invalid_either_way_is_reported_with_the_origin_of_its_values() {
        let (options, found) = load("--production --election-timeout-min 3s", &[]);
        let why = found.explain(&Settings::try_from(options.node).unwrap_err().to_string());
        assert!(why.contains("--election-timeout-max is from the defaults for"), "{why}");
    }

    #[test]
    fn the_printed_configuration_shows_the_defaults_without_making_them_explicit() {
        let printed = load("--production", &[]).1.to_string();
        for (name, value) in TIMING {
            let start = format!("# {name} = ");
            let line = printed.lines().find(|line| line.starts_with(&start)).expect(name);
            assert!(line.contains(value) && line.ends_with(ORIGIN), "{line}");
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

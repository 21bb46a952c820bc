//! The text of `kv-server -h`: the flags for a first cluster, with one line each.

use clap::Command;

const FLAGS: [(&str, &str); 14] = [
    ("data-dir", "Directory for the data"),
    ("cluster", "Raft addresses of all members"),
    ("node-id", "This node's ID in --cluster"),
    ("bind", "Address to listen on for other nodes"),
    ("client-bind", "Address to listen on for clients"),
    ("metrics-bind", "Address for metrics and probes, without TLS"),
    ("join", "Join the cluster at these Raft addresses"),
    ("secure", "Use automatic TLS, and require a login"),
    ("insecure", "Serve other machines without TLS or a login"),
    ("join-token", "Join a secure cluster with this token"),
    ("memory", "Memory that this node may use, such as 2GiB"),
    ("timing-mode", "fast, or slower to watch Raft: debug, demo"),
    ("config", "Read options from a TOML file"),
    ("verbose", "Log elections, votes and connections"),
];

const REST: &str = "'kv-server --help' has all options, including TLS files, history and timeouts.";

/// Returns a command that is only fit to print help: manuals would lack the other flags.
pub(super) fn shorten(program: Command) -> Command {
    program.after_help(REST).mut_args(|flag| {
        let Some(at) = FLAGS.iter().position(|(name, _)| flag.get_long() == Some(name)) else {
            return flag.hide(true);
        };

        // The short text names the values itself. Clap rejects this setting for a switch.
        let has_values = flag.get_action().takes_values();
        flag.help(FLAGS[at].1).hide_possible_values(has_values).help_heading(None).display_order(at)
    })
}

#[cfg(test)]
mod tests {
    use flags::ConfigurationError;

    use super::*;
    use crate::config::command_line::Options;

    fn help(flag: &str) -> String {
        match Options::load(["kv-server".into(), flag.into()], []) {
            Err(ConfigurationError::Flags(help)) => help.to_string(),
            _ => panic!("{flag} prints no help"),
        }
    }

    #[test]
    fn the_short_help_fits_two_screens_and_the_long_help_has_the_rest() {
        let short = help("-h");
        assert!(short.lines().count() <= 48, "{short}");
        for (name, _) in FLAGS {
            let mut flags = short.split([' ', '[']).filter_map(|word| word.strip_prefix("--"));
            assert!(flags.any(|flag| flag == name), "{name}");
        }
        assert!(short.contains("[default: kv-data]"), "{short}");

        assert!(help("--help").contains("--cipher-suites"));
    }
}

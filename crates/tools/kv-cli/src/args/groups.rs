//! Lists the commands under headings in the help, which clap cannot do by itself.

use std::fmt::Write;

use clap::Command;

/// The headings of the help, each with its commands. A test fails if one is missing.
const GROUPS: [(&str, &[&str]); 7] = [
    ("Keys", &["get", "put", "delete", "list", "tree", "du", "edit", "cp", "mv", "txn"]),
    ("Changes", &["watch", "history", "diff", "undo", "rollback", "compact"]),
    ("Import and backup", &["apply", "import", "export", "snapshot", "migrate"]),
    ("Leases and locks", &["lease", "lock", "elect"]),
    (
        "Cluster",
        &[
            "init",
            "status",
            "doctor",
            "console",
            "top",
            "member",
            "transfer-leader",
            "config",
            "quota",
            "trace",
            "bench",
            "demo",
        ],
    ),
    ("Security", &["auth", "user", "role", "audit", "cert", "join-token"]),
    ("Session", &["context", "login", "logout", "help", "quit"]),
];

/// Returns `program` with a help that has the groups between the templates `before` and `after`.
/// Use the result only to print help: man pages and completions would omit the commands.
pub(super) fn for_help(mut program: Command, before: &str, after: &str) -> Command {
    // Adds the `help` command.
    program.build();

    // Clap renders each group as if it were the list of commands of a separate program.
    let mut template = before.to_owned();
    for (heading, names) in GROUPS {
        let shown = names.iter().filter_map(|name| {
            let command = program.find_subcommand(name).filter(|command| !command.is_hide_set())?;
            Some(Command::new(name).about(command.get_about()?.clone()))
        });
        let mut group = Command::new("")
            .subcommands(shown)
            .subcommand_help_heading(heading)
            .help_template("{all-args}")
            .max_term_width(100)
            .disable_help_flag(true)
            .disable_help_subcommand(true);
        let _ = writeln!(template, "{}", group.render_help().ansi());
    }

    // Hides clap's own list, because the template already has every command.
    program.mut_subcommands(|command| command.hide(true)).help_template(template + after)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_in_one_group() {
        let line = crate::args::line::definition();
        let grouped: Vec<_> = GROUPS.iter().flat_map(|(_, names)| *names).collect();

        for name in crate::args::line::names() {
            let count = grouped.iter().filter(|it| ***it == name).count();
            assert_eq!(count, 1, "add {name} to one of the GROUPS");
        }
        for name in grouped {
            assert!(line.find_subcommand(name).is_some(), "{name} is no command");
        }
    }
}

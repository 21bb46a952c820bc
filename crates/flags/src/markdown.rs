//! Writes the commands and flags of a program as a page of Markdown.

use std::io::{self, Write};

use clap::builder::StyledStr;
use clap::{Arg, Command};

pub(crate) fn write(program: &mut Command, out: &mut impl Write) -> io::Result<()> {
    program.build();
    describe(program, program.get_name(), out)
}

fn describe(command: &Command, path: &str, out: &mut impl Write) -> io::Result<()> {
    let is_program = path == command.get_name();
    writeln!(out, "{} {path}", if is_program { "#" } else { "\n##" })?;
    if let Some(about) = command.get_long_about().or(command.get_about()) {
        writeln!(out, "\n{}", escape(about))?;
    }
    // Flags of every command are listed once, with the program.
    let is_listed = |arg: &&Arg| {
        let is_builtin = ["help", "version"].contains(&arg.get_id().as_str());
        !arg.is_hide_set() && !is_builtin && (is_program || !arg.is_global_set())
    };
    for (place, arg) in command.get_arguments().filter(is_listed).enumerate() {
        if place == 0 {
            writeln!(out, "\n| argument | meaning |\n| --- | --- |")?;
        }
        let row = [format!("`{arg}`"), meaning(arg)].map(|cell| cell.replace('|', "\\|"));
        writeln!(out, "| {} |", row.join(" | "))?;
    }
    let is_shown = |it: &&Command| !it.is_hide_set() && it.get_name() != "help";
    let mut commands = command.get_subcommands().filter(is_shown);
    commands.try_for_each(|it| describe(it, &format!("{path} {}", it.get_name()), out))
}

fn meaning(arg: &Arg) -> String {
    let help = arg.get_long_help().or(arg.get_help()).map(escape).unwrap_or_default();
    let mut text = help.replace("\n\n", ". ").replace('\n', " ").replace(".. ", ". ");
    if !arg.get_action().takes_values() {
        return text;
    }
    let values = arg.get_possible_values();
    let values: Vec<_> = values.iter().filter(|it| !it.is_hide_set()).collect();
    if !values.is_empty() && !arg.is_hide_possible_values_set() {
        let names: Vec<_> = values.iter().map(|it| it.get_name()).collect();
        text = format!("{text} [one of: {}]", names.join(", "));
    }
    match arg.get_default_values() {
        [value] if !arg.is_hide_default_value_set() => {
            format!("{text} [default: {}]", value.display())
        }
        _ => text,
    }
}

/// Otherwise a placeholder would be taken for HTML, and a wildcard for emphasis.
fn escape(text: &StyledStr) -> String {
    text.to_string().replace('<', "\\<").replace('*', "\\*")
}

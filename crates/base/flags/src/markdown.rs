//! Writes the whole help of a program and its subcommands as a page of Markdown.

use std::collections::BTreeMap;
use std::io::{self, Write};

use clap::builder::{PossibleValue, StyledStr};
use clap::{Arg, Command};

/// The row of each flag that the page has so far, and the command in whose table it stands.
type Described = BTreeMap<String, String>;

pub(crate) fn write(program: &mut Command, out: &mut impl Write) -> io::Result<()> {
    program.build();
    describe(program, program.get_name(), &mut Described::new(), out)
}

fn describe(
    command: &Command,
    path: &str,
    described: &mut Described,
    out: &mut impl Write,
) -> io::Result<()> {
    let is_program = path == command.get_name();
    writeln!(out, "{} {path}", if is_program { "#" } else { "\n##" })?;
    if let Some(about) = command.get_long_about().or(command.get_about()) {
        writeln!(out, "\n{}", escape(about))?;
    }
    write_verbatim(&command.clone().render_usage(), out)?;

    // Global flags are listed once, with the program.
    let is_listed = |arg: &&Arg| {
        let is_builtin = ["help", "version"].contains(&arg.get_id().as_str());
        !arg.is_hide_set() && !is_builtin && (is_program || !arg.is_global_set())
    };
    write_arguments(command.get_arguments().filter(is_listed), path, described, out)?;

    // Grammars, examples and exit codes follow the options, and rely on their alignment.
    if let Some(text) = command.get_after_long_help().or(command.get_after_help()) {
        write_verbatim(text, out)?;
    }

    for subcommand in command.get_subcommands() {
        let name = subcommand.get_name();
        if !subcommand.is_hide_set() && name != "help" {
            describe(subcommand, &format!("{path} {name}"), described, out)?;
        }
    }
    Ok(())
}

/// Writes a table of arguments. A flag that means the same in an earlier command becomes a link.
fn write_arguments<'a>(
    args: impl Iterator<Item = &'a Arg>,
    path: &str,
    described: &mut Described,
    out: &mut impl Write,
) -> io::Result<()> {
    let mut rows = Vec::new();
    let mut shared: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for arg in args {
        let cells = [spelling(arg), meaning(arg)].map(|cell| cell.replace('|', "\\|"));
        let row = format!("| {} |", cells.join(" | "));

        if let (Some(name), Some(earlier)) = (arg.get_long(), described.get(&row)) {
            shared.entry(earlier.clone()).or_default().push(format!("`--{name}`"));
        } else {
            described.insert(row.clone(), path.to_owned());
            rows.push(row);
        }
    }

    for (earlier, names) in shared {
        let anchor = earlier.replace(' ', "-");
        rows.push(format!("| {} | As for [{earlier}](#{anchor}) |", names.join(", ")));
    }

    if !rows.is_empty() {
        writeln!(out, "\n| argument | meaning |\n| --- | --- |\n{}", rows.join("\n"))?;
    }
    Ok(())
}

fn write_verbatim(text: &StyledStr, out: &mut impl Write) -> io::Result<()> {
    writeln!(out, "\n```text\n{}\n```", text.to_string().trim_end())
}

fn spelling(arg: &Arg) -> String {
    match (arg.get_short(), arg.get_long()) {
        (Some(short), Some(_)) => format!("`-{short}`, `{arg}`"),
        _ => format!("`{arg}`"),
    }
}

fn meaning(arg: &Arg) -> String {
    let help = arg.get_long_help().or(arg.get_help()).map_or_default(escape);
    let mut parts = vec![help.replace("\n\n", ". ").replace('\n', " ").replace(".. ", ". ")];

    if arg.get_action().takes_values() {
        let values = arg.get_possible_values();
        let choices: Vec<_> =
            values.iter().filter(|value| !value.is_hide_set()).map(choice).collect();
        if !choices.is_empty() && !arg.is_hide_possible_values_set() {
            parts.push(format!("[one of: {}]", choices.join(", ")));
        }

        if let [value] = arg.get_default_values()
            && !arg.is_hide_default_value_set()
        {
            parts.push(format!("[default: {}]", value.display()));
        }
    }

    if let Some(variable) = arg.get_env().filter(|_| !arg.is_hide_env_set()) {
        parts.push(format!("[env: `{}`]", variable.display()));
    }
    parts.join(" ")
}

fn choice(value: &PossibleValue) -> String {
    match value.get_help() {
        Some(help) => format!("`{}` ({})", value.get_name(), escape(help)),
        None => format!("`{}`", value.get_name()),
    }
}

/// Escapes placeholders, which Markdown would take for HTML, and wildcards, which mean emphasis.
fn escape(text: &StyledStr) -> String {
    text.to_string().replace('<', "\\<").replace('*', "\\*")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_has_everything_that_help_prints() {
        let soil = Arg::new("soil").short('s').long("soil").env("MOLE_SOIL").help("Where to dig");
        let soil = soil.value_parser([PossibleValue::new("clay").help("Slow")]);
        let dig = Command::new("dig").arg(soil).after_help("Steps:\n  down <N>\n");

        let mut page = Vec::new();
        write(&mut Command::new("mole").subcommand(dig), &mut page).unwrap();
        let page = String::from_utf8(page).unwrap();

        for expected in [
            "Usage: mole dig [OPTIONS]",
            "| `-s`, `--soil <soil>` | Where to dig [one of: `clay` (Slow)] [env: `MOLE_SOIL`] |",
            "```text\nSteps:\n  down <N>\n```",
        ] {
            assert!(page.contains(expected), "{expected:?} is not in {page}");
        }
    }

    #[test]
    fn a_flag_is_described_once_for_each_of_its_meanings() {
        let commands =
            [("dig", "Where to work"), ("fill", "Where to work"), ("eat", "What to eat")];
        let commands = commands
            .map(|(name, help)| Command::new(name).arg(Arg::new("soil").long("soil").help(help)));

        let mut page = Vec::new();
        write(&mut Command::new("mole").subcommands(commands), &mut page).unwrap();
        let page = String::from_utf8(page).unwrap();

        for text in ["Where to work", "What to eat", "| `--soil` | As for [mole dig](#mole-dig) |"]
        {
            assert_eq!(page.matches(text).count(), 1, "{text:?} in {page}");
        }
    }
}

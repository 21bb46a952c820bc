//! Writes completions for shells, and manual pages, from the definition of a program's flags.

use std::io::{self, Write};

use clap::{Command, ValueEnum};
use clap_complete::Shell;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};

use crate::markdown;

/// A file that a program can write about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[non_exhaustive]
pub enum Generated {
    /// The manual page, in the format of man
    Man,
    /// The commands and flags, in Markdown
    Markdown,
    /// Completions for bash
    CompleteBash,
    /// Completions for fish
    CompleteFish,
    /// Completions for zsh
    CompleteZsh,
}

impl Generated {
    /// Writes this kind of file for `program`.
    pub fn write(self, program: &mut Command, out: &mut impl Write) -> io::Result<()> {
        let shell = match self {
            Self::Man => return manual(program, out),
            Self::Markdown => return markdown::write(program, out),
            Self::CompleteBash => Shell::Bash,
            Self::CompleteFish => Shell::Fish,
            Self::CompleteZsh => Shell::Zsh,
        };

        // The generator panics if it cannot write, so it writes to memory.
        let mut script = Vec::new();
        let name = program.get_name().to_owned();
        clap_complete::generate(shell, program, &name, &mut script);

        if shell == Shell::Bash {
            // The generator spells a hyphen in the program's name in two ways, so its cases for
            // subcommands would never match.
            let wrong = name.replace('-', "__subcmd__");
            let right = name.replace('-', "__");
            script = String::from_utf8_lossy(&script).replace(&wrong, &right).into_bytes();
        }

        out.write_all(&script)
    }
}

/// Writes one page for the whole program. `Man` alone would refer to a page for each subcommand.
fn manual(program: &mut Command, out: &mut impl Write) -> io::Result<()> {
    program.build();

    let page = Man::new(program.clone());
    page.render_title(out)?;
    page.render_name_section(out)?;
    page.render_synopsis_section(out)?;
    page.render_description_section(out)?;
    page.render_options_section(out)?;

    if program.has_subcommands() {
        let mut commands = Roff::new();
        commands.control("SH", ["COMMANDS"]);
        describe(program, program.get_name(), &mut commands);
        commands.to_writer(out)?;
    }

    page.render_extra_section(out)?;
    page.render_version_section(out)
}

/// Adds the help of every subcommand of `parent`, as the program prints it.
fn describe(parent: &Command, path: &str, page: &mut Roff) {
    let shown = |command: &&Command| !command.is_hide_set() && command.get_name() != "help";
    for command in parent.get_subcommands().filter(shown) {
        let path = format!("{path} {}", command.get_name());
        if command.has_subcommands() {
            describe(command, &path, page);
            continue;
        }

        // Global options are listed once, in a section of their own.
        let mut without_globals =
            command.clone().mut_args(|arg| if arg.is_global_set() { arg.hide(true) } else { arg });
        let help = without_globals.render_long_help().to_string();

        // In roff, `SS` starts a subsection, and lines between `nf` and `fi` are not reflowed.
        page.control("SS", [path.as_str()]);
        page.control("nf", []);
        for line in help.lines() {
            page.text([if line.ends_with(':') { bold(line) } else { roman(line) }]);
        }
        page.control("fi", []);
    }
}

#[cfg(test)]
mod tests {
    use clap::Arg;

    use super::*;

    fn generated(kind: Generated) -> String {
        let depth = Arg::new("depth").long("depth").help("How deep to dig");
        let dig = Command::new("dig").about("Dig a hole").arg(depth);
        let verbose = Arg::new("loud").long("loud").global(true).help("Sing meanwhile");
        let mut program = Command::new("mole").version("1.0").arg(verbose).subcommand(dig);

        let mut out = Vec::new();
        kind.write(&mut program, &mut out).expect("memory takes everything");
        String::from_utf8(out).expect("it is text")
    }

    #[test]
    fn every_option_and_command_is_in_every_file() {
        for kind in Generated::value_variants() {
            let text = generated(*kind).replace("\\-", "-");
            for word in ["mole", "dig", "depth", "loud"] {
                assert!(text.contains(word), "{kind:?} lacks {word}: {text}");
            }
        }
    }

    #[test]
    fn the_manual_is_one_page_and_says_nothing_twice() {
        let text = generated(Generated::Man).replace("\\-", "-");
        assert_eq!(text.matches(".TH ").count(), 1, "{text}");
        assert!(!text.contains("mole-dig(1)"), "{text}");
        assert_eq!(text.matches("Sing meanwhile").count(), 1, "{text}");
    }
}

//! Prints the output of all nodes on one terminal.

use std::io::{self, BufRead, BufReader, IsTerminal, Read, Write};
use std::process::Command;
use std::{env, iter};

/// The longest line that is printed in one piece.
const MAX_LINE_BYTES: u64 = 64 << 10;

/// How the name of a node is printed.
#[derive(Clone, Copy)]
enum Style {
    Plain,
    Coloured,
}

impl Style {
    fn of_stdout() -> Self {
        let forbids_colour = env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        if !forbids_colour && io::stdout().is_terminal() { Self::Coloured } else { Self::Plain }
    }
}

/// Prints each line after the node's name, in the node's colour, until the node exits.
pub(crate) fn relay(node: usize, output: impl Read) {
    let style = Style::of_stdout();

    let mut output = BufReader::new(output);
    while let Ok(Some(line)) = next_line(&mut output) {
        say(&with_prefix(node, &line, style));
    }
}

fn next_line(stream: &mut impl BufRead) -> io::Result<Option<String>> {
    let mut line = Vec::new();
    let count = stream.take(MAX_LINE_BYTES).read_until(b'\n', &mut line)?;
    let line = String::from_utf8_lossy(&line);
    Ok((count > 0).then(|| line.trim_end_matches(['\n', '\r']).to_owned()))
}

fn with_prefix(id: usize, line: &str, style: Style) -> String {
    // Green, yellow, blue, magenta and cyan. Red is for errors.
    let colour = 32 + (id - 1) % 5;
    match style {
        Style::Coloured => format!("\x1b[{colour}m[n{id}]\x1b[0m {line}"),
        Style::Plain => format!("[n{id}] {line}"),
    }
}

/// Prints the text in one piece. A closed output is no reason to stop the nodes, so errors are
/// ignored.
pub(crate) fn say(text: &str) {
    let mut out = io::stdout().lock();
    let _ = writeln!(out, "{text}").and_then(|()| out.flush());
}

/// Formats a command so that it can be pasted into a shell.
pub(crate) fn command_line(command: &Command) -> String {
    let words = iter::once(command.get_program()).chain(command.get_args());
    words.map(|word| flags::shell_word(&word.to_string_lossy())).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_carry_the_name_of_their_node() {
        assert_eq!(with_prefix(2, "hello", Style::Plain), "[n2] hello");
        assert_eq!(with_prefix(1, "hello", Style::Coloured), "\x1b[32m[n1]\x1b[0m hello");
        assert_eq!(with_prefix(6, "hello", Style::Coloured), "\x1b[32m[n6]\x1b[0m hello");
    }

    #[test]
    fn a_line_without_end_arrives_in_pieces() {
        let long = vec![b'x'; 70_000];
        let mut stream = BufReader::new(&long[..]);

        let first = next_line(&mut stream).expect("memory does not fail");
        assert_eq!(first.map(|line| line.len()), Some(65_536));

        let rest = next_line(&mut stream).expect("memory does not fail");
        assert_eq!(rest.map(|line| line.len()), Some(70_000 - 65_536));
        assert_eq!(next_line(&mut stream).expect("memory does not fail"), None);
    }
}

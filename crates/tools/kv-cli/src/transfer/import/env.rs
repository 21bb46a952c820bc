//! Reads `.env` files.
//!
//! The format has no specification. This reads it as Docker Compose documents it, but expands no
//! variables, and rejects the shell syntax that other programs would interpret.
//!
//! Windows paths in double quotes, base64 that is wrapped after 60, 64 or 76 characters, a name
//! without `=`, and two different values for one name are errors too.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::entry::Entry;
use super::text::check_unquoted;
use crate::args::import::ImportArgs;
use crate::escape;

const BLANKS: [char; 2] = [' ', '\t'];

/// What happens to `$VAR` and other syntax that a shell would interpret.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ShellSyntax {
    Reject,
    /// Store it as it is written, for `--literal`.
    Keep,
}

/// Reads a text whose lines end with `\n`.
pub(super) fn read(mut text: &str, args: &ImportArgs) -> Result<Vec<Entry>, String> {
    let mut entries = Vec::new();
    let mut number = 1;

    while !text.is_empty() {
        let (line, mut rest) = split_line(text);
        if !is_comment(line) {
            let (entry, after_value) = read_entry(text, number, args)?;
            entries.push(entry);
            rest = after_value;
        }

        // A quoted value may span several lines.
        let consumed = &text[..text.len() - rest.len()];
        number += consumed.matches('\n').count() as u64;
        text = rest;
    }
    Ok(entries)
}

/// Reads the assignment at the start of `text`, in line `number`. Also returns the lines after it.
fn read_entry<'a>(
    text: &'a str,
    number: u64,
    args: &ImportArgs,
) -> Result<(Entry, &'a str), String> {
    let (line, _) = split_line(text);
    let Some((name, after)) = assignment(text) else {
        let why = check_unquoted(line.split('=').next().unwrap_or(line)).err();
        // The line is not quoted in the message, because it may be part of a secret.
        let usual = "is not of the form NAME=VALUE; a value of several lines needs quotes";
        return Err(format!("line {number} {}", why.as_deref().unwrap_or(usual)));
    };

    let invalid = |why: &str| {
        format!("line {number}: the value of {} {why}", escape::abridged(name.as_bytes()))
    };
    let syntax = if args.literal { ShellSyntax::Keep } else { ShellSyntax::Reject };
    let (value, rest) = read_value(after, syntax).map_err(|why| invalid(&why))?;

    // Without quotes, the intended value may be shorter or longer than the rest of its line.
    let is_unquoted = !after.trim_start_matches(BLANKS).starts_with(['"', '\'']);
    if is_unquoted && syntax == ShellSyntax::Reject && has_second_statement(line, &value) {
        let why = shell_syntax("continues with what a shell reads as another statement");
        return Err(invalid(&why));
    }
    let (next_line, _) = split_line(rest);
    if is_unquoted && is_wrapped_base64(line, next_line) {
        return Err(invalid(
            "looks like base64 that continues in the next line: if so, join the lines, as \
             'base64 -w0' does; otherwise put it in quotes",
        ));
    }

    let entry = Entry::new(number, name.as_bytes(), value.into_bytes(), args)?;
    Ok((entry, rest))
}

/// Returns whether a line is blank or only a comment.
pub(super) fn is_comment(line: &str) -> bool {
    matches!(line.trim_start().chars().next(), None | Some('#'))
}

/// If `text` starts with `NAME=` or `export NAME=`, returns the name and all that follows.
pub(super) fn assignment(text: &str) -> Option<(&str, &str)> {
    let (name, rest) = text.split_once('=')?;
    let name = name.trim_matches(BLANKS);
    let exported = name.strip_prefix("export").filter(|name| name.starts_with(BLANKS));
    let name = exported.map_or(name, |name| name.trim_start_matches(BLANKS));

    let is_valid = name.chars().all(|char| char.is_alphanumeric() || "_.-/:".contains(char));
    (is_valid && !name.is_empty()).then_some((name, rest))
}

/// Finds `export A=1 B=2`, and `A=1; export A`.
fn has_second_statement(line: &str, value: &str) -> bool {
    let is_exported = line.split(BLANKS).find(|word| !word.is_empty()) == Some("export");
    value.contains("; export ")
        || value.contains(";export ")
        || is_exported && value.split(BLANKS).skip(1).any(|word| assignment(word).is_some())
}

/// Finds the output of `base64`, which is wrapped. With its padding, its last line would be read as
/// an assignment.
pub(crate) fn is_wrapped_base64(line: &str, next: &str) -> bool {
    // The widths of Ruby, OpenSSL and coreutils.
    const WIDTHS: [usize; 3] = [60, 64, 76];

    let is_digit = |char: char| char.is_ascii_alphanumeric() || "+/-_".contains(char);
    let first = line.rsplit(|char| !is_digit(char)).next().unwrap_or_default();

    // 32 random bytes in hexadecimal have such a width too.
    let is_full_line =
        WIDTHS.contains(&first.len()) && !first.bytes().all(|byte| byte.is_ascii_hexdigit());
    // `API_KEY=` is valid base64, but more likely a name.
    let resembles_name = next.len() > 4 && !next.contains(char::is_lowercase);
    let may_continue = (1..=first.len()).contains(&next.len()) && !resembles_name;

    is_full_line
        && may_continue
        && STANDARD.decode(next.replace('-', "+").replace('_', "/")).is_ok()
}

/// Returns whether a line in double quotes has a Windows path with single backslashes. Some
/// programs read the `\t` of `C:\temp` as a tab, and others do not.
fn has_windows_path(text: &str) -> bool {
    has_drive_path(text) || starts_with_rooted_path(text)
}

/// Finds a path such as `C:\temp`.
fn has_drive_path(text: &str) -> bool {
    text.match_indices(":\\").any(|(at, _)| {
        let mut word = text[..at].chars().rev().take_while(|char| char.is_alphanumeric());
        let is_drive_letter =
            word.next().is_some_and(|char| char.is_ascii_alphabetic()) && word.next().is_none();

        // In `Q:\nWhat`, the escape begins a new line.
        let after_newline = text[at..].strip_prefix(r":\n");
        let is_newline = after_newline.is_some_and(|rest| rest.starts_with(char::is_uppercase));

        is_drive_letter && starts_with_name(&text[at + 2..]) && !is_newline
    })
}

/// Recognises paths such as `\\server\share`, `..\temp` and `%HOME%\temp`.
fn starts_with_rooted_path(text: &str) -> bool {
    if let Some(share) = text.strip_prefix(r"\\") {
        let Some((host, rest)) = share.split_once('\\') else { return false };
        return starts_with_name(host) && !host.contains(BLANKS) && starts_with_name(rest);
    }

    let Some((root, rest)) = text.split_once('\\') else { return false };
    let is_variable = root.starts_with('%') && root.ends_with('%');
    (is_variable || matches!(root, "." | ".." | "~")) && starts_with_name(rest)
}

/// Returns whether `text` starts with two letters or digits.
fn starts_with_name(text: &str) -> bool {
    text.chars().take(2).filter(|char| char.is_alphanumeric()).count() == 2
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

/// Returns the value at the start of `text`, and the lines after it.
fn read_value(text: &str, syntax: ShellSyntax) -> Result<(String, &str), String> {
    let start = text.trim_start_matches(BLANKS);
    let quoted = if let Some(inner) = start.strip_prefix('\'') {
        inner.split_once('\'').map(|(value, rest)| (value.to_owned(), rest))
    } else if let Some(inner) = start.strip_prefix('"') {
        if has_windows_path(inner.split(['"', '\n']).next().unwrap_or_default()) {
            return Err(
                "looks like a Windows path, whose backslashes would be read as escapes: use \
                        single quotes, or write \\\\ for each backslash"
                    .into(),
            );
        }
        double_quoted(inner, syntax)?
    } else {
        let (line, rest) = split_line(text);
        return Ok((unquoted(line, syntax)?.to_owned(), rest));
    };

    let (value, rest) = quoted.ok_or("has no closing quote")?;
    let (line, rest) = split_line(rest);
    if !is_comment(line) {
        return Err(
            "continues after its closing quote: put all of it in double quotes, and write \
                    \\\" for a quote inside"
                .into(),
        );
    }
    Ok((value, rest))
}

/// Returns an unquoted value without its comment and surrounding blanks.
fn unquoted(line: &str, syntax: ShellSyntax) -> Result<&str, String> {
    // As in a shell, a # inside a word starts no comment.
    let comment = line.match_indices('#').find(|(at, _)| line[..*at].ends_with(BLANKS));
    let value = comment.map_or(line, |(at, _)| &line[..at]).trim_matches(BLANKS);
    check_unquoted(value)?;

    if syntax == ShellSyntax::Keep {
        Ok(value)
    } else if value.split('$').skip(1).any(is_variable) || value.contains("$$") {
        Err(shell_syntax("contains a $ variable, which is not expanded"))
    } else if value.starts_with('`') || value.starts_with("$'") {
        Err(shell_syntax("starts with a kind of quote that is not supported"))
    } else if value.ends_with('\\') || value.contains("\\ ") {
        Err(shell_syntax("has a backslash that a shell would remove"))
    } else {
        Ok(value)
    }
}

/// Returns the value up to the closing quote and the text after it, or `None` without that quote.
fn double_quoted(text: &str, syntax: ShellSyntax) -> Result<Option<(String, &str)>, String> {
    let mut value = String::new();
    let mut chars = text.chars();

    while let Some(char) = chars.next() {
        value.push(match char {
            '"' => return Ok(Some((value, chars.as_str()))),
            '$' if syntax == ShellSyntax::Reject && is_variable(chars.as_str()) => {
                return Err(shell_syntax("contains a $ variable, which is not expanded"));
            }
            '\\' => match chars.next() {
                Some('n') => '\n',
                Some('r') => '\r',
                Some('t') => '\t',
                Some(char @ ('"' | '\'' | '`' | '$' | '\\')) => char,
                _ => {
                    return Err("has an unknown escape sequence: write \\\\ for a backslash, or \
                                use single quotes"
                        .into());
                }
            },
            _ => char,
        });
    }
    Ok(None)
}

/// Returns whether a `$` in front of this text would be expanded.
fn is_variable(after: &str) -> bool {
    after.starts_with(|char: char| char.is_ascii_alphabetic() || "_{($".contains(char))
}

fn shell_syntax(what: &str) -> String {
    format!("{what}: to store it as it is written, add --literal or put it in single quotes")
}

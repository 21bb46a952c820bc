//! Writes keys as a `.env` file that a POSIX shell and `import` read in the same way.
//!
//! `kubectl --from-env-file` and `docker run --env-file` keep quotes as part of a value, so only a
//! value that needs quotes gets them.

use super::file::{Rejection, Setting};
use crate::escape;
use crate::transfer::import::{check_unquoted, is_wrapped_base64};

/// Bash evaluates the values of these variables, however they are quoted, and so can run commands.
const EVALUATED: [&str; 14] = [
    "BASHPID",
    "BASH_ENV",
    "HISTCMD",
    "LINENO",
    "MAILCHECK",
    "OPTIND",
    "PROMPT_COMMAND",
    "PS0",
    "PS1",
    "PS2",
    "PS4",
    "RANDOM",
    "SECONDS",
    "SRANDOM",
];

pub(super) fn render(settings: &[Setting<'_>]) -> Result<String, Rejection> {
    let values = settings.iter().map(|it| text(*it).map_err(|why| Rejection::new(it.name, why)));
    let values = values.collect::<Result<Vec<_>, _>>()?;

    // The last line comes first, because `import` may take a line to continue the one before it.
    let mut lines: Vec<String> = Vec::new();
    for (Setting { name, .. }, value) in settings.iter().zip(values).rev() {
        let plain = format!("{name}={value}");
        let next = lines.last().map_or("", String::as_str);
        let is_safe = !needs_quotes(value) && !is_wrapped_base64(&plain, next);
        lines.push(if is_safe { plain } else { format!("{name}={}", quote(value)) });
    }

    lines.reverse();
    Ok(lines.join("\n") + "\n")
}

/// Returns the value of a setting that the format can express.
fn text(Setting { name, value }: Setting<'_>) -> Result<&str, &'static str> {
    let is_identifier = name.starts_with(|char: char| !char.is_ascii_digit())
        && name.chars().all(|char| char.is_ascii_alphanumeric() || char == '_');
    if !is_identifier {
        return Err("has a name that is not valid for a shell variable: use --format yaml, or a \
                    longer prefix");
    }
    if EVALUATED.contains(&name) {
        return Err("names a variable whose value a shell evaluates: use --format yaml");
    }

    str::from_utf8(value)
        .ok()
        .filter(|text| !needs_escapes(text))
        .ok_or("has a value with control characters or binary data: use --format yaml")
}

/// A shell expands neither patterns nor braces in an assignment, so these need no quotes.
fn needs_quotes(text: &str) -> bool {
    // Some readers of .env files begin a comment even inside a word.
    let is_syntax = |char: char| char.is_whitespace() || "'\"\\`$&|;<>()#".contains(char);
    let has_home_directory = text.starts_with('~') || text.contains(":~");
    text.contains(is_syntax) || has_home_directory || check_unquoted(text).is_err()
}

/// A POSIX shell has no escapes, so a value must be written as it is.
fn needs_escapes(text: &str) -> bool {
    // At the start of a line, `import` drops a byte order mark, and rejects a garbled one.
    let has_mark = text.contains("\n\u{feff}") || text.contains("\n\u{ef}\u{bb}\u{bf}");
    has_mark || text.contains(|char| escape::is_control(char) && !matches!(char, '\n' | '\t'))
}

fn quote(text: &str) -> String {
    if !text.contains('\'') {
        return format!("'{text}'");
    }

    // Readers of .env files do not join the parts of a shell's `'it'\''s'`.
    let mut quoted = String::from('"');
    for char in text.chars() {
        if matches!(char, '"' | '$' | '`' | '\\') {
            quoted.push('\\');
        }
        quoted.push(char);
    }
    quoted + "\""
}

//! Writes keys as a `.env` file that a POSIX shell and `import` read in the same way.

use super::file::{Rejection, Setting};
use crate::escape;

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
    settings.iter().map(|it| assignment(*it).map_err(|why| Rejection::new(it.name, why))).collect()
}

fn assignment(Setting { name, value }: Setting<'_>) -> Result<String, &'static str> {
    let is_identifier = name.starts_with(|char: char| !char.is_ascii_digit())
        && name.chars().all(|char| char.is_ascii_alphanumeric() || char == '_');
    if !is_identifier {
        return Err("has a name that is not valid for a shell variable: use --format yaml, or a \
                    longer prefix");
    }
    if EVALUATED.contains(&name) {
        return Err("names a variable whose value a shell evaluates: use --format yaml");
    }

    let value = str::from_utf8(value)
        .ok()
        .filter(|text| !needs_escapes(text))
        .ok_or("has a value with control characters or binary data: use --format yaml")?;
    Ok(format!("{name}={}\n", quote(value)))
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

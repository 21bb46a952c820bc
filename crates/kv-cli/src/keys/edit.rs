//! `edit`: changes a value in the user's editor, unless somebody else changes it meanwhile.

use std::io::{self, IsTerminal, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

use kv_client::Client;
use kv_client::kv_proto::{Compare, LeaseChange, Put, Revision, Transaction};
use serde_json::json;

use crate::failure::Failure;
use crate::input::Input;
use crate::interrupt;
use crate::keys::write::found;
use crate::output::{self, Format, written};

pub(crate) fn run(
    key: &[u8],
    client: &mut Client,
    (format, input): (Format, Input),
    out: &mut impl Write,
) -> Result<(), Failure> {
    // The editor would read the following commands of the script.
    if input == Input::Taken && !io::stdin().is_terminal() {
        return Err(Failure::Usage("edit cannot run in a script on standard input".into()));
    }
    let before = client.get(key)?.reply;
    let old = before.as_ref().map_or(&[][..], |pair| &pair.value);
    let failed = |why| Failure::Usage(format!("cannot use a temporary file: {why}"));
    // The value may be a secret, and editors leave copies beside their file.
    let dir = tempfile::Builder::new().permissions(private()).tempdir().map_err(failed)?;
    let file = dir.path().join(file_name(key));
    fs::write(&file, old).map_err(failed)?;
    let outcome = run_editor(&file);
    let edited = fs::read(&file).map_err(failed)?;
    let new = without_added_newline(&edited, old);
    let keeping_text = |failure| {
        let _ = dir.keep();
        Failure::Partial(Box::new(failure), format!("your text is in {}", file.display()))
    };
    match outcome {
        Err(failure) if new != old => return Err(keeping_text(failure)),
        outcome => outcome?,
    }
    if new == old {
        return written(match format {
            Format::Json => output::json(out, &json!({ "revision": null })),
            Format::Text | Format::Table => writeln!(out, "unchanged"),
        });
    }
    let lease = before.as_ref().and_then(|pair| pair.lease);
    let put =
        Put { lease: lease.map_or(LeaseChange::Detach, LeaseChange::Attach), ..Put::new(key, new) };
    let modified = before.as_ref().map_or(Revision::ZERO, |pair| pair.mod_revision);
    let guarded = Transaction::new([Compare::unchanged_since(key, modified)], [put.into()]);
    let failure = match client.with_long_values(|client| client.transaction(&guarded)) {
        Ok(answer) if answer.reply.succeeded => {
            return written(match format {
                Format::Json => {
                    output::json(out, &json!({ "revision": answer.header.revision.get() }))
                }
                Format::Text | Format::Table => writeln!(out, "ok"),
            });
        }
        Ok(_) => match client.get(key) {
            Ok(now) => Failure::Comparison(found(key, now.reply.as_ref())),
            Err(_) => Failure::Comparison("the key has changed meanwhile".into()),
        },
        Err(error) => Failure::Write(error),
    };
    Err(keeping_text(failure))
}

fn private() -> fs::Permissions {
    std::os::unix::fs::PermissionsExt::from_mode(0o700)
}

/// Keeps a plain extension of the key, by which editors choose their syntax.
fn file_name(key: &[u8]) -> String {
    let extension =
        Path::new(std::ffi::OsStr::from_bytes(key)).extension().and_then(|it| it.to_str());
    let is_plain =
        |it: &&str| it.len() <= 10 && it.bytes().all(|byte| byte.is_ascii_alphanumeric());
    format!("value.{}", extension.filter(is_plain).unwrap_or("txt"))
}

fn run_editor(file: &Path) -> Result<(), Failure> {
    let named =
        ["VISUAL", "EDITOR"].iter().find_map(|it| env::var(it).ok().filter(|it| !it.is_empty()));
    let editor = named.unwrap_or_else(|| "vi".into());
    // Ctrl-C belongs to the editor.
    let _deferral = interrupt::defer();
    // As for git, the variable may have arguments: `code --wait`.
    let status = Command::new("sh")
        .arg("-c")
        .arg(format!("trap : INT; {editor} \"$1\""))
        .arg("sh")
        .arg(file)
        .status();
    if let Some(signal) = interrupt::take().filter(|signal| interrupt::is_final(*signal)) {
        interrupt::end_by(signal);
    }
    let why = match status {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => status.to_string(),
        Err(why) => why.to_string(),
    };
    Err(Failure::Usage(format!(
        "nothing was changed: the editor {editor:?} failed ({why}); set EDITOR"
    )))
}

/// Most editors end the last line. A value that had no such end must not gain one.
fn without_added_newline<'a>(edited: &'a [u8], old: &[u8]) -> &'a [u8] {
    if edited.strip_suffix(b"\n") == Some(old) && !old.ends_with(b"\n") {
        return &edited[..old.len()];
    }
    let stripped = edited.strip_suffix(b"\r\n").or_else(|| edited.strip_suffix(b"\n"));
    stripped.filter(|_| !old.ends_with(b"\n") && edited != old).unwrap_or(edited)
}

//! `edit`: changes a value in the user's editor, unless somebody else changes it meanwhile.

use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

use kv_client::Client;
use kv_client::kv_proto::{Compare, LeaseChange, Put, Revision, Transaction};
use serde_json::json;

use crate::failure::Failure;
use crate::keys::write::found;
use crate::output::{self, Format, written};

/// Runs `edit`.
pub(crate) fn run(
    key: &[u8],
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let before = client.get(key)?.reply;
    let old = before.as_ref().map_or(&[][..], |pair| &pair.value);
    let failed = |why| Failure::Usage(format!("cannot use a temporary file: {why}"));
    // The value may be a secret, and editors leave copies beside their file.
    let dir = tempfile::Builder::new().permissions(private()).tempdir().map_err(failed)?;
    let file = dir.path().join(file_name(key));
    fs::write(&file, old).map_err(failed)?;
    run_editor(&file)?;
    let edited = fs::read(&file).map_err(failed)?;
    let new = without_added_newline(&edited, old);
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
    let _ = dir.keep();
    Err(Failure::Partial(Box::new(failure), format!("your text is in {}", file.display())))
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
    // As for git, the variable may have arguments: `code --wait`.
    let status =
        Command::new("sh").arg("-c").arg(format!("{editor} \"$1\"")).arg("sh").arg(file).status();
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
    let stripped = edited.strip_suffix(b"\r\n").or_else(|| edited.strip_suffix(b"\n"));
    stripped.filter(|_| !old.ends_with(b"\n") && edited != old).unwrap_or(edited)
}

//! `edit`: changes a value in the user's editor, unless somebody else changes it meanwhile.

use std::ffi::OsStr;
use std::io::{self, IsTerminal, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

use kv_client::Client;
use kv_client::kv_proto::{Compare, KeyValue, LeaseChange, Put, Revision, Transaction};
use serde_json::json;

use crate::failure::Failure;
use crate::input::Input;
use crate::interrupt;
use crate::keys::write::describe_conflict;
use crate::output::{self, Format};

pub(crate) fn run(
    key: &[u8],
    client: &mut Client,
    format: Format,
    input: Input,
    out: &mut impl Write,
) -> Result<(), Failure> {
    // The editor would read the following commands of the script.
    if input == Input::Taken && !io::stdin().is_terminal() {
        return Err(Failure::Usage("edit cannot run in a script on standard input".into()));
    }

    let before = client.get(key)?.reply;
    let old = before.as_ref().map_or(&[][..], |pair| &pair.value);

    // The directory is private: the value may be a secret, and editors leave copies beside a file.
    let failed = |why| Failure::Usage(format!("cannot use a temporary file: {why}"));
    let private = fs::Permissions::from_mode(0o700);
    let dir = tempfile::Builder::new().permissions(private).tempdir().map_err(failed)?;
    let file = dir.path().join(file_name(key));
    fs::write(&file, old).map_err(failed)?;

    let outcome = run_editor(&file);
    let edited = fs::read(&file).map_err(failed)?;
    let new = without_added_newline(&edited, old);
    if new == old {
        outcome?;
        return output::result(out, format, "unchanged", &json!({ "revision": null }));
    }

    match outcome.and_then(|()| put_if_unchanged(key, new, before.as_ref(), client)) {
        Ok(revision) => output::result(out, format, "ok", &json!({ "revision": revision.get() })),
        Err(failure) => {
            // The user's work must survive the failure.
            let _ = dir.keep();
            Err(failure.with_advice(format!("your text is in {}", file.display())))
        }
    }
}

/// Stores the value with the key's existing lease, unless the key has changed since `before`.
fn put_if_unchanged(
    key: &[u8],
    value: &[u8],
    before: Option<&KeyValue>,
    client: &mut Client,
) -> Result<Revision, Failure> {
    let lease = if before.is_some() { LeaseChange::Keep } else { LeaseChange::Detach };
    let put = Put { lease, ..Put::new(key, value) };
    let modified = before.map_or(Revision::ZERO, |pair| pair.mod_revision);
    let guarded = Transaction::new([Compare::unchanged_since(key, modified)], [put.into()]);

    let response =
        client.with_long_values(|client| client.transaction(&guarded)).map_err(Failure::Write)?;
    if response.reply.succeeded {
        return Ok(response.header.revision);
    }

    let conflict = match client.get(key) {
        Ok(current) => describe_conflict(key, current.reply.as_ref()),
        Err(_) => "the key has changed meanwhile".into(),
    };
    Err(Failure::Comparison(conflict))
}

/// Names the temporary file. It keeps the key's extension, by which editors choose their syntax.
fn file_name(key: &[u8]) -> String {
    let extension = Path::new(OsStr::from_bytes(key))
        .extension()
        .and_then(OsStr::to_str)
        .filter(|text| text.len() <= 10 && text.bytes().all(|byte| byte.is_ascii_alphanumeric()));
    format!("value.{}", extension.unwrap_or("txt"))
}

fn run_editor(file: &Path) -> Result<(), Failure> {
    let editor = ["VISUAL", "EDITOR"]
        .iter()
        .filter_map(|name| env::var(name).ok())
        .find(|editor| !editor.is_empty())
        .unwrap_or_else(|| "vi".into());

    // Ctrl-C belongs to the editor.
    let _deferral = interrupt::defer();
    // A shell runs the editor because, as with git, the variable may have arguments: `code --wait`.
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(format!("trap : INT; {editor} \"$1\"")).arg("sh").arg(file);
    let child = platform::with_original_core_dumps(|| shell.spawn());
    let status = child.and_then(|mut child| child.wait());
    if let Some(signal) = interrupt::take().filter(|signal| interrupt::requests_exit(*signal)) {
        interrupt::terminate_by(signal);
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

/// Removes the final newline that most editors add, unless the old value had one.
fn without_added_newline<'a>(edited: &'a [u8], old: &[u8]) -> &'a [u8] {
    if old.ends_with(b"\n") {
        return edited;
    }

    // An unchanged value that ends with a carriage return must keep it.
    if edited.strip_suffix(b"\n") == Some(old) {
        return &edited[..old.len()];
    }
    edited.strip_suffix(b"\r\n").or_else(|| edited.strip_suffix(b"\n")).unwrap_or(edited)
}

//! Finds the flags that have no effect on a file. They cause warnings, because scripts pass them.

use std::os::unix::ffi::OsStrExt;

use crate::args::import::FileFormat::{self, Env, Json, Properties, Toml, Yaml};
use crate::args::import::ImportArgs;
use crate::transfer::prefix::ignores_separator;

/// Returns a warning for each such flag. A file of records has no `format`.
pub(super) fn flags(args: &ImportArgs, format: Option<FileFormat>) -> Vec<String> {
    let prefix = args.prefix.as_deref().unwrap_or_default().as_bytes();
    let has_separator = ignores_separator(prefix, &args.separator);

    let is = |formats: &[FileFormat]| format.is_some_and(|format| formats.contains(&format));
    let is_nested = is(&[Json, Yaml, Toml]);
    let nested = "JSON, YAML and TOML documents";
    let flags = [
        ("separator", has_separator && !is_nested, nested),
        ("empty-section", args.empty_section.is_some() && !is_nested, nested),
        ("null", args.null.is_some() && !is(&[Json, Yaml]), "JSON and YAML documents"),
        ("document", args.document.is_some() && !is(&[Yaml, Properties]), "YAML and properties"),
        ("literal", args.literal && !is(&[Env]), ".env files"),
        ("ignore-leases", args.ignore_leases && format.is_some(), "exports"),
    ];

    let unused = flags.into_iter().filter(|(_, is_unused, _)| *is_unused);
    unused
        .map(|(flag, _, files)| format!("--{flag} has no effect here: it is only for {files}"))
        .collect()
}

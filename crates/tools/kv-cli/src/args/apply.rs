//! The arguments of `apply`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args};
use units::whole;

use crate::args::import::{FileFormat, ImportArgs, MigrationArgs, NullAction};

/// The flags that say how a file becomes several keys.
const FOR_KEYS: [&str; 7] =
    ["prune", "format", "separator", "null", "empty_section", "document", "literal"];

/// Arguments of `apply`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("target").required(true).args(["prefix", "as_key"])))]
#[expect(clippy::struct_excessive_bools, reason = "they are independent flags")]
pub(crate) struct ApplyArgs {
    /// The files, or - for standard input, in any format that 'import' reads. A later file
    /// overrides the earlier ones
    #[arg(value_name = "FILE", required = true, value_hint = clap::ValueHint::FilePath)]
    pub(crate) files: Vec<PathBuf>,
    /// Put this text in front of every key, such as app/
    #[arg(long)]
    prefix: Option<OsString>,
    /// Store the whole file, unchanged, as the value of this key
    #[arg(long, value_name = "KEY", conflicts_with_all = FOR_KEYS)]
    pub(crate) as_key: Option<OsString>,
    /// Also delete the keys with the prefix that are not in the file, except for leased keys and
    /// Kubernetes' objects
    #[arg(long)]
    pub(crate) prune: bool,
    /// Write nothing, and show the differences with their values
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Write nothing, name the keys that differ, and exit with 3 if there are any
    #[arg(long)]
    pub(crate) check: bool,
    /// The format of the file, or the program that wrote it [default: detected]
    #[arg(long, ignore_case = true)]
    format: Option<FileFormat>,
    /// Join the names of nested fields with this text
    #[arg(long, value_name = "TEXT", default_value = "/")]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(crate) separator: String,
    /// Store a null in JSON or YAML as an empty value, or leave its key as it is [default: skip]
    #[arg(long, value_name = "ACTION")]
    null: Option<NullAction>,
    /// Store this value for an empty section, such as 'tls: {}'. Traefik needs 'true' [default:
    /// reject the file]
    #[arg(long, value_name = "VALUE")]
    empty_section: Option<String>,
    /// Apply the Nth document of a YAML or properties file that has several
    #[arg(long, value_name = "N", value_parser = whole(1..=u64::MAX))]
    document: Option<u64>,
    /// Store $VAR and other shell syntax in a .env file as it is written
    #[arg(long)]
    literal: bool,
}

impl ApplyArgs {
    /// Returns the prefix, which is empty with `--as-key`.
    pub(crate) fn prefix(&self) -> &[u8] {
        self.prefix.as_deref().unwrap_or_default().as_bytes()
    }

    /// Returns the arguments with which `import` reads the same keys and values.
    pub(crate) fn for_reading(&self) -> ImportArgs {
        ImportArgs {
            file: None,
            prefix: self.prefix.clone(),
            dry_run: self.dry_run,
            format: self.format,
            separator: self.separator.clone(),
            null: self.null,
            empty_section: self.empty_section.clone(),
            document: self.document,
            literal: self.literal,
            ignore_leases: false,
            skip: 0,
            migration: MigrationArgs::default(),
        }
    }
}

//! The arguments of `apply`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use flags::whole;

use crate::args::import::{FileFormat, ImportArgs, MigrationArgs, NullAction};

/// Arguments of `apply`.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent flags")]
pub(crate) struct ApplyArgs {
    /// The file, or - for standard input, in any format that 'import' reads
    #[arg(value_hint = clap::ValueHint::FilePath)]
    pub(crate) file: PathBuf,
    /// Put this text in front of every key, such as app/
    #[arg(long)]
    pub(crate) prefix: OsString,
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
    /// Store this value for an empty section, such as 'tls: {}'. Traefik needs 'true' [default: the
    /// text {}, with a warning]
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
    /// Returns the arguments with which `import` reads the same keys and values.
    pub(crate) fn for_reading(&self) -> ImportArgs {
        ImportArgs {
            file: Some(self.file.clone()),
            prefix: Some(self.prefix.clone()),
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

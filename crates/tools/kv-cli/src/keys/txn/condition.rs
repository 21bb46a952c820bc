//! The conditions of a transaction, such as `missing KEY` or `version KEY > 3`.
//!
//! Clap parses a condition like a command, with the compared property as the subcommand.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use clap::{Parser, Subcommand};
use kv_client::kv_proto::{Compare, LeaseId, Operator, Range, Revision, Target};
use units::whole;

use crate::args::hints;
use crate::args::selection::{Selection, lease_id};
use crate::failure::Failure;

#[derive(Debug, Parser)]
#[command(name = "if", no_binary_name = true, disable_help_subcommand = true)]
struct ConditionLine {
    #[command(subcommand)]
    property: Property,
}

/// The property of a key that a condition compares.
#[derive(Debug, Subcommand)]
enum Property {
    Missing(KeyArgs),
    Exists(KeyArgs),
    Value {
        #[command(flatten)]
        keys: KeyArgs,
        #[arg(value_parser = operator)]
        operator: Operator,
        #[arg(allow_negative_numbers = true)]
        value: OsString,
    },
    Revision(NumberArgs),
    Created(NumberArgs),
    Version(NumberArgs),
    Lease {
        #[command(flatten)]
        keys: KeyArgs,
        #[arg(value_parser = operator)]
        operator: Operator,
        #[arg(value_parser = lease_id)]
        id: LeaseId,
    },
}

#[derive(Debug, clap::Args)]
struct KeyArgs {
    #[arg(allow_negative_numbers = true)]
    key: OsString,
    #[command(flatten)]
    selection: Selection,
}

#[derive(Debug, clap::Args)]
struct NumberArgs {
    #[command(flatten)]
    keys: KeyArgs,
    #[arg(value_parser = operator)]
    operator: Operator,
    #[arg(value_parser = whole(0..=u64::MAX))]
    number: u64,
}

fn operator(text: &str) -> Result<Operator, String> {
    match text {
        "=" | "==" => Ok(Operator::Equal),
        "!=" => Ok(Operator::NotEqual),
        "<" => Ok(Operator::Less),
        ">" => Ok(Operator::Greater),
        _ => Err("expected =, !=, < or >, surrounded by spaces".into()),
    }
}

/// A comparison that owns its keys.
#[derive(Debug)]
pub(super) struct Condition {
    range: Range,
    property: Property,
}

impl Condition {
    /// Parses the words after `if`.
    pub(super) fn parse(words: Vec<OsString>) -> Result<Self, Failure> {
        let ConditionLine { property } = ConditionLine::try_parse_from(words)
            .map_err(|error| Failure::Usage(hints::one_line(&error)))?;

        let (Property::Missing(keys)
        | Property::Exists(keys)
        | Property::Value { keys, .. }
        | Property::Lease { keys, .. }
        | Property::Revision(NumberArgs { keys, .. })
        | Property::Created(NumberArgs { keys, .. })
        | Property::Version(NumberArgs { keys, .. })) = &property;
        let range = keys.selection.range(keys.key.as_bytes())?;
        Ok(Self { range, property })
    }

    /// Returns the size of the keys and the value.
    pub(super) fn size_bytes(&self) -> usize {
        let value_bytes = match &self.property {
            Property::Value { value, .. } => value.len(),
            _ => 0,
        };
        self.range.key.len() + self.range.range_end.len() + value_bytes
    }

    pub(super) fn compare(&self) -> Compare<'_> {
        let (operator, target) = match &self.property {
            // The creation revision of a missing key compares as zero.
            Property::Missing(_) => (Operator::Equal, Target::CreateRevision(Revision::ZERO)),
            Property::Exists(_) => (Operator::Greater, Target::CreateRevision(Revision::ZERO)),
            Property::Value { operator, value, .. } => (*operator, Target::Value(value.as_bytes())),
            Property::Lease { operator, id, .. } => (*operator, Target::Lease(*id)),
            Property::Revision(NumberArgs { operator, number, .. }) => {
                (*operator, Target::ModRevision(Revision::new(*number)))
            }
            Property::Created(NumberArgs { operator, number, .. }) => {
                (*operator, Target::CreateRevision(Revision::new(*number)))
            }
            Property::Version(NumberArgs { operator, number, .. }) => {
                (*operator, Target::Version(*number))
            }
        };
        Compare::new(&self.range.key, operator, target).up_to(&self.range.range_end)
    }
}

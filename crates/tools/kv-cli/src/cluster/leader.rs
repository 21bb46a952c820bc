//! `transfer-leader`: lets another node lead.

use std::io::Write;

use kv_client::Client;
use serde::Serialize;

use crate::cluster::status;
use crate::failure::Failure;
use crate::output::{self, Format, written};

#[derive(Serialize)]
struct Transferred {
    leader: Option<u64>,
}

/// Transfers the leadership to node `to`, and prints which node leads.
pub(crate) fn run(
    to: Option<u64>,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    client.transfer_leadership(to)?;
    let leader = match to {
        Some(to) => Some(to),
        // The previous leader has chosen its successor.
        None => status::leader(&client.cluster_status()?).map(|(id, _)| id),
    };

    written(match (format, leader) {
        (Format::Json, leader) => output::json(out, &Transferred { leader }),
        (_, Some(leader)) => writeln!(out, "node {leader} leads"),
        // The new leader has already stepped down, or does not respond.
        (_, None) => writeln!(out, "another node leads"),
    })
}

//! [`Outcome`]: the result of a switch or a promotion, as the clients will see it.

use std::io::Write;
use std::time::Duration;

use kv_migrate::switch::OldAddress;
use serde::Serialize;

use super::concerns::Row;
use crate::failure::Failure;
use crate::output::{self, Format};

#[derive(Serialize)]
pub(super) struct Outcome<'a> {
    pub(super) is_open: bool,
    pub(super) revision: u64,
    /// From the freeze to the opening, if this process has done both.
    pub(super) pause_seconds: Option<f64>,
    pub(super) concerns: Vec<Row<'a>>,
    pub(super) old_addresses: Vec<AddressRow>,
}

/// An [`OldAddress`] in JSON.
#[derive(Serialize)]
pub(super) struct AddressRow {
    url: String,
    leads_to_standby: bool,
    #[serde(skip)]
    obstacle: Option<String>,
}

impl From<OldAddress> for AddressRow {
    fn from(OldAddress { url, obstacle }: OldAddress) -> Self {
        Self { url, leads_to_standby: obstacle.is_none(), obstacle }
    }
}

impl Outcome<'_> {
    /// Reports an open cluster. `since_freeze` is the time up to now.
    pub(super) fn print_open(
        &self,
        since_freeze: Option<Duration>,
        format: Format,
        out: &mut impl Write,
    ) -> Result<(), Failure> {
        for AddressRow { url, obstacle, .. } in &self.old_addresses {
            match obstacle {
                None => output::note(&format!("{url} leads to this cluster")),
                Some(why) => output::warn(&format!("{url} does not lead to this cluster: {why}")),
            }
        }

        // For the clients of an address that leads nowhere, the pause has not ended.
        let stranded = self.old_addresses.iter().filter(|it| !it.leads_to_standby).count();
        let remark = match (stranded, since_freeze) {
            (0, Some(pause)) => format!("; writes paused for {:.1} s", pause.as_secs_f64()),
            (0, None) => String::new(),
            _ => format!(
                ", but {stranded} of {} old addresses do not lead to it: their clients need a \
                 gateway or the new addresses",
                self.old_addresses.len()
            ),
        };

        let text = format!("the cluster is open at revision {}{remark}", self.revision);
        output::result(out, format, &text, self)
    }
}

//! [`Outcome`]: the result of a switch or a promotion, as the clients will see it.

use std::io::Write;
use std::time::Duration;

use etcd_migrate::switch::{Destination, OldAddress};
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
    /// `None` if this process cannot tell.
    leads_to_standby: Option<bool>,
    #[serde(skip)]
    destination: Destination,
}

impl From<OldAddress> for AddressRow {
    fn from(OldAddress { url, destination }: OldAddress) -> Self {
        let leads_to_standby = match destination {
            Destination::Standby => Some(true),
            Destination::Other(_) => Some(false),
            Destination::Unknown(_) => None,
        };
        Self { url, leads_to_standby, destination }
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
        for AddressRow { url, destination, .. } in &self.old_addresses {
            match destination {
                Destination::Standby => output::note(&format!("{url} leads to this cluster")),
                Destination::Other(why) => {
                    output::warn(&format!("{url} does not lead to this cluster: {why}"));
                }
                Destination::Unknown(why) => {
                    output::warn(&format!(
                        "cannot tell whether {url} leads to this cluster: {why}"
                    ));
                }
            }
        }

        // For the clients of an address that leads nowhere, the pause has not ended.
        let all = self.old_addresses.len();
        let moved =
            self.old_addresses.iter().filter(|it| it.leads_to_standby == Some(true)).count();
        let remark = match since_freeze {
            _ if moved < all => format!(
                ", but only {moved} of {all} old addresses are known to lead to it: the clients of \
                 any other need a gateway or the new addresses"
            ),
            Some(pause) => format!("; writes paused for {:.1} s", pause.as_secs_f64()),
            None => String::new(),
        };

        let text = format!("the cluster is open at revision {}{remark}", self.revision);
        output::result(out, format, &text, self)
    }
}

//! Where the nodes run and with which option, and what the oracle expects and excuses there.

use crate::founding::{OLD_PERMISSION, ON_LOOPBACK, PERMITTED, RECORDS_LOST};
use crate::oracle::{OLD_COPY, UNUSED_BACKUP, WRONG_ADDRESS};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Setup {
    /// On a network, with no option.
    Default,
    /// On loopback, with no option.
    Loopback,
    /// On a network, with `--auto-rejoin`.
    AutoRejoin,
}

impl Setup {
    /// Returns the only harm that a careless operator may do.
    pub(crate) fn exceptions(self) -> &'static [&'static str] {
        match self {
            // Each takes an old volume that returns, a confirmation, or the loss of whole machines.
            Self::Default => &[OLD_COPY, OLD_PERMISSION, UNUSED_BACKUP, RECORDS_LOST],
            Self::Loopback => &[OLD_COPY, UNUSED_BACKUP, ON_LOOPBACK],
            Self::AutoRejoin => {
                &[OLD_COPY, OLD_PERMISSION, UNUSED_BACKUP, RECORDS_LOST, WRONG_ADDRESS]
            }
        }
    }

    /// Returns the number of seeds from which on a run must reach all [`paths`](Self::paths).
    pub(crate) fn seeds_for_all_paths(self) -> u64 {
        if self == Self::Default { 1000 } else { 200 }
    }

    /// Returns what a run of many seeds must reach.
    pub(crate) fn paths(self) -> &'static [&'static str] {
        match self {
            Self::Default => &[
                "a copy of a cluster commits",
                "a drill runs",
                "a leftover flag is ignored",
                "a leftover flag is ignored after an upgrade",
                "a new flag recovers",
                "a new token or address permits another cluster",
                "a removed founder waits",
                "a returning member is suspended",
                "a rollout with a wrong path stops",
                "a suspension is lifted",
                "an intact majority serves",
                "enters a restored cluster",
                "joins",
                "rejoins",
                "stops as removed or replaced",
                "waits because of its record",
                "waits beside a restored minority",
                "waits for a confirmation",
                "waits for a permission",
                "waits for an invitation",
                "waits for its seat",
                "waits in doubt",
                OLD_COPY,
                PERMITTED,
                RECORDS_LOST,
            ],
            Self::Loopback => {
                &["a twin is suspended", "a twin without client data is discarded", ON_LOOPBACK]
            }
            Self::AutoRejoin => &[
                "forgets a cluster whose members are empty",
                "rejoins",
                "rejoins without a member that never ran",
            ],
        }
    }
}

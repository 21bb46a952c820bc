//! The kinds of faults and operator actions, and sets of them.

use std::fmt;
use std::str::FromStr;

/// One kind of fault. Each run draws which kinds it has (swarm testing): a run in which everything
/// goes wrong at once hides what a single kind would show.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    Loss,
    Duplication,
    Reordering,
    /// Some messages take longer than an election.
    Delays,
    /// Single links are cut, one way.
    Cuts,
    /// The cluster falls into parts that do not hear each other.
    Partitions,
    /// Connections break: messages in flight are lost, and the sender may be notified.
    Disconnects,
    /// A node loses power, and any part of its unsynced data.
    Crashes,
    /// A process is killed. The operating system keeps the data that was written.
    Kills,
    /// A process is stopped and goes on later, with all its input waiting.
    Pauses,
    SlowDisks,
    /// Writes and syncs fail, which ends the process.
    BadDisks,
    /// Clocks run at a tenth to ten times their speed.
    ClockSpeeds,
    /// Clocks jump, up to a day either way.
    ClockJumps,
    /// Logs are found damaged when a node starts: what comes after some entry is gone.
    Damage,
    /// An operator changes the members.
    Changes,
    /// An operator hands leadership over, to anybody.
    Transfers,
    Campaigns,
    /// The leader is cut off from all nodes. With lease reads, the clocks then drift apart as far
    /// as permitted, and a client keeps reading from that leader. With `Kills`, the other nodes may
    /// restart. With `Campaigns`, one of them is told to campaign.
    Isolation,
    /// A node's inbound links, its outbound links and its link to one peer each get their own extra
    /// latency, of up to several election timeouts. For a leader, clocks and reads behave as with
    /// `Isolation`.
    Lags,
}

impl Fault {
    pub const ALL: [Self; 20] = [
        Self::Loss,
        Self::Duplication,
        Self::Reordering,
        Self::Delays,
        Self::Cuts,
        Self::Partitions,
        Self::Disconnects,
        Self::Crashes,
        Self::Kills,
        Self::Pauses,
        Self::SlowDisks,
        Self::BadDisks,
        Self::ClockSpeeds,
        Self::ClockJumps,
        Self::Damage,
        Self::Changes,
        Self::Transfers,
        Self::Campaigns,
        Self::Isolation,
        Self::Lags,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Loss => "loss",
            Self::Duplication => "duplication",
            Self::Reordering => "reordering",
            Self::Delays => "delays",
            Self::Cuts => "cuts",
            Self::Partitions => "partitions",
            Self::Disconnects => "disconnects",
            Self::Crashes => "crashes",
            Self::Kills => "kills",
            Self::Pauses => "pauses",
            Self::SlowDisks => "slow-disks",
            Self::BadDisks => "bad-disks",
            Self::ClockSpeeds => "clock-speeds",
            Self::ClockJumps => "clock-jumps",
            Self::Damage => "damage",
            Self::Changes => "changes",
            Self::Transfers => "transfers",
            Self::Campaigns => "campaigns",
            Self::Isolation => "isolation",
            Self::Lags => "lags",
        }
    }

    /// Whether it strikes at moments of its own, rather than whenever something is sent or
    /// written.
    pub(crate) const fn strikes(self) -> bool {
        match self {
            Self::Loss
            | Self::Duplication
            | Self::Reordering
            | Self::Delays
            | Self::SlowDisks
            | Self::BadDisks => false,
            Self::Cuts
            | Self::Partitions
            | Self::Disconnects
            | Self::Crashes
            | Self::Kills
            | Self::Pauses
            | Self::ClockSpeeds
            | Self::ClockJumps
            | Self::Damage
            | Self::Changes
            | Self::Transfers
            | Self::Campaigns
            | Self::Isolation
            | Self::Lags => true,
        }
    }

    /// Whether this is a deliberate action, which the `operator` handles instead of the nemesis.
    pub(crate) const fn is_wanted(self) -> bool {
        matches!(self, Self::Changes | Self::Transfers | Self::Campaigns)
    }

    const fn bit(self) -> u32 {
        1 << self as u32
    }
}

/// A set of kinds. As text: their names with commas between, or `none`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Faults(u32);

impl Faults {
    pub const NONE: Self = Self(0);

    pub const fn has(self, fault: Fault) -> bool {
        self.0 & fault.bit() != 0
    }

    #[must_use]
    pub const fn with(self, fault: Fault) -> Self {
        Self(self.0 | fault.bit())
    }

    #[must_use]
    pub const fn without(self, fault: Fault) -> Self {
        Self(self.0 & !fault.bit())
    }

    /// Returns the kinds in this set, in the order of [`Fault::ALL`].
    pub fn iter(self) -> impl Iterator<Item = Fault> {
        Fault::ALL.into_iter().filter(move |fault| self.has(*fault))
    }
}

impl FromIterator<Fault> for Faults {
    fn from_iter<I: IntoIterator<Item = Fault>>(faults: I) -> Self {
        faults.into_iter().fold(Self::NONE, Self::with)
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.iter().map(Fault::name).collect();
        f.write_str(if names.is_empty() { "none" } else { "" })?;
        f.write_str(&names.join(","))
    }
}

/// A name that no kind of fault has.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "there is no fault called {0:?}: give some of {names}, or none",
    names = Fault::ALL.map(Fault::name).join(", ")
)]
pub struct UnknownFault(String);

impl FromStr for Faults {
    type Err = UnknownFault;

    fn from_str(text: &str) -> Result<Self, UnknownFault> {
        if text == "none" {
            return Ok(Self::NONE);
        }

        let named = |name: &str| {
            let found = Fault::ALL.into_iter().find(|fault| fault.name() == name);
            found.ok_or_else(|| UnknownFault(name.to_owned()))
        };
        text.split(',').map(named).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_are_written_and_read_alike() {
        let all: Faults = Fault::ALL.into_iter().collect();
        for faults in [Faults::NONE, all, Faults::NONE.with(Fault::Loss).with(Fault::Kills)] {
            assert_eq!(faults.to_string().parse(), Ok(faults));
        }
        assert_eq!("loss,kills".parse::<Faults>().map(|set| set.iter().count()), Ok(2));

        let unknown = "loss,fire".parse::<Faults>().expect_err("no such fault");
        assert!(unknown.to_string().starts_with("there is no fault called \"fire\""));
    }
}

//! The checks that say whether a standby can replace its source.
//!
//! A check asks both sides the same question, and compares the responses. It sends only reads, and
//! none while the source is frozen by this process.
//!
//! A certain outage is a [failure](Severity::Failure), and so is a loss or a leak that cannot be
//! ruled out. The mere risk of an outage is a [warning](Severity::Warning).
//!
//! | caller | has | runs |
//! | --- | --- | --- |
//! | `migrate check` | a [`SourceView`] | [`of_source`] |
//! | `migrate status` | a [`StandbyView`] | [`of_standby`] |
//! | `migrate switch` | both | every check |
//!
//! What this does not do: it sees neither the applications' certificates nor their reads.

mod capacity;
mod certificates;
mod etcd_metrics;
mod hashes;
mod limits;
mod logins;
mod retention;
mod source;
mod standby;
mod web;

pub use self::source::SourceView;
pub use self::standby::{Observe, StandbyView};
use crate::{Etcd, Result, exposure};

/// A check that the operator can waive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    ApiV2,
    Certificates,
    Connections,
    Exposure,
    Hashes,
    Health,
    Limits,
    Logins,
    Retention,
}

impl Check {
    pub const ALL: [Self; 9] = [
        Self::Certificates,
        Self::Logins,
        Self::Exposure,
        Self::Limits,
        Self::Hashes,
        Self::Health,
        Self::ApiV2,
        Self::Retention,
        Self::Connections,
    ];

    /// Returns the value for `--skip-check`.
    pub fn name(self) -> &'static str {
        match self {
            Self::ApiV2 => "api-v2",
            Self::Certificates => "certificates",
            Self::Connections => "connections",
            Self::Exposure => "exposure",
            Self::Hashes => "hashes",
            Self::Health => "health",
            Self::Limits => "limits",
            Self::Logins => "logins",
            Self::Retention => "retention",
        }
    }

    fn failure(self, text: impl Into<String>) -> Concern {
        Concern { check: self, severity: Severity::Failure, text: text.into() }
    }

    fn warning(self, text: impl Into<String>) -> Concern {
        Concern { check: self, severity: Severity::Warning, text: text.into() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// Stops a switch.
    Failure,
    /// Changes no exit code.
    Warning,
}

/// Something that a check has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Concern {
    pub check: Check,
    pub severity: Severity,
    /// The reason and the remedy. It may contain control characters from the source.
    pub text: String,
}

/// Runs the checks that need no standby.
pub fn of_source(source: &mut SourceView) -> Vec<Concern> {
    let mut concerns = Vec::new();
    concerns.extend(hashes::compare(source, None));
    concerns.extend(web::keys_of_api_v2(&mut source.etcd, &source.endpoints));
    concerns
}

/// Looks for keys of API v2 at the URLs that the operator has given.
pub fn api_v2(source: &mut Etcd) -> Option<Concern> {
    let endpoints = source.endpoints().to_vec();
    web::keys_of_api_v2(source, &endpoints)
}

/// Runs the checks that need only what the standby has stored about its source.
pub fn of_standby(standby: &mut StandbyView) -> Result<Vec<Concern>> {
    let mut concerns = certificates::advertised_names(standby);
    concerns.extend(logins::required_login(standby));
    concerns.extend(standby.noted_exposures());
    concerns.extend(limits::misfits(standby)?);
    concerns.extend(limits::full_prefixes(standby)?);
    concerns.extend(limits::seen_requests(standby));
    concerns.extend(standby.health());
    Ok(concerns)
}

/// Runs the checks of a switch.
pub(crate) fn of_both(
    waived: &[Check],
    source: &mut SourceView,
    standby: &mut StandbyView,
) -> Result<Vec<Concern>> {
    let mut concerns: Vec<Concern> = Vec::new();
    for check in Check::ALL.into_iter().filter(|check| !waived.contains(check)) {
        for concern in run(check, source, standby)? {
            // Several checks need etcd's metrics.
            if concerns.iter().all(|known| known.text != concern.text) {
                concerns.push(concern);
            }
        }
    }
    Ok(concerns)
}

fn run(check: Check, source: &mut SourceView, standby: &mut StandbyView) -> Result<Vec<Concern>> {
    let mut concerns = Vec::new();
    let needs_metrics = matches!(check, Check::Connections | Check::Limits | Check::Retention);
    if needs_metrics && source.most_connections().is_none() {
        concerns.push(check.warning(
            "etcd serves no metrics at its client URLs, so compare its connections, watches, quota \
             and compaction with the standby's yourself",
        ));
    }

    match check {
        Check::ApiV2 => concerns.extend(web::keys_of_api_v2(&mut source.etcd, &source.endpoints)),
        Check::Certificates => {
            concerns.extend(certificates::dial_as_clients(source, standby)?);
            concerns.extend(certificates::unadvertised_names(source, standby));
        }
        Check::Connections => concerns.extend(capacity::connections(source, standby)),
        Check::Exposure => concerns.extend(exposures(source, standby)?),
        Check::Hashes => concerns.extend(hashes::compare(source, Some(standby))),
        Check::Health => concerns.extend(standby.health()),
        Check::Limits => {
            concerns.extend(limits::misfits(standby)?);
            concerns.extend(limits::full_prefixes(standby)?);
            concerns.extend(limits::compare(source, standby));
            concerns.extend(capacity::quota(source, standby));
        }
        Check::Logins => {
            concerns.extend(logins::required_login(standby));
            concerns.extend(logins::compare_identities(source, standby)?);
        }
        Check::Retention => concerns.extend(retention::compare(source, standby)?),
    }
    Ok(concerns)
}

fn exposures(source: &mut SourceView, standby: &mut StandbyView) -> Result<Vec<Concern>> {
    let mut found = exposure::find(&mut source.etcd, &mut standby.client)?;
    if !found.is_empty() {
        exposure::wait_for_waiver(&mut standby.client, standby.state.phase)?;
        found = exposure::find(&mut source.etcd, &mut standby.client)?;
    }
    Ok(found.into_iter().map(|text| Check::Exposure.failure(text)).collect())
}

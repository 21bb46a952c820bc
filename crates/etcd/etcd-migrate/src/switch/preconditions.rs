//! What must hold before a switch, whatever [checks](crate::checks) the operator waives.

use std::time::Duration;

use kv_client::kv_proto::admin::Alarm;
use kv_client::kv_proto::standby::{Phase, Standby};

use crate::{Error, Result};

const MAX_LAG: Duration = Duration::from_secs(10);
const MAX_COMPARISON_AGE: Duration = Duration::from_hours(25);

/// Returns what a running mirror still has to do before a switch.
pub(super) fn backlog(standby: &Standby, now_unix_millis: u64) -> Option<String> {
    if let Some(problem) = standby.problem {
        return Some(problem.to_string());
    }
    if standby.is_copying {
        return Some("the copy is incomplete".into());
    }

    // The mirror has been idle since an interrupted switch took over from it.
    let lag = Duration::from_millis(standby.lag_millis(now_unix_millis));
    if lag > MAX_LAG && standby.phase == Phase::Mirroring {
        return Some(format!("the lag is {} s", lag.as_secs()));
    }

    let Some(comparison) = standby.comparison else {
        return Some("the stores have not been compared yet".into());
    };
    let age = Duration::from_millis(now_unix_millis.saturating_sub(comparison.unix_millis));
    (age > MAX_COMPARISON_AGE).then(|| "the last comparison is more than a day old".into())
}

/// Fails if the last comparison has found differences.
pub(super) fn equality(standby: &Standby) -> Result<()> {
    match standby.comparison {
        Some(comparison) if comparison.differences > 0 => Err(Error::other(format!(
            "{} keys differed at revision {}, so the standby must not replace its source: see the \
             mirror's log",
            comparison.differences, comparison.revision
        ))),
        _ => Ok(()),
    }
}

/// Fails if the standby would open with an alarm. The mirror of a quiet source does not notice one.
pub(super) fn alarms(raised: &[Alarm]) -> Result<()> {
    let Some(alarm) = raised.first() else { return Ok(()) };
    Err(Error::other(format!(
        "the standby has a {} alarm, so it would reject writes: see 'kv-cli doctor'",
        alarm.name()
    )))
}

#[cfg(test)]
mod tests {
    use kv_client::kv_proto::standby::{Comparison, Problem};

    use super::*;

    const NOW: u64 = 1_800_000_000_000;

    fn backlog_after(change: fn(&mut Standby)) -> String {
        let mut standby = Standby::default();
        standby.current_unix_millis = Some(NOW - 500);
        standby.comparison.insert(Comparison::default()).unix_millis = NOW - 3_600_000;

        change(&mut standby);
        backlog(&standby, NOW).unwrap_or_default()
    }

    #[test]
    fn only_a_current_and_recently_compared_standby_is_ready() {
        assert_eq!(backlog_after(|_| {}), "");
        assert!(backlog_after(|it| it.current_unix_millis = Some(NOW - 60_000)).contains("60 s"));
        assert!(backlog_after(|it| it.is_copying = true).contains("incomplete"));
        assert!(backlog_after(|it| it.problem = Some(Problem::WentBack)).contains("lost changes"));
        assert!(backlog_after(|it| it.comparison = None).contains("not been compared"));
        assert!(backlog_after(|it| it.comparison = Some(Comparison::default())).contains("old"));
    }
}

//! Request limits that are raised, but not in force.

use kv_client::kv_proto::levels::{LARGE_REQUESTS_LEVEL, wanted_level};

use crate::finding::Finding;
use crate::observation::Observation;

/// Warns if the feature level is too low for a raised limit. That is no failure, because the lower
/// level keeps a rollback possible.
pub fn inactive_limits(seen: &Observation) -> Option<Finding> {
    let level = seen.survey.reference()?.feature_level;
    let mut settings = seen.details.iter().filter_map(|node| node.settings.as_ref());
    let is_raised = settings.any(|it| wanted_level(it) >= LARGE_REQUESTS_LEVEL);

    (is_raised && level < LARGE_REQUESTS_LEVEL).then(|| {
        Finding::new(
            None,
            format!(
                "warning: max-request-bytes or max-txn-ops is raised, but not in force at feature \
                 level {level}, so the first large request fails if a member is down"
            ),
            "set that limit again with 'kv-cli config set' while all members are up; this rules \
             out a rollback to 0.2.0",
        )
    })
}

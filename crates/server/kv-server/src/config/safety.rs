//! The options that protect a cluster only if every member has them.
//!
//! Each node exports them, and `doctor` and an alert report a member that lacks one of the others'.

use std::time::Duration;

use super::options::NodeOptions;

/// Returns each option in its safe form, and whether the node has it.
pub(super) fn safety_options(options: &NodeOptions) -> Vec<(&'static str, bool)> {
    let mut all = vec![
        ("auto-rejoin=false", !options.auto_rejoin),
        ("wait-for-leader=forever", options.wait_for_leader == Duration::MAX),
        ("core-dumps=false", !options.core_dumps),
    ];
    all.extend(options.tls.safety_options());
    all
}

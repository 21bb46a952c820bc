//! Compares the safety options of the members.
//!
//! The nodes name the options, so a later release can add one. A node that does not report an
//! option, such as one of an earlier release or of a demo, is not judged by it.

use std::collections::BTreeSet;

use crate::finding::Finding;
use crate::metrics::Metrics;
use crate::observation::Details;

/// Warns of each node that lacks an option of another one. That is no failure, because every
/// rolling change of an option passes through this state.
pub(crate) fn differences(details: &[Details]) -> Vec<Finding> {
    let all = details.iter().flat_map(options);
    let in_use: BTreeSet<_> = all.filter(|(_, is_set)| *is_set).map(|(name, _)| name).collect();

    let difference = |node: &Details| {
        let lacking = options(node).filter(|(name, is_set)| !is_set && in_use.contains(name));
        let lacking = lacking.map(|(name, _)| name).collect::<Vec<_>>().join(", ");
        (!lacking.is_empty()).then(|| {
            Finding::new(
                Some(node.id),
                format!("warning: the node lacks safety options of other members: {lacking}"),
                "give every member the same options, and restart this node: the cluster is only \
                 as safe as its weakest member",
            )
        })
    };
    details.iter().filter_map(difference).collect()
}

/// Returns true for a node of 0.5.0 without `--production`, whose defaults differ from today's.
pub(crate) fn has_former_defaults(node: &Details) -> bool {
    options(node).any(|option| option == ("production", false))
}

/// Returns the options that a node reports, and whether it has each.
fn options(node: &Details) -> impl Iterator<Item = (&str, bool)> {
    let samples = node.metrics.iter().flat_map(Metrics::samples);
    samples.filter_map(|(series, value)| {
        let name = series.strip_prefix("kv_safety_option{option=\"")?.strip_suffix("\"}")?;
        Some((name, *value > 0.0))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const WITH: &str = "kv_safety_option{option=\"tls=require\"} 1";
    const WITHOUT: &str = "kv_safety_option{option=\"tls=require\"} 0";
    const RELEASED: &str = "kv_raft_has_leader 1";

    #[test]
    fn only_the_nodes_that_report_an_option_are_judged_by_it() {
        for (pages, warned) in [
            ([WITH, WITH], None),
            ([WITH, WITHOUT], Some(2)),
            ([WITHOUT, WITHOUT], None),
            ([WITH, RELEASED], None),
            ([WITHOUT, RELEASED], None),
            ([RELEASED, RELEASED], None),
        ] {
            let node = |(id, page)| Details {
                id,
                metrics: Some(Metrics::new(page, None)),
                ..Details::default()
            };
            let nodes: Vec<_> = (1..).zip(pages).map(node).collect();

            let places: Vec<_> = differences(&nodes).iter().filter_map(|it| it.node).collect();
            assert_eq!(places, warned.as_slice(), "{pages:?}");
        }
    }
}

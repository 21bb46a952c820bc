//! Compares the safety options of the members.
//!
//! The nodes name the options, so a later release can add one. A node that does not report an
//! option, such as one of an earlier release or of a demo, is not judged by it.

use std::collections::BTreeSet;

use crate::finding::Finding;
use crate::metrics::Metrics;
use crate::observation::Details;

const PRODUCTION: &str = "production";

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

/// Returns true if a node reports that it has `--production`.
pub fn is_in_production(node: &Details) -> bool {
    options(node).any(|option| option == (PRODUCTION, true))
}

/// Returns true if a node reports that it has `--open-join=false`.
pub fn has_closed_joins(node: &Details) -> bool {
    options(node).any(|option| option == ("open-join=false", true))
}

/// Returns suggestions, which are neither problems nor risks.
pub fn notes(details: &[Details]) -> Vec<Finding> {
    let could_adopt = |node| options(node).any(|option| option == (PRODUCTION, false));
    let mut reporting = details.iter().filter(|node| node.metrics.is_some()).peekable();
    if reporting.peek().is_none() || !reporting.all(could_adopt) {
        return Vec::new();
    }

    vec![Finding::new(
        None,
        "the nodes run without --production, which selects safer defaults",
        "if this cluster's data matters, add it to every node in a rolling restart",
    )]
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

    const WITH: &str = "kv_safety_option{option=\"production\"} 1";
    const WITHOUT: &str = "kv_safety_option{option=\"production\"} 0";
    const RELEASED: &str = "kv_raft_has_leader 1";

    #[test]
    fn only_the_nodes_that_report_an_option_are_judged_by_it() {
        for (pages, warned, has_note) in [
            ([WITH, WITH], None, false),
            ([WITH, WITHOUT], Some(2), false),
            ([WITHOUT, WITHOUT], None, true),
            ([WITH, RELEASED], None, false),
            ([WITHOUT, RELEASED], None, false),
            ([RELEASED, RELEASED], None, false),
        ] {
            let node = |(id, page)| Details {
                id,
                metrics: Some(Metrics::new(page, None)),
                ..Details::default()
            };
            let nodes: Vec<_> = (1..).zip(pages).map(node).collect();

            let places: Vec<_> = differences(&nodes).iter().filter_map(|it| it.node).collect();
            assert_eq!(places, warned.as_slice(), "{pages:?}");
            assert_eq!(!notes(&nodes).is_empty(), has_note, "{pages:?}");
        }
        assert_eq!(notes(&[Details::default()]), []);
    }
}

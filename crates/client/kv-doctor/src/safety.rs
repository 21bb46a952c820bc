//! Compares the safety options of the members.
//!
//! The nodes name the options, so a later release can add one. A node that does not report an
//! option, such as one of an earlier release or of a demo, is not judged by it.

use std::collections::BTreeSet;

use crate::details::Details;
use crate::finding::Finding;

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

/// Returns the options that a node reports, and whether it has each.
fn options(node: &Details) -> impl Iterator<Item = (&str, bool)> {
    let options = node.examined().into_iter().flat_map(|report| &report.safety_options);
    options.map(|(name, is_set)| (name.as_str(), *is_set))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_nodes_that_report_an_option_are_judged_by_it() {
        for (values, warned) in [
            ([Some(true), Some(true)], None),
            ([Some(true), Some(false)], Some(2)),
            ([Some(false), Some(false)], None),
            ([Some(true), None], None),
            ([Some(false), None], None),
            ([None, None], None),
        ] {
            let node = |(id, is_set): (u64, Option<bool>)| {
                let option = is_set.map(|is_set| ("tls=require".to_owned(), is_set));
                Details::with(id, |it| it.safety_options.extend(option))
            };
            let nodes: Vec<_> = (1..).zip(values).map(node).collect();

            let places: Vec<_> = differences(&nodes).iter().filter_map(|it| it.node).collect();
            assert_eq!(places, warned.as_slice(), "{values:?}");
        }
    }
}

//! Reads a node's table of limits from its metrics.

use kv_report::{Limit, Resource};

use crate::metrics::Metrics;
use crate::observation::Details;

pub(crate) fn table_of(node: &Details) -> Vec<Limit> {
    let Some(metrics) = &node.metrics else { return Vec::new() };
    metrics.samples().iter().filter_map(|(series, _)| row(series, metrics)).collect()
}

fn row(series: &str, metrics: &Metrics) -> Option<Limit> {
    let (name, labels) = series.strip_prefix("kv_limit_")?.split_once('{')?;
    let resource = Resource::from_name(label(labels, "resource")?)?;
    let value = metrics.integer(series)?;

    let mut limit = match name {
        "used" => {
            let max = metrics.integer(&format!("kv_limit_max{{{labels}"))?;
            Limit::usage(resource, value, max)?
        }
        "expiry_timestamp_seconds" => Limit::expiry(resource, value),
        _ => return None,
    };
    limit.port = label(labels, "port").map(str::to_owned);
    limit.subject = label(labels, "subject").map(str::to_owned);

    let warning = format!("kv_limit_near{{{},remedy=", labels.strip_suffix('}')?);
    let is_near = metrics.samples().iter().any(|(other, _)| other.starts_with(&warning));
    Some(limit.with_verdict(is_near))
}

/// Finds a value in `name="value",...`. No value of the table contains a quote.
fn label<'a>(labels: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = labels.split_once(&format!("{name}=\""))?;
    rest.split('"').next()
}

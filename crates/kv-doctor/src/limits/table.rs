//! Reads a node's table of limits from its metrics.

use kv_client::kv_proto::Setting;
use kv_limits::{Limit, Resource};

use crate::metrics::Metrics;
use crate::observation::{Details, Observation};

pub(crate) fn table_of(node: &Details, seen: &Observation) -> Vec<Limit> {
    let exported = node.metrics.as_ref().map_or_default(exported);
    if exported.is_empty() { reconstructed(node, seen) } else { exported }
}

fn exported(metrics: &Metrics) -> Vec<Limit> {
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

/// Releases up to 0.3.0 export no table, but most of its values.
fn reconstructed(node: &Details, seen: &Observation) -> Vec<Limit> {
    let metric = |name: &str| node.metrics.as_ref()?.integer(name);
    let setting = |setting| Some(node.settings.as_ref()?.limit(setting));
    let usage = |resource, used: Option<u64>, max: Option<u64>| Limit::usage(resource, used?, max?);
    let expiry = |resource, name: &str| Some(Limit::expiry(resource, metric(name)?));
    let certificate = |port| {
        let name = format!("kv_tls_expiry_timestamp_seconds{{port=\"{port}\"}}");
        Some(expiry(Resource::Certificate, &name)?.of_port(port))
    };

    let memory_bytes = metric("kv_store_memory_bytes");
    let in_use_bytes = seen.survey.reference().map(|it| it.size_in_use);
    let disk = metric("kv_store_size_bytes").zip(metric("kv_disk_free_bytes"));
    let log_bytes = metric("kv_log_size_bytes").unwrap_or_default();
    let open = |protocol| metric(&format!("kv_client_connections{{protocol=\"{protocol}\"}}"));
    let connections = ["native", "http"].into_iter().filter_map(open).reduce(u64::saturating_add);

    let rows = [
        usage(Resource::Memory, memory_bytes, metric("kv_store_memory_limit_bytes")),
        usage(Resource::Quota, in_use_bytes, setting(Setting::Quota)),
        disk.and_then(|(state_bytes, free_bytes)| {
            Limit::disk(state_bytes.saturating_add(log_bytes), free_bytes, state_bytes)
        }),
        usage(Resource::Connections, connections, metric("kv_client_connections_limit")),
        usage(Resource::Watches, metric("kv_watches"), setting(Setting::MaxWatches)),
        usage(Resource::Leases, metric("kv_leases"), setting(Setting::MaxLeases)),
        certificate("client"),
        certificate("raft"),
        expiry(Resource::ClusterCa, "kv_authority_expiry_timestamp_seconds"),
        expiry(Resource::UserCertificate, "kv_user_certificate_expiry_timestamp_seconds"),
    ];
    rows.into_iter().flatten().collect()
}

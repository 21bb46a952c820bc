//! [`SourceView`]: the members of a source that respond, and what they report.

use std::collections::BTreeSet;

use kv_client::kv_proto::Setting;
use kv_client::kv_proto::standby::SourceCluster;

use super::etcd_metrics::EtcdMetrics;
use super::{certificates, limits, web};
use crate::etcd::Endpoint;
use crate::members::{is_named, name_of, own_urls_of, urls_of};
use crate::probe::Prober;
use crate::{Etcd, Result};

#[derive(Debug)]
pub struct SourceView {
    /// A client for the URLs that the operator has given.
    pub(super) etcd: Etcd,
    pub(super) cluster: SourceCluster,
    pub(super) prober: Prober,
    /// The addresses at which the source responds.
    pub(super) endpoints: Vec<Endpoint>,
    /// The members that respond, except for etcd's learners and those that are stated to be down.
    pub(super) members: Vec<Member>,
    /// The names of the members that should respond, and do not.
    pub(super) missing: Vec<String>,
}

#[derive(Debug)]
pub(super) struct Member {
    pub(super) id: u64,
    pub(super) name: String,
    /// A client for this member alone.
    pub(super) etcd: Etcd,
    /// Empty if the member serves none at its client URL.
    pub(super) metrics: EtcdMetrics,
}

impl SourceView {
    /// Examines a source that has no standby.
    pub fn of(etcd: &mut Etcd) -> Result<Self> {
        let cluster = etcd.listed_cluster()?;
        let access = etcd.access().clone();
        // etcd's gRPC proxy lists the members without the cluster's ID.
        let source_id = etcd.header()?.cluster_id;
        let prober = Prober { access, source_id, standby_ids: Vec::new() };
        Ok(Self::new(etcd, cluster, prober, &[]))
    }

    pub(crate) fn new(
        etcd: &Etcd,
        cluster: SourceCluster,
        prober: Prober,
        assumed_down: &[String],
    ) -> Self {
        let responses = prober.find_source(urls_of(&cluster));
        let endpoints = responses.iter().filter_map(|(url, _)| prober.endpoint(url).ok()).collect();

        let mut members = Vec::new();
        let mut missing = Vec::new();
        for listed in &cluster.members {
            let is_learner =
                |(url, id): &(_, Option<u64>)| id.is_none() && listed.client_urls.contains(url);
            let is_assumed_down = assumed_down.iter().any(|word| is_named(listed, word));
            if is_assumed_down || responses.iter().any(is_learner) {
                continue;
            }

            // A URL that the member does not advertise alone may be that of a balancer.
            let advertisers = |url| own_urls_of(&cluster).filter(|other| *other == url).count();
            let mut urls: Vec<_> = responses.iter().filter(|it| it.1 == Some(listed.id)).collect();
            urls.sort_by_key(|(url, _)| advertisers(url) != 1);

            let name = name_of(listed);
            match urls.iter().find_map(|(url, _)| prober.client(url)) {
                Some(etcd) => {
                    let metrics = web::metrics(&etcd);
                    members.push(Member { id: listed.id, name, etcd, metrics });
                }
                None => missing.push(name),
            }
        }

        Self { etcd: etcd.another(), cluster, prober, endpoints, members, missing }
    }

    /// Returns the host names and IP addresses in the members' certificates.
    pub fn certificate_names(&self) -> BTreeSet<String> {
        let names_at = |endpoint: &Endpoint| {
            certificates::presented_names(&endpoint.address, endpoint.tls.as_ref()?).ok()
        };
        self.endpoints.iter().filter_map(names_at).flatten().collect()
    }

    /// Returns the request limits that exceed a cluster's defaults, each with a sufficient value.
    pub fn raised_limits(&mut self) -> Result<Vec<(Setting, u64)>> {
        limits::raised_in(self)
    }

    /// Returns the oldest revision that a member can read, if any member reports that.
    pub fn oldest_revision(&self) -> Option<u64> {
        self.metrics().filter_map(|it| it.oldest_revision).min().map(|revision| revision.max(1))
    }

    /// Returns an upper bound on the connections of the busiest member.
    pub fn most_connections(&self) -> Option<u64> {
        self.metrics().filter_map(|it| it.open_files).max()
    }

    /// Returns the size at which the first member raises `NOSPACE`, or 0 if none has a quota.
    pub fn quota_bytes(&self) -> Option<u64> {
        self.metrics().filter_map(|it| it.quota_bytes).min_by_key(|&bytes| (bytes == 0, bytes))
    }

    /// Returns the metrics of each member.
    pub(super) fn metrics(&self) -> impl Iterator<Item = EtcdMetrics> {
        self.members.iter().map(|member| member.metrics)
    }
}

//! A new cluster of our own nodes, for one measurement.

use std::path::Path;
use std::time::Duration;

use kv_client::kv_proto::LeaseCommand;
use kv_client::{Kv, Options};

use super::usage::{self, Usage};
use crate::failure::{Context, Failure};
use crate::members::Members;
use crate::process::{Node, NodeSpec, Output};

/// Time limit for the election of the first leader, and for any later request.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

/// Running nodes, stopped on drop.
pub(super) struct Nodes {
    processes: Vec<Node>,
    specs: Vec<NodeSpec>,
    output: Output,
    pub(super) endpoints: Vec<String>,
    pub(super) leader: String,
    pub(super) client: Kv,
}

impl Nodes {
    /// Starts `count` nodes with their data in `folder`, and waits until they accept a write.
    pub(super) fn start(server: &Path, count: u16, folder: &Path) -> Result<Self, Failure> {
        Self::start_with(server, count, folder, &[])
    }

    pub(super) fn start_with(
        server: &Path,
        count: u16,
        folder: &Path,
        flags: &[&str],
    ) -> Result<Self, Failure> {
        let members = Members::on_free_ports(count)?;
        let (mut processes, mut specs) = (Vec::new(), Vec::new());
        let output = Output::File(folder.join("log"));
        for member in members.iter() {
            let spec = NodeSpec {
                program: server.to_owned(),
                member,
                members: members.clone(),
                data_dir: folder.join(format!("n{}", member.id)),
                flags: flags.iter().map(ToString::to_string).collect(),
                log_filter: Some("warn"),
                is_listed: true,
                is_shielded: false,
            };
            processes.push(Node::start(&spec, &output)?);
            specs.push(spec);
        }
        let endpoints = members.client_addresses();
        let no_leader = || "no node leads".to_owned();
        let options = Options { timeout: TIMEOUT };
        let client = Kv::with_options(&endpoints, options).context(no_leader)?;
        let written = client.with(|client| client.put(b"bench", b"begins")).context(no_leader)?;
        let leader = members.iter().find(|member| u64::from(member.id) == written.header.node_id);
        let leader = leader.ok_or_else(|| Failure::new(no_leader()))?.client.to_string();
        Ok(Self { processes, specs, output, endpoints, leader, client })
    }

    /// Waits until the new cluster has raised its feature level.
    pub(super) fn wait_for_features(&self) -> Result<(), Failure> {
        // The client repeats a request for which the level is still too low.
        let renewed = self.client.change_leases(&LeaseCommand::Renew { ids: Vec::new() });
        renewed.map(drop).context(|| "the cluster supports no leases".into())
    }

    pub(super) fn kill(&mut self, at: usize) -> Result<(), Failure> {
        self.processes[at].kill()
    }

    /// Starts a killed node again. Does not wait for it.
    pub(super) fn restart(&mut self, at: usize) -> Result<(), Failure> {
        Node::start(&self.specs[at], &self.output).map(|node| self.processes[at] = node)
    }

    pub(super) fn data_dir(&self, at: usize) -> &Path {
        &self.specs[at].data_dir
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.processes.iter().map(Node::pid).collect()
    }

    /// Returns the resource usage of each node.
    pub(super) fn usage(&self) -> Result<Vec<Usage>, Failure> {
        self.pids().into_iter().map(usage::of).collect()
    }

    /// Returns the largest growth since `before` that any node has, of each resource.
    pub(super) fn growth(&self, before: &[Usage]) -> Result<Usage, Failure> {
        let mut most = Usage::default();
        for (now, before) in self.usage()?.iter().zip(before) {
            most.cpu_micros = most.cpu_micros.max(now.cpu_micros - before.cpu_micros);
            most.memory_kib = most.memory_kib.max(now.memory_kib.saturating_sub(before.memory_kib));
        }
        Ok(most)
    }
}

//! [`StandbyView`]: what the nodes of a standby report.

use std::time::Duration;

use kv_client::kv_proto::standby::{Exposure, Notes, Standby, StandbyNode};
use kv_client::kv_proto::{ClusterSettings, Setting};
use kv_client::{Client, Config, NodeRow};
use kv_doctor::{Availability, Details, Finding, Observation, Verdict};
use kv_report::Report;

use super::certificates::{presented_names, probe_tls};
use super::{Check, Concern};
use crate::nodes::{self, Node};
use crate::{Access, Result, writer};

const TIMEOUT: Duration = Duration::from_millis(1500);

/// Asks every node for its status, its report and its settings, as `doctor` does.
pub type Observe = fn(&mut Client) -> Result<Observation, kv_client::Error>;

#[derive(Debug)]
pub struct StandbyView {
    pub(super) client: Client,
    pub(super) state: Standby,
    pub(super) requires_login: bool,
    settings: ClusterSettings,
    observation: Observation,
    reports: Vec<Node>,
    addresses: Vec<String>,
}

impl StandbyView {
    pub fn of(client: &Client, state: &Standby, observe: Observe) -> Result<Self> {
        let mut client = writer::duplicate(client)?;
        let [_, settings] = client.settings()?.reply;
        let requires_login = client.auth_status()?.is_enabled;
        let observation = observe(&mut client)?;
        let reports = nodes::ask(&mut client, Notes::default())?;

        let running = observation.cluster.nodes.iter().filter(|row| is_running(row));
        let addresses = running.filter_map(|row| row.member.client_address.clone()).collect();

        let state = state.clone();
        Ok(Self { client, state, requires_login, settings, observation, reports, addresses })
    }

    /// Returns the client addresses of the nodes that are running.
    pub(super) fn addresses(&self) -> impl Iterator<Item = &String> {
        self.addresses.iter()
    }

    /// Returns the listeners and options of the node that advertises this address.
    pub(super) fn report_of(&self, address: &String) -> Option<&StandbyNode> {
        let mut members = self.observation.cluster.nodes.iter().map(|row| &row.member);
        let id = members.find(|member| member.client_address.as_ref() == Some(address))?.id;
        self.reports.iter().find(|node| node.id == id).map(|node| &node.report)
    }

    /// Returns the nodes that the mirror has found to be more open than the source.
    pub(super) fn noted_exposures(&self) -> impl Iterator<Item = Concern> {
        let is_exposed = |node: &&Node| node.report.notes.exposure == Some(Exposure::MoreOpen);
        self.reports.iter().filter(is_exposed).map(|Node { id, .. }| {
            Check::Exposure.failure(format!(
                "the standby's node {id} admits callers that the source rejects: see the \
                 mirror's log"
            ))
        })
    }

    /// Returns the lowest value of any node, because a node's flag applies until a setting is set.
    pub(super) fn limit(&self, setting: Setting) -> u64 {
        let of_nodes = self.observation.details.iter().filter_map(|node| node.settings.as_ref());
        of_nodes
            .map(|settings| settings.limit(setting))
            .fold(self.settings.limit(setting), u64::min)
    }

    /// Returns the reports that the nodes have sent.
    pub(super) fn node_reports(&self) -> impl Iterator<Item = &Report> {
        self.observation.details.iter().filter_map(Details::examined)
    }

    /// Returns what `kv-cli status` holds against the nodes. A degraded cluster still serves.
    pub(super) fn health(&self) -> Vec<Concern> {
        let verdict = Verdict::of(&self.observation);

        // A node without a report could hide what would fail this check.
        let is_unexamined = |finding: &Finding| {
            let mut details = self.observation.details.iter();
            details.any(|node| finding.node == Some(node.id) && node.examined().is_none())
        };

        let mut concerns = Vec::new();
        for finding in verdict.findings_apart_from_mirror() {
            let place = finding.place();
            let text = format!("the standby's {place}: {}; {}", finding.problem, finding.remedy);
            concerns.push(if finding.effect > Availability::Degraded || is_unexamined(finding) {
                Check::Health.failure(text)
            } else {
                Check::Health.warning(text)
            });
        }
        concerns
    }
}

/// A node with other TLS flags than the rest may reject this client, or be rejected by it. That is
/// the node which the checks must not take for down.
fn is_running(row: &NodeRow) -> bool {
    if row.status.is_ok() {
        return true;
    }
    let Some(address) = &row.member.client_address else { return false };
    if row.waiting_reason().is_some() || row.is_of_other_cluster() {
        return false;
    }

    let has_tls = probe_tls(&Access::default(), b"h2")
        .is_ok_and(|tls| presented_names(address, &tls).is_ok());
    has_tls
        || Client::with_config([address], Config::default().with_timeout(TIMEOUT))
            .is_ok_and(|plaintext| plaintext.is_other_cluster(address).is_ok())
}

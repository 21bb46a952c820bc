//! [`StandbyView`]: what the nodes of a standby report.

use kv_client::Client;
use kv_client::kv_proto::standby::Standby;
use kv_client::kv_proto::{ClusterSettings, Setting};
use kv_doctor::{Availability, Observation, Verdict};

use super::{Check, Concern};
use crate::{Result, writer};

/// Asks every node for its status, its metrics and its settings, as `doctor` does.
pub type Observe = fn(&mut Client) -> Result<Observation, kv_client::Error>;

#[derive(Debug)]
pub struct StandbyView {
    pub(super) client: Client,
    pub(super) state: Standby,
    pub(super) requires_login: bool,
    settings: ClusterSettings,
    observation: Observation,
}

impl StandbyView {
    pub fn of(client: &Client, state: &Standby, observe: Observe) -> Result<Self> {
        let mut client = writer::duplicate(client)?;
        let [_, settings] = client.settings()?.reply;
        let requires_login = client.auth_status()?.is_enabled;
        let observation = observe(&mut client)?;
        Ok(Self { client, state: state.clone(), requires_login, settings, observation })
    }

    /// Returns the client addresses of the nodes that respond.
    pub(super) fn addresses(&self) -> impl Iterator<Item = &String> {
        let running = self.observation.cluster.nodes.iter().filter(|row| row.status.is_ok());
        running.filter_map(|row| row.member.client_address.as_ref())
    }

    /// Returns the lowest value of any node, because a node's flag applies until a setting is set.
    pub(super) fn limit(&self, setting: Setting) -> u64 {
        let of_nodes = self.observation.details.iter().filter_map(|node| node.settings.as_ref());
        of_nodes
            .map(|settings| settings.limit(setting))
            .fold(self.settings.limit(setting), u64::min)
    }

    /// Returns the value of a metric at each node that reports it.
    pub(super) fn metric(&self, name: &str) -> impl Iterator<Item = u64> {
        let details = self.observation.details.iter();
        details.filter_map(move |node| node.metrics.as_ref()?.integer(name))
    }

    /// Returns what `kv-cli status` holds against the nodes. A degraded cluster still serves.
    pub(super) fn health(&self) -> Vec<Concern> {
        let verdict = Verdict::of(&self.observation);
        let mut concerns = Vec::new();
        for finding in verdict.findings_apart_from_mirror() {
            let place = finding.place();
            let text = format!("the standby's {place}: {}; {}", finding.problem, finding.remedy);
            concerns.push(if finding.effect > Availability::Degraded {
                Check::Health.failure(text)
            } else {
                Check::Health.warning(text)
            });
        }
        concerns
    }
}

//! Opens the client and metrics ports of a starting node, and prepares their TLS.

use std::net::TcpListener;

use kv_gateway::Connections;
use kv_port::{ClientPortTls, Listener};
use kv_proto::standby::{self, Protection, StandbyNode};
use kv_store::Store;
use log::warn;
use wire_tls::{ServerTls, Step};

use crate::config::{ClientBind, Settings};
use crate::secure::Agent;
use crate::startup::{EarlyPorts, LocalOnly, PortProtection, StartError};

/// All listening sockets of a node, except for the Raft port.
pub(super) struct Listeners {
    pub(super) metrics: MetricsListeners,
    pub(super) clients: Vec<Listener>,
}

impl Listeners {
    pub(super) fn open(settings: &Settings, early_ports: &EarlyPorts) -> Result<Self, StartError> {
        let clients = settings.client_binds.iter().map(listen).collect::<Result<_, _>>()?;
        let plaintext = early_ports.share_probes(&settings.metrics_bind)?;
        let encrypted = early_ports.share_probes(&settings.metrics_tls_bind)?;
        Ok(Self { metrics: MetricsListeners { encrypted, plaintext }, clients })
    }
}

fn listen(bind: &ClientBind) -> Result<Listener, StartError> {
    bind.listen().map_err(|cause| StartError::ClientPort { address: bind.to_string(), cause })
}

/// Describes every listener that can reveal keys. The console is served on the client listeners.
pub(super) fn describe(settings: &Settings, tls: Option<&ClientPortTls>) -> StandbyNode {
    let mut report = StandbyNode::default();
    report.has_certificate_logins = tls.is_some_and(|tls| tls.names_users);

    for bind in &settings.client_binds {
        let required = tls.filter(|tls| !tls.accepts_plaintext && !bind.accepts_plaintext);
        let protection = protection(required.map(|tls| &tls.server));
        report.client_listeners.push(standby::Listener::new(bind.to_string(), protection));
    }

    let required = settings.tls.peers.as_ref().filter(|_| settings.tls.step == Step::Require);
    let protection = protection(required.map(wire_tls::PeerTls::server));
    report.raft_listener = standby::Listener::new(settings.raft_bind.to_string(), protection);
    report
}

fn protection(required: Option<&ServerTls>) -> Protection {
    match required {
        None => Protection::Plaintext,
        Some(tls) if tls.requires_certificates() => Protection::Certificate,
        Some(_) => Protection::Tls,
    }
}

/// The ports that serve only metrics and health probes.
pub(super) struct MetricsListeners {
    encrypted: Vec<TcpListener>,
    plaintext: Vec<TcpListener>,
}

impl MetricsListeners {
    /// Passes the ports to the gateway, which serves them once it has started.
    pub(super) fn pass_to(self, gateway: &Connections, tls: Option<&ClientPortTls>) {
        for listener in self.plaintext {
            gateway.serve_metrics(listener, None);
        }

        // Without a certificate, the TLS ports are closed rather than served in plaintext.
        let Some(tls) = tls else { return };
        for listener in self.encrypted {
            gateway.serve_metrics(listener, Some(tls.server.clone()));
        }
    }
}

/// The TLS of the client port, and an assessment of both ports.
pub(super) struct PortSecurity {
    pub(super) tls: Option<ClientPortTls>,
    pub(super) protection: PortProtection,
    /// Keeps the certificates of a secure cluster current.
    pub(super) agent: Option<Agent>,
    pub(super) local_only: LocalOnly,
}

impl PortSecurity {
    /// Loads the certificates, and warns of whatever leaves a port unprotected.
    pub(super) fn prepare(settings: &Settings, store: &Store) -> Result<Self, StartError> {
        let auth = store.auth();
        let host = settings.client_address.host();

        let mut agent = Agent::new(settings, auth.keyring()).map_err(StartError::Certificate)?;
        let mut tls =
            settings.tls.client_port(&settings.data_dir, host).map_err(StartError::Certificate)?;
        if let (Some(agent), Some(tls)) = (&mut agent, &mut tls) {
            agent.manage_client_port(tls);
        }

        let local_only = LocalOnly::load(settings, auth);
        if let Some(tls) = &mut tls {
            local_only.guard(tls);
        }

        let protection = PortProtection::examine(settings, tls.as_ref());
        for warning in &protection.warnings {
            warn!("{warning}");
        }

        // With `--secure`, a new node has no users yet, but serves nobody until it has.
        let awaits_users = agent.is_some() && auth.changes() == 0;
        let admits_anyone = !auth.is_enabled() && !awaits_users;
        if admits_anyone && let Some(warning) = protection.warning_without_login() {
            warn!("{warning}");
        }

        Ok(Self { tls, protection, agent, local_only })
    }
}

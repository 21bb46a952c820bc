//! [`PortProtection`]: how well TLS protects the client port and the Raft port.
//!
//! The assessment goes to the log at every start, and to the metrics. A port can be
//! unprotected only with `--insecure`, with etcd's flags, or during a move to TLS.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use addresses::Address;
use kv_port::{ClientPortTls, LOCAL_ONLY};
use kv_report::{Limit, PortKind, PortReport, Resource};
use wire_tls::{Expiry, ExpiryKind, ServerTls, Step};

use crate::config::{ClientBind, LoopbackName, Settings, is_anywhere};

/// The protection of the client port and the Raft port.
#[derive(Debug)]
pub(crate) struct PortProtection {
    all: [Port; 2],
    /// The cluster issues its own certificates.
    is_secure: bool,
    /// While this is set, the client port serves no other machine without a login.
    local_only: Option<Arc<AtomicBool>>,
    /// The port that listens on loopback because of a host name.
    with_loopback_name: Option<&'static str>,
    /// What the operator should know, a sentence each.
    pub(crate) warnings: Vec<String>,
}

#[derive(Debug)]
struct Port {
    kind: PortKind,
    tls: Option<ServerTls>,
    /// Set if the port is unprotected.
    warning: Option<String>,
    /// Other machines can connect without a certificate, so only a login keeps them out.
    relies_on_login: bool,
}

impl Port {
    fn client(settings: &Settings, tls: Option<&ClientPortTls>) -> Self {
        let server = tls.map(|tls| &tls.server);

        // A port that is open on purpose leaves the node as unprotected as one without TLS.
        let open = settings
            .client_binds
            .iter()
            .filter(|bind| bind.accepts_plaintext)
            .filter_map(ClientBind::tcp)
            .find(|address| is_exposed(address));
        if open.is_some() && tls.is_some() {
            return Self::new(PortKind::Client, open, Some(OPEN), server);
        }

        let exposed = settings.client_ports().find(|address| is_exposed(address));
        Self::new(PortKind::Client, exposed, client_weakness(tls), server)
    }

    fn raft(settings: &Settings, tls: Option<&ServerTls>) -> Self {
        let exposed = is_exposed(&settings.raft_bind).then_some(&settings.raft_bind);
        Self::new(PortKind::Raft, exposed, peer_weakness(tls, settings.tls.step), tls)
    }

    /// A `weakness` counts only if the port has an address that is `exposed` to other machines.
    fn new(
        kind: PortKind,
        exposed: Option<&SocketAddr>,
        weakness: Option<&str>,
        tls: Option<&ServerTls>,
    ) -> Self {
        let name = kind.name();
        let warning = exposed
            .zip(weakness)
            .map(|(at, why)| format!("the {name} port {at} is unprotected: {why}"));
        let admits_anyone = tls.is_some_and(|tls| !tls.requires_certificates());
        let relies_on_login = exposed.is_some() && weakness.is_none() && admits_anyone;

        Self { kind, tls: tls.cloned(), warning, relies_on_login }
    }
}

impl PortProtection {
    pub(crate) fn examine(settings: &Settings, clients: Option<&ClientPortTls>) -> Self {
        let peers = settings.tls.peers.as_ref().map(wire_tls::PeerTls::server);
        let all = [Port::client(settings, clients), Port::raft(settings, peers)];
        let mut warnings: Vec<_> = all.iter().filter_map(|port| port.warning.clone()).collect();

        // Each certificate must be valid for the advertised address. A node that listens everywhere
        // does not know yet under which name it is reached.
        let problem_at =
            |tls: &ServerTls, at: &Address| tls.problem_at(at.host()).filter(|_| !is_anywhere(at));
        if let Some(why) = clients.and_then(|it| problem_at(&it.server, &settings.client_address)) {
            warnings.push(format!("clients may reject this node: {why}"));
        }
        let peers = peers.filter(|tls| tls.requires_certificates());
        if let Some(why) = peers.and_then(|tls| problem_at(tls, &settings.own_address())) {
            warnings.push(format!("other nodes may reject this node: {why}"));
        }

        if settings.tls.shares_ca() {
            warnings.push(
                "clients and nodes share an authority, so a client whose certificate has a host \
                 name could pose as a node: use separate authorities, or add --peer-cert-allowed-cn"
                    .into(),
            );
        }

        let with_loopback_name = settings.loopback_name.as_ref().map(LoopbackName::port_name);
        let local_only = clients.and_then(|tls| tls.local_only.clone());
        Self { all, is_secure: settings.is_secure(), local_only, with_loopback_name, warnings }
    }

    /// Returns the warning for a node whose cluster has authentication disabled, if it needs one.
    pub(crate) fn warning_without_login(&self) -> Option<&'static str> {
        let warning = if self.is_local_only() {
            LOCAL_ONLY
        } else {
            "the client port is unprotected: TLS encrypts it, but anyone who reaches it has full \
             access; run 'kv-cli auth enable', or require certificates with --trusted-ca-file. \
             To keep it open, give every member --insecure, or a replaced one serves only its own \
             machine"
        };
        self.all.iter().any(|port| port.relies_on_login).then_some(warning)
    }

    fn is_local_only(&self) -> bool {
        self.local_only.as_ref().is_some_and(|it| it.load(Ordering::Relaxed))
    }

    /// Returns the most urgent date of each kind in the TLS files of each port.
    pub(crate) fn expiries(&self) -> Vec<Limit> {
        let now = crate::system::unix_millis() / 1000;

        let mut limits = Vec::new();
        for port in &self.all {
            let expiries = port.tls.iter().flat_map(ServerTls::expiries);
            let mut rows: Vec<_> = expiries.filter_map(|it| self.row_of(it)).collect();

            // A fresh, short-lived intermediate CA must not hide a root that is due.
            rows.sort_by_key(|it| (it.resource, !it.is_near(now), it.expires_at_unix_seconds()));
            rows.dedup_by_key(|it| it.resource);
            limits.extend(rows.into_iter().map(|it| it.of_port(port.kind.name())));
        }
        limits
    }

    fn row_of(&self, expiry: Expiry) -> Option<Limit> {
        let resource = self.resource_of(expiry.kind)?;
        let subject = expiry.common_name.unwrap_or_else(|| expiry.path.display().to_string());
        let row = Limit::expiry(resource, expiry.unix_seconds).named(&subject);
        Some(row.with_lifetime(expiry.lifetime_seconds.unwrap_or(u64::MAX)))
    }

    fn resource_of(&self, kind: ExpiryKind) -> Option<Resource> {
        match kind {
            ExpiryKind::Certificate => Some(Resource::Certificate),
            // The cluster's own CA has a separate row, with another remedy.
            ExpiryKind::Authority if !self.is_secure => Some(Resource::Ca),
            ExpiryKind::RevocationList if !self.is_secure => Some(Resource::RevocationList),
            _ => None,
        }
    }

    /// Returns the TLS of the client port, if the cluster issues the certificates.
    pub(crate) fn of_secure_clients(&self) -> Option<&ServerTls> {
        let [clients, _] = &self.all;
        clients.tls.as_ref().filter(|_| self.is_secure)
    }

    pub(crate) fn report(&self) -> Vec<PortReport> {
        let report = |port: &Port| PortReport {
            kind: port.kind,
            is_unprotected: port.warning.is_some(),
            relies_on_login: port.relies_on_login && !self.is_local_only(),
            is_local_only: port.relies_on_login && self.is_local_only(),
            has_loopback_name: self.with_loopback_name == Some(port.kind.name()),
            expires_at_unix_seconds: port.tls.as_ref().and_then(ServerTls::expires_at_unix_seconds),
            has_invalid_files: port.tls.as_ref().map(ServerTls::has_invalid_files),
        };
        self.all.iter().map(report).collect()
    }
}

fn is_exposed(address: &SocketAddr) -> bool {
    !address.ip().to_canonical().is_loopback()
}

const OPEN: &str = "it is given with http://, so it needs neither TLS nor a client certificate";

const STILL_MOVING: &str = "it still accepts plaintext; finish the move with --tls require";

fn client_weakness(tls: Option<&ClientPortTls>) -> Option<&'static str> {
    match tls {
        None => Some(
            "anyone on the network can read and change its traffic; use --secure, or add \
             --cert-file and --key-file, and --trusted-ca-file to admit only clients with a \
             certificate",
        ),
        Some(tls) if tls.accepts_plaintext => Some(STILL_MOVING),
        Some(tls) if tls.is_self_signed => Some(
            "no authority vouches for the certificate of --auto-tls, so clients cannot tell this \
             node from an impostor; use --secure, or --cert-file and --key-file",
        ),
        Some(_) => None,
    }
}

fn peer_weakness(tls: Option<&ServerTls>, step: Step) -> Option<&'static str> {
    match tls {
        Some(_) if step != Step::Require => Some(STILL_MOVING),
        Some(tls) if tls.requires_certificates() => None,
        _ => Some(
            "anyone who reaches it can act as a node, and read and change all data; use --secure, \
             or add --peer-cert-file, --peer-key-file and --peer-trusted-ca-file",
        ),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::config::Options;

    fn unprotected(flags: &str) -> Vec<&'static str> {
        let options =
            Options::parse_from(format!("kv-server --insecure {flags}").split_whitespace());
        let ports = PortProtection::examine(&Settings::try_from(options.node).unwrap(), None);
        let found: Vec<_> = ports.report().into_iter().filter(|it| it.is_unprotected).collect();
        assert_eq!(found.len(), ports.warnings.len(), "{:?}", ports.warnings);
        found.iter().map(|it| it.kind.name()).collect()
    }

    #[test]
    fn a_port_beyond_loopback_is_unprotected_without_verified_tls() {
        assert_eq!(unprotected("--bind [::1]:8080"), Vec::<&str>::new());
        assert_eq!(unprotected("--bind 0.0.0.0:8080"), ["client", "raft"]);
        assert_eq!(unprotected("--client-bind 127.0.0.1:1,192.0.2.1:1"), ["client"]);
        let self_signed = "--bind 192.0.2.1:8080 --client-bind 127.0.0.1:1 --peer-auto-tls";
        assert_eq!(unprotected(self_signed), ["raft"]);
    }

    #[test]
    fn a_port_that_only_encrypts_relies_on_a_login() {
        let dir = tempfile::tempdir().unwrap();
        let relies_on_login = |bind: &str| {
            let options = Options::parse_from(["kv-server", "--auto-tls", "--client-bind", bind]);
            let settings = Settings::try_from(options.node).unwrap();
            let tls = settings.tls.client_port(dir.path(), "localhost").unwrap().unwrap();
            let ports = PortProtection::examine(
                &settings,
                Some(&ClientPortTls { is_self_signed: false, ..tls }),
            );
            assert_eq!(ports.warning_without_login().is_some(), ports.report()[0].relies_on_login);
            ports.warning_without_login().is_some()
        };
        assert!(relies_on_login("192.0.2.1:1") && !relies_on_login("127.0.0.1:1"));
    }
}

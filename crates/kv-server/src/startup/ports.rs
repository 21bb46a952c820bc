//! [`Ports`]: how well the two ports are protected, for the log at every start and for the metrics.

use std::net::SocketAddr;

use addresses::Address;
use kv_gateway::PortReport;
use wire_tls::{ServerTls, Step};

use crate::config::{ClientBind, ClientPortTls, LoopbackName, Settings, is_anywhere};

/// The protection of the client port and the Raft port.
#[derive(Debug)]
pub(crate) struct Ports {
    all: [Port; 2],
    /// The port that listens on loopback because of a host name.
    with_loopback_name: Option<&'static str>,
    /// What the operator should know, a sentence each.
    pub(crate) warnings: Vec<String>,
}

#[derive(Debug)]
struct Port {
    name: &'static str,
    tls: Option<ServerTls>,
    is_unprotected: bool,
    relies_on_login: bool,
}

impl Ports {
    pub(crate) fn examine(settings: &Settings, clients: Option<&ClientPortTls>) -> Self {
        let (tls, mut warnings) = (&settings.tls, Vec::new());
        let peers = tls.peers.as_ref().map(wire_tls::PeerTls::server);
        let mut check =
            |name, binds: &[SocketAddr], weakness: Option<&str>, tls: Option<&ServerTls>| {
                let exposed = binds.iter().find(|it| is_exposed(it));
                let found = exposed.zip(weakness);
                warnings.extend(
                    found.map(|(at, why)| format!("the {name} port {at} is unprotected: {why}")),
                );
                let admits_anyone = tls.is_some_and(|tls| !tls.requires_certificates());
                let relies_on_login = exposed.is_some() && weakness.is_none() && admits_anyone;
                Port { name, tls: tls.cloned(), is_unprotected: found.is_some(), relies_on_login }
            };
        // A port that is open on purpose leaves the node as unprotected as one without TLS.
        let is_open = |it: &&ClientBind| it.accepts_plaintext && it.tcp().is_some_and(is_exposed);
        let (binds, weakness): (Vec<_>, _) = match settings.client_binds.iter().find(is_open) {
            Some(open) if clients.is_some() => {
                (open.tcp().into_iter().copied().collect(), Some(OPEN))
            }
            _ => (settings.client_ports().copied().collect(), client_weakness(clients)),
        };
        let all = [
            check("client", &binds, weakness, clients.map(|it| &it.server)),
            check("raft", &[settings.raft_bind], peer_weakness(peers, tls.step), peers),
        ];
        // A node that listens everywhere does not know yet under which name it is reached.
        let problem_at =
            |tls: &ServerTls, at: &Address| tls.problem_at(at.host()).filter(|_| !is_anywhere(at));
        let problem = clients.and_then(|it| problem_at(&it.server, &settings.client_address));
        warnings.extend(problem.map(|why| format!("clients may reject this node: {why}")));
        let peers = peers.filter(|it| it.requires_certificates());
        let problem = peers.and_then(|tls| problem_at(tls, &settings.own_address()));
        warnings.extend(problem.map(|why| format!("other nodes may reject this node: {why}")));
        if let Some((clients, peers)) = clients.zip(peers)
            && tls.admits_any_peer_name
            && clients.server.shares_authority_with(peers)
        {
            warnings.push(
                "clients and nodes share an authority, so any client certificate can act as a \
                 node: use separate authorities, or add --peer-cert-allowed-cn"
                    .into(),
            );
        }

        let with_loopback_name = settings.loopback_name.as_ref().map(LoopbackName::port_name);
        Self { all, with_loopback_name, warnings }
    }

    /// Returns the warning for a node whose cluster has authentication disabled, if it needs one.
    pub(crate) fn without_login(&self) -> Option<&'static str> {
        self.all.iter().any(|port| port.relies_on_login).then_some(
            "the client port is unprotected: TLS encrypts it, but anyone who reaches it has full \
             access; run 'kv-cli auth enable', or require certificates with --trusted-ca-file",
        )
    }

    pub(crate) fn report(&self) -> Vec<PortReport> {
        let report = |port: &Port| PortReport {
            name: port.name,
            is_unprotected: port.is_unprotected,
            relies_on_login: port.relies_on_login,
            has_loopback_name: self.with_loopback_name == Some(port.name),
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
        let options = Options::parse_from(format!("kv-server {flags}").split_whitespace());
        let ports = Ports::examine(&Settings::try_from(options.node).unwrap(), None);
        let found: Vec<_> = ports.report().into_iter().filter(|it| it.is_unprotected).collect();
        assert_eq!(found.len(), ports.warnings.len(), "{:?}", ports.warnings);
        found.iter().map(|it| it.name).collect()
    }

    #[test]
    fn a_port_beyond_loopback_is_unprotected_without_verified_tls() {
        assert!(unprotected("--bind [::1]:8080").is_empty());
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
            let ports =
                Ports::examine(&settings, Some(&ClientPortTls { is_self_signed: false, ..tls }));
            assert_eq!(ports.without_login().is_some(), ports.report()[0].relies_on_login);
            ports.without_login().is_some()
        };
        assert!(relies_on_login("192.0.2.1:1") && !relies_on_login("127.0.0.1:1"));
    }
}

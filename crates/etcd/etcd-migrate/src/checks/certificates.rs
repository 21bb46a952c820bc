//! Whether the clients of the source will accept the standby's certificates.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use addresses::Address;
use kv_client::tls::{ClientTls, KeyFiles, Options};

use super::{Check, Concern, SourceView, StandbyView};
use crate::etcd::{Endpoint, load_tls};
use crate::members::{address_of, urls_of};
use crate::probe::{Prober, Sighting};
use crate::{Access, Error, Result, http2};

const TIMEOUT: Duration = Duration::from_secs(3);

/// Connects to each node of the standby like a client that has dialled a URL of the source.
pub(super) fn dial_as_clients(
    source: &SourceView,
    standby: &StandbyView,
) -> Result<Option<Concern>> {
    let mut anonymous = source.prober.clone();
    anonymous.access = Access { ca_file: anonymous.access.ca_file, ..Access::default() };
    let has_certificate = source.prober.access.cert_file.is_some();

    for url in urls_of(&source.cluster).collect::<BTreeSet<_>>() {
        if let Some(obstacle) = first_obstacle(&source.prober, url, standby)? {
            return Ok(Some(Check::Certificates.failure(format!(
                "a client that dials {url} could not use {obstacle}. Unless the clients get other \
                 addresses or certificates, each node needs the same kind of TLS as the source, \
                 with a certificate for its hosts"
            ))));
        }

        // The operator may have a certificate that the source demands of nobody.
        if has_certificate
            && let Some(obstacle) = first_obstacle(&anonymous, url, standby)?
            && matches!(anonymous.probe(url).look(), Sighting::Source { .. })
        {
            return Ok(Some(Check::Certificates.failure(format!(
                "etcd admits a client without a certificate at {url}, but such a client could not \
                 use {obstacle}. Start the nodes without --trusted-ca-file and --client-cert-auth"
            ))));
        }
    }
    Ok(None)
}

/// Describes the first node that a client of `url` could not use at any of its listeners.
fn first_obstacle(prober: &Prober, url: &str, standby: &StandbyView) -> Result<Option<String>> {
    // No gateway forwards other kinds of URLs, such as those of Unix sockets.
    let Ok(dialled) = prober.endpoint(url) else { return Ok(None) };
    let host = dialled.address.rsplit_once(':').map(|(host, _)| host);
    let tls = dialled.tls.as_ref().map(|_| load_tls(&prober.access, host)).transpose()?;
    let look_at = |address| prober.look_at(Endpoint { address, tls: tls.clone() });

    for node in standby.addresses() {
        let sighting = look_at(node.clone());
        let mut others = other_listeners(node, standby).into_iter();
        if sighting != Sighting::Standby && !others.any(|it| look_at(it) == Sighting::Standby) {
            return Ok(Some(format!("the standby's node at {node}: {sighting}")));
        }
    }
    Ok(None)
}

/// Like etcd, a node can have listeners with and without TLS.
fn other_listeners(node: &String, standby: &StandbyView) -> Vec<String> {
    let listeners = standby.report_of(node).into_iter().flat_map(|it| &it.client_listeners);
    let addresses = listeners.filter_map(|listener| route_to(&listener.address, node));
    addresses.filter(|address| address != node).collect()
}

/// Returns the address at which this process reaches a listener of the node at `advertised`.
fn route_to(listener: &str, advertised: &str) -> Option<String> {
    let listener: SocketAddr = listener.parse().ok()?;
    let (host, _) = advertised.rsplit_once(':')?;
    if listener.ip().is_unspecified() {
        return Some(format!("{host}:{}", listener.port()));
    }

    // The loopback address of another machine would lead to a node on this one.
    let is_local = host == "localhost"
        || advertised.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback());
    (is_local || !listener.ip().is_loopback()).then(|| listener.to_string())
}

/// A certificate names what clients may dial, such as a balancer or a Kubernetes Service.
pub(super) fn unadvertised_names(source: &SourceView, standby: &StandbyView) -> Vec<Concern> {
    let advertised = hosts_with_tls(urls_of(&source.cluster));
    let names = &source.certificate_names() - &advertised;

    let describe = |(node, lacking)| {
        Check::Certificates.warning(format!(
            "etcd's certificates cover {lacking}, but that of the standby's node at {node} does \
             not: issue a new one if a client dials such a name"
        ))
    };
    lacking_names(&names, standby).into_iter().map(describe).collect()
}

/// What [`dial_as_clients`] can tell without the credentials for the source.
pub(super) fn advertised_names(standby: &StandbyView) -> Vec<Concern> {
    let names = hosts_with_tls(urls_of(&standby.state.source));

    let describe = |(node, lacking)| {
        Check::Certificates.failure(format!(
            "clients reach the source with TLS at {lacking}, but the standby's node at {node} has \
             no certificate for that: issue one"
        ))
    };
    lacking_names(&names, standby).into_iter().map(describe).collect()
}

fn hosts_with_tls<'a>(urls: impl Iterator<Item = &'a String>) -> BTreeSet<String> {
    let addresses =
        urls.filter(|url| url.starts_with("https://")).filter_map(|url| address_of(url));
    let host_of = |address: Address| address.host().trim_matches(['[', ']']).to_owned();
    addresses.map(host_of).collect()
}

/// Returns each node whose certificate does not cover all `names`, with a list of the others.
fn lacking_names<'a>(
    names: &BTreeSet<String>,
    standby: &'a StandbyView,
) -> Vec<(&'a String, String)> {
    if names.is_empty() {
        return Vec::new();
    }

    // A node logs the handshake of a client without a certificate as a failure.
    let own_tls = standby.client.config().tls;
    let has_tls = own_tls.is_some();
    let Some(tls) = own_tls.or_else(|| probe_tls(&Access::default(), b"h2").ok()) else {
        return Vec::new();
    };

    let mut nodes = Vec::new();
    for node in standby.addresses() {
        let mut addresses = vec![node.clone()];
        addresses.extend(other_listeners(node, standby));

        let presented = match addresses.iter().find_map(|it| presented_names(it, &tls).ok()) {
            Some(presented) => presented,
            None if !has_tls && http2::connect(node, TIMEOUT).is_ok() => Vec::new(),
            // That says nothing about the names.
            None => continue,
        };

        let is_lacking = |name: &&str| !presented.iter().any(|pattern| covers(pattern, name));
        let lacking: Vec<_> = names.iter().map(String::as_str).filter(is_lacking).collect();
        if !lacking.is_empty() {
            nodes.push((node, lacking.join(", ")));
        }
    }
    nodes
}

/// A wildcard stands for exactly one label (RFC 9525, 6.3).
fn covers(pattern: &str, name: &str) -> bool {
    match (pattern.strip_prefix("*."), name.split_once('.')) {
        (Some(domain), Some((_, parent))) => domain.eq_ignore_ascii_case(parent),
        _ => pattern.eq_ignore_ascii_case(name),
    }
}

/// Returns the names in the certificate of the server at `address`.
pub(super) fn presented_names(address: &str, tls: &ClientTls) -> io::Result<Vec<String>> {
    let socket = http2::connect(address, TIMEOUT)?;
    Ok(tls.connect(socket, address, TIMEOUT)?.peer_hosts())
}

/// Returns TLS with the certificate of `access`. A probe sends no secret, so it need not verify the
/// server.
pub(super) fn probe_tls(access: &Access, protocol: &[u8]) -> Result<ClientTls> {
    let mut options = Options::default();
    let key_of = |cert| KeyFiles::new(cert, access.key_file.as_ref().unwrap_or(cert));
    options.identity = access.cert_file.as_ref().map(key_of);
    options.insecure_skip_verify = true;
    options.alpn_protocols = vec![protocol.to_vec()];

    ClientTls::load(options).map_err(|why| Error::Usage(why.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_covers_one_label() {
        assert!(covers("Etcd.example", "etcd.EXAMPLE"));
        assert!(covers("*.etcd.svc", "m1.etcd.svc"));
        assert!(covers("*.etcd.svc", "*.etcd.svc"));

        assert!(!covers("*.etcd.svc", "etcd.svc"));
        assert!(!covers("*.svc", "m1.etcd.svc"));
        assert!(!covers("m1.etcd.svc", "*.etcd.svc"));
    }

    #[test]
    fn a_listener_is_dialled_only_where_it_cannot_be_another_nodes() {
        let route = |listener, advertised| route_to(listener, advertised).unwrap_or_default();

        assert_eq!(route("0.0.0.0:2378", "db2:2379"), "db2:2378");
        assert_eq!(route("10.0.1.2:2378", "10.0.0.2:2379"), "10.0.1.2:2378");
        assert_eq!(route("127.0.0.1:2378", "127.0.0.1:2379"), "127.0.0.1:2378");

        assert_eq!(route("127.0.0.1:2379", "10.0.0.2:2379"), "");
        assert_eq!(route("[::1]:2379", "db2:2379"), "");
        assert_eq!(route("unix:/run/kv", "db2:2379"), "");
    }

    #[test]
    fn hosts_are_written_as_in_a_certificate() {
        let urls = ["https://[::1]:2379", "https://db:2379/", "http://plain:2379", "unixs://a:0"];
        let hosts = hosts_with_tls(urls.map(String::from).iter());
        assert_eq!(Vec::from_iter(hosts), ["::1", "db"]);
    }
}

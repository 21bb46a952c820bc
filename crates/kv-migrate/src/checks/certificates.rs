//! Whether the clients of the source will accept the standby's certificates.

use std::collections::BTreeSet;
use std::time::Duration;

use addresses::Address;
use kv_client::tls::{ClientTls, KeyFiles, Options};

use super::{Check, Concern, SourceView, StandbyView};
use crate::etcd::{Endpoint, load_tls};
use crate::members::{address_of, urls_of};
use crate::probe::Sighting;
use crate::{Access, Error, Result, http2};

const TIMEOUT: Duration = Duration::from_secs(3);

/// Connects to each node of the standby like a client that has dialled a URL of the source.
pub(super) fn dial_as_clients(
    source: &SourceView,
    standby: &StandbyView,
) -> Result<Option<Concern>> {
    let prober = &source.prober;
    for url in urls_of(&source.cluster).collect::<BTreeSet<_>>() {
        // No gateway forwards other kinds of URLs, such as those of Unix sockets.
        let Ok(dialled) = prober.endpoint(url) else { continue };
        let host = dialled.address.rsplit_once(':').map(|(host, _)| host);
        let tls = dialled.tls.as_ref().map(|_| load_tls(&prober.access, host)).transpose()?;

        for node in standby.addresses() {
            let sighting = prober.look_at(Endpoint { address: node.clone(), tls: tls.clone() });
            if sighting != Sighting::Standby {
                return Ok(Some(Check::Certificates.failure(format!(
                    "a client that dials {url} could not use the standby's node at {node}: \
                     {sighting}. Unless the clients get other addresses or certificates, each node \
                     needs the same kind of TLS as the source, with a certificate for its hosts"
                ))));
            }
        }
    }
    Ok(None)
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
    let tls = standby.client.config().tls;
    let Some(tls) = tls.or_else(|| probe_tls(&Access::default(), b"h2").ok()) else {
        return Vec::new();
    };

    let mut nodes = Vec::new();
    for node in standby.addresses() {
        let presented = presented_names(node, &tls).unwrap_or_default();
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

/// Returns the names in the certificate of the server at `address`, if that completes a handshake.
pub(super) fn presented_names(address: &str, tls: &ClientTls) -> Option<Vec<String>> {
    let socket = http2::connect(address, TIMEOUT).ok()?;
    Some(tls.connect(socket, address, TIMEOUT).ok()?.peer_hosts())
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
    fn hosts_are_written_as_in_a_certificate() {
        let urls = ["https://[::1]:2379", "https://db:2379/", "http://plain:2379", "unixs://a:0"];
        let hosts = hosts_with_tls(urls.map(String::from).iter());
        assert_eq!(Vec::from_iter(hosts), ["::1", "db"]);
    }
}

//! Checks that a standby admits no caller that its source rejects.
//!
//! Users are mirrored, but TLS is a matter of each node's flags. There are two kinds of evidence:
//!
//! 1. *Probes* show the advertised client addresses as a client without a certificate sees them.
//! 2. The nodes report all their *listeners*.
//!
//! A member that is down passes until the next check. Firewalls and the choice of CAs are not
//! examined.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use etcd_messages::RangeResponse;
use kv_client::kv_proto::standby::{Exposure, Listener, Notes, Phase, Problem, Protection};
use kv_client::tls::{ClientTls, Options};
use kv_client::{Client, Config};

use crate::error::{Error, Result};
use crate::etcd::{self, Etcd};
use crate::grpc::{Channel, Status};
use crate::http1;
use crate::nodes::{self, Node};
use crate::plaintext::{self, Plaintext};

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The time between two [inspections](inspect) of a mirror.
pub(crate) const INSPECTION_INTERVAL: Duration = Duration::from_secs(30);

/// Leaves the next inspection time for its probes.
const WAIVER_PATIENCE: Duration = INSPECTION_INTERVAL.saturating_add(Duration::from_secs(10));
const WAIVER_POLL_INTERVAL: Duration = Duration::from_millis(250);

const CLIENT_REMEDY: &str = "on every client listener of every node";
const RAFT_REMEDY: &str = "with --peer-cert-file, --peer-key-file and --peer-trusted-ca-file";

/// Returns a sentence for each listener of the standby that is more open than the source, unless
/// the standby's mirror runs with `--allow-more-open`. Changes nothing.
pub fn find(source: &mut Etcd, standby: &mut Client) -> Result<Vec<String>> {
    let nodes = nodes::ask(standby, Notes::default())?;
    if nodes.iter().any(|node| node.report.notes.exposure == Some(Exposure::Allowed)) {
        return Ok(Vec::new());
    }
    find_all(source, standby, &nodes)
}

/// Waits until a node knows whether the mirror runs with `--allow-more-open`, which a node forgets
/// at a restart. Gives up if no mirror tells them.
pub(crate) fn wait_for_waiver(standby: &mut Client, phase: Phase) -> Result<()> {
    // During a switch, the mirror inspects nothing, and the source's writers are waiting.
    let patience = if phase == Phase::Mirroring { WAIVER_PATIENCE } else { Duration::ZERO };

    let began = Instant::now();
    loop {
        let nodes = nodes::ask(standby, Notes::default())?;
        let is_known = nodes.iter().any(|node| node.report.notes.exposure.is_some());
        if is_known || began.elapsed() >= patience {
            return Ok(());
        }
        thread::sleep(WAIVER_POLL_INTERVAL);
    }
}

fn find_all(source: &mut Etcd, standby: &mut Client, nodes: &[Node]) -> Result<Vec<String>> {
    let mut found = probe(source, standby)?;
    let required = Required::of(source, standby, nodes)?;

    // A probe and a report can show the same listener, in the same words.
    for sentence in nodes.iter().flat_map(|node| required.exposures(node)) {
        if !found.contains(&sentence) {
            found.push(sentence);
        }
    }
    Ok(found)
}

/// Fails if a cluster is too open to become a standby.
pub(crate) fn check_new(source: &mut Etcd, standby: &mut Client) -> Result<()> {
    let nodes = nodes::ask(standby, Notes::default())?;
    expect_none(&find_all(source, standby, &nodes)?)
}

/// Fails if a standby is too open for its mirror to go on. The nodes then raise an alert.
pub(crate) fn check_running(source: &mut Etcd, standby: &mut Client) -> Result<()> {
    inspect(source, standby, Notes::default(), false)?;
    expect_none(&probe(source, standby)?)
}

fn expect_none(found: &[String]) -> Result<()> {
    if found.is_empty() {
        return Ok(());
    }
    Err(Error::Source(Problem::MoreOpen, found.join("; ")))
}

/// Tells each node whether it is exposed, and what it has missed or forgotten of all notes. Returns
/// those notes, or fails if a node is exposed.
pub(crate) fn inspect(
    source: &mut Etcd,
    standby: &mut Client,
    known: Notes,
    is_allowed: bool,
) -> Result<Notes> {
    let nodes = nodes::ask(standby, known)?;
    let required = if is_allowed { None } else { Some(Required::of(source, standby, &nodes)?) };

    let merged = nodes::merged_notes(&nodes);
    let mut found = Vec::new();
    for node in &nodes {
        let exposures = required.map(|required| required.exposures(node));
        let mut news = merged;
        news.exposure = Some(match exposures.as_deref() {
            None => Exposure::Allowed,
            Some([]) => Exposure::Closed,
            Some(_) => Exposure::MoreOpen,
        });

        if news != node.report.notes {
            standby.standby_node(&node.address, news)?;
        }
        found.extend(exposures.into_iter().flatten());
    }
    expect_none(&found).map(|()| merged)
}

/// What the standby's listeners must require.
#[derive(Clone, Copy, Default)]
struct Required {
    clients: Protection,
    /// For the client listeners that only the node's own machine can reach.
    local_clients: Protection,
    raft: Protection,
}

impl Required {
    /// etcd logs each probe that it rejects, so there is none that these nodes do not call for.
    fn of(source: &mut Etcd, standby: &mut Client, nodes: &[Node]) -> Result<Self> {
        let reports = nodes.iter().map(|node| &node.report);
        let client_listeners = reports.clone().flat_map(|report| &report.client_listeners);
        let weakest_client = weakest(client_listeners);
        let weakest_raft = weakest(reports.map(|report| &report.raft_listener));

        let mut peers = Protection::Plaintext;
        if weakest_raft < Protection::Certificate {
            peers = peer_protection(source)?;
        }

        // A login that only the standby has is as good a barrier as a certificate.
        let has_login = source.auth_version()?.is_enabled;
        let has_own_login = !has_login && standby.auth_status()?.is_enabled;
        let is_client_in_doubt = weakest_client < Protection::Certificate && !has_own_login;

        let plaintext = Plaintext::of(source)?;
        let mut clients = Protection::Tls;
        if plaintext == Plaintext::Anywhere {
            clients = Protection::Plaintext;
        } else if (is_client_in_doubt || weakest_raft < peers) && requires_certificate(source)? {
            clients = Protection::Certificate;
        }

        // The Raft port reveals all data without a login. That matters only as far as both of the
        // source's ports keep a stranger out.
        let raft = if has_login { peers } else { peers.min(clients) };
        let clients = if has_own_login { clients.min(Protection::Tls) } else { clients };
        let local_clients =
            if plaintext == Plaintext::Local { Protection::Plaintext } else { clients };
        Ok(Self { clients, local_clients, raft })
    }

    fn exposures(self, node: &Node) -> Vec<String> {
        let mut found = Vec::new();
        for Listener { address, protection, .. } in &node.report.client_listeners {
            let required =
                if plaintext::is_local(address) { self.local_clients } else { self.clients };
            if *protection >= required {
                continue;
            }

            let listener = format!("the listener {address} of node {}", node.id);
            found.push(if *address == node.address {
                sentence(*protection, &format!("the node at {address}"), CLIENT_REMEDY)
            } else if *protection == Protection::Plaintext {
                plaintext_sentence(&listener)
            } else {
                sentence(*protection, &listener, CLIENT_REMEDY)
            });
        }

        let Listener { address, protection, .. } = &node.report.raft_listener;
        if *protection < self.raft {
            let place = format!("the Raft port {address} of node {}", node.id);
            found.push(sentence(*protection, &place, RAFT_REMEDY));
        }
        found
    }
}

fn weakest<'a>(listeners: impl Iterator<Item = &'a Listener>) -> Protection {
    listeners.map(|listener| listener.protection).min().unwrap_or(Protection::Certificate)
}

fn sentence(found: Protection, place: &str, remedy: &str) -> String {
    let lack = if found == Protection::Plaintext { "TLS" } else { "a client certificate" };
    format!(
        "etcd requires {lack}, but {place} does not, so the standby exposes etcd's data: require \
         {lack} {remedy}, or start the mirror with --allow-more-open"
    )
}

fn plaintext_sentence(listener: &str) -> String {
    format!(
        "etcd requires TLS, but {listener} does not, so the standby exposes etcd's data: the safe \
         remedy is to remove that listener. If etcd has one like it, that cannot be seen unless it \
         is advertised or on etcd's command line. The mirror's --allow-more-open accepts it, but \
         also an open Raft port"
    )
}

fn has_plaintext_endpoint(source: &Etcd) -> bool {
    source.endpoints().iter().any(|endpoint| endpoint.tls.is_none())
}

/// Returns what the source's weakest peer port requires. One that cannot be reached counts as
/// requiring a certificate.
fn peer_protection(source: &mut Etcd) -> Result<Protection> {
    let urls = source.peer_urls()?;
    let addresses = urls.iter().map(|(_, url)| url.strip_prefix("https://"));
    let Some(addresses) = addresses.collect::<Option<Vec<_>>>() else {
        return Ok(Protection::Plaintext);
    };

    // With TLS 1.3, only a response shows that the handshake has succeeded.
    let tls = anonymous_tls(&[])?;
    let is_open = addresses.into_iter().any(|address| {
        http1::get(address.trim_end_matches('/'), Some(&tls), "/version", PROBE_TIMEOUT).is_ok()
    });
    Ok(if is_open { Protection::Tls } else { Protection::Certificate })
}

/// Connects to the standby's client addresses without a certificate.
fn probe(source: &mut Etcd, standby: &mut Client) -> Result<Vec<String>> {
    if has_plaintext_endpoint(source) {
        return Ok(Vec::new());
    }

    let has_own_login = !source.auth_version()?.is_enabled && standby.auth_status()?.is_enabled;
    let needs_certificate = !has_own_login && requires_certificate(source)?;

    let members = standby.cluster_status()?.nodes.into_iter();
    let mut addresses: BTreeSet<_> = members.filter_map(|row| row.member.client_address).collect();
    addresses.extend(standby.endpoints().all().iter().cloned());

    let mut found = Vec::new();
    for address in &addresses {
        let protection = if admits(address, None)? {
            Protection::Plaintext
        } else if needs_certificate && admits(address, Some(anonymous_tls(&[])?))? {
            Protection::Tls
        } else {
            continue;
        };
        found.push(sentence(protection, &format!("the node at {address}"), CLIENT_REMEDY));
    }
    Ok(found)
}

/// Returns whether this connected client must have presented a certificate.
pub(crate) fn has_certificate(client: &Client) -> Result<bool> {
    let address = client.endpoints().current();
    Ok(client.config().tls.is_some() && !admits(address, Some(anonymous_tls(&[])?))?)
}

fn requires_certificate(source: &Etcd) -> Result<bool> {
    if source.access().cert_file.is_none() {
        return Ok(false);
    }

    let tls = anonymous_tls(&[b"h2".to_vec()])?;
    let responds = |address| {
        let Ok(channel) = Channel::open(address, Some(&tls), PROBE_TIMEOUT) else { return false };
        let response = channel.call::<RangeResponse>("KV/Range", None, &etcd::probe_request(0));
        !response.is_err_and(|status| status.code == Status::UNAVAILABLE)
    };
    Ok(!source.endpoints().iter().any(|endpoint| responds(&endpoint.address)))
}

/// Returns whether a node serves such a connection, or would after a login.
fn admits(address: &str, tls: Option<ClientTls>) -> Result<bool> {
    let mut config = Config::default().with_timeout(PROBE_TIMEOUT);
    config.tls = tls;

    Ok(match Client::with_config([address], config)?.status(address) {
        Ok(_) => true,
        Err(error) => error.rpc_error().is_some_and(|error| error.is_denial()),
    })
}

/// A probe sends no secret, so it need not verify the server.
fn anonymous_tls(protocols: &[Vec<u8>]) -> Result<ClientTls> {
    let mut options = Options::default();
    options.insecure_skip_verify = true;
    options.alpn_protocols = protocols.to_vec();
    ClientTls::load(options).map_err(|why| Error::other(why.to_string()))
}

#[cfg(test)]
mod tests {
    use kv_client::kv_proto::standby::StandbyNode;

    use super::*;

    #[test]
    fn local_plaintext_excuses_only_local_client_listeners() {
        let plain = |address: &str| Listener::new(address.into(), Protection::Plaintext);
        let mut report = StandbyNode::default();
        report.client_listeners = ["127.0.0.1:1", "unix:/a", "0.0.0.0:2"].map(plain).into();
        report.raft_listener = plain("127.0.0.1:3");

        let tls = Protection::Tls;
        let required = Required { clients: tls, local_clients: Protection::Plaintext, raft: tls };
        let found = required.exposures(&Node { id: 1, address: "db:4".into(), report });
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].contains("0.0.0.0:2") && found[1].contains("Raft port 127.0.0.1:3"));
    }
}

//! Checks that a standby admits no client that its source rejects.
//!
//! Users are mirrored, but TLS is a matter of each node's flags. So both sides are probed as a
//! client without a certificate would see them. A member that is down passes until the next check,
//! and firewalls and the choice of CAs are not examined.

use std::collections::BTreeSet;
use std::time::Duration;

use etcd_messages::RangeResponse;
use kv_client::kv_proto::standby::Problem;
use kv_client::tls::{ClientTls, Options};
use kv_client::{Client, Config};

use crate::error::{Error, Result};
use crate::etcd::{self, Etcd};
use crate::grpc::{Channel, Status};

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) fn check(source: &mut Etcd, standby: &mut Client) -> Result<()> {
    if source.endpoints().iter().any(|endpoint| endpoint.tls.is_none()) {
        return Ok(());
    }

    // A login that only the standby has is as good a barrier as a certificate.
    let has_own_login = !source.auth_version()?.is_enabled && standby.auth_status()?.is_enabled;
    let needs_certificate = !has_own_login && requires_certificate(source)?;

    let members = standby.cluster_status()?.nodes.into_iter();
    let mut addresses: BTreeSet<_> = members.filter_map(|row| row.member.client_address).collect();
    addresses.extend(standby.endpoints().all().iter().cloned());

    for address in &addresses {
        let lack = if admits(address, None)? {
            "TLS"
        } else if needs_certificate && admits(address, Some(anonymous_tls(&[])?))? {
            "a client certificate"
        } else {
            continue;
        };

        let message = format!(
            "etcd requires {lack}, but the node at {address} does not, so the standby would expose \
             etcd's data: require {lack} on every node, or add --allow-more-open"
        );
        return Err(Error::Source(Problem::MoreOpen, message));
    }
    Ok(())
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

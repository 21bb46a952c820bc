//! Whether the applications will still get in.

use std::time::Duration;

use etcd_messages::{RangeRequest, RangeResponse};
use kv_client::tls::{self, ClientTls};

use super::certificates::probe_tls;
use super::{Check, Concern, SourceView, StandbyView};
use crate::Result;
use crate::etcd::probe_request;
use crate::grpc::Channel;

const TIMEOUT: Duration = Duration::from_secs(5);

const NO_USER: &str = "the certificate of --etcd-cert names no user, so it cannot show whether \
    logins by certificate keep working: repeat the checks with an application's certificate";

/// Whom a server takes a client for that has only its certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Identity {
    Nobody,
    /// A user who may not read the key of the probe.
    User,
    PermittedUser,
}

pub(super) fn required_login(standby: &StandbyView) -> Option<Concern> {
    let why = "the standby requires a login and the source does not, so a switch locks out the \
               applications that have no user: run 'kv-cli auth disable'";
    let is_new = standby.requires_login && !standby.state.source_auth.is_enabled;
    is_new.then(|| Check::Logins.failure(why))
}

/// Presents the certificate of `--etcd-cert` to both sides, without a password.
pub(super) fn compare_identities(
    source: &SourceView,
    standby: &mut StandbyView,
) -> Result<Vec<Concern>> {
    let access = &source.prober.access;
    let Some(file) = access.cert_file.as_ref().filter(|_| standby.state.source_auth.is_enabled)
    else {
        return Ok(Vec::new());
    };

    let tls = probe_tls(access, b"h2")?;
    let with_tls: Vec<_> = source.endpoints.iter().filter(|it| it.tls.is_some()).collect();
    // Each member has its own flags, and applications can rely on the most generous one.
    let Some(expected) = with_tls.iter().filter_map(|it| identity_at(&it.address, &tls)).max()
    else {
        return Ok(with_tls.first().map(|_| no_response("etcd")).into_iter().collect());
    };

    let summary = text_file::read(file).ok().and_then(|pem| tls::summary(&pem));
    let name = summary.and_then(|summary| summary.subject).unwrap_or_default();
    let is_user = standby.client.users()?.contains(&name);

    let mut concerns = Vec::new();
    for node in standby.addresses() {
        let takes_logins = standby.report_of(node).map(|report| report.has_certificate_logins);
        let found = match takes_logins {
            _ if is_user => identity_at(node, &tls),
            Some(true) if name.is_empty() => continue,
            Some(takes_logins) if !name.is_empty() => Some(stranger_in_etcd(takes_logins)),
            _ => return Ok(vec![Check::Logins.warning(NO_USER)]),
        };

        concerns.extend(match found {
            Some(found) => difference(&name, expected, found, node),
            None => Some(no_response(&format!("the standby's node at {node}"))),
        });
    }
    Ok(concerns)
}

fn no_response(server: &str) -> Concern {
    Check::Logins.warning(format!(
        "{server} has not responded to the certificate of --etcd-cert, so logins by certificate \
         were not compared"
    ))
}

/// Whom etcd takes a name that is no user's for. A node always says nobody, so asking it would not
/// show its option.
fn stranger_in_etcd(takes_logins: bool) -> Identity {
    if takes_logins { Identity::User } else { Identity::Nobody }
}

fn difference(name: &str, expected: Identity, found: Identity, node: &str) -> Option<Concern> {
    Some(match (expected, found) {
        _ if expected == found => return None,
        (_, Identity::Nobody) => Check::Logins.failure(format!(
            "etcd takes the certificate of {name:?} for a login, but the standby's node at {node} \
             does not, so a switch locks out every user without a password: start that node with \
             --client-cert-auth"
        )),
        (Identity::Nobody, _) => Check::Logins.failure(format!(
            "the standby's node at {node} takes the certificate of {name:?} for a login, and etcd \
             does not: remove --client-cert-auth, unless each certificate may act as the user of \
             its Common Name"
        )),
        _ => Check::Logins.failure(format!(
            "the certificate of {name:?} has other permissions at the standby's node at {node} \
             than in etcd: change mirrored users and roles only in etcd, where any change makes \
             the mirror copy them again"
        )),
    })
}

fn identity_at(address: &str, tls: &ClientTls) -> Option<Identity> {
    let channel = Channel::open(address, Some(tls), TIMEOUT).ok()?;
    let request = RangeRequest { serializable: true, ..probe_request(0) };

    match channel.call::<RangeResponse>("KV/Range", None, &request) {
        Ok(_) => Some(Identity::PermittedUser),
        Err(status) if status.message.ends_with("permission denied") => Some(Identity::User),
        Err(status) if status.message.ends_with("user name is empty") => Some(Identity::Nobody),
        Err(_) => None,
    }
}

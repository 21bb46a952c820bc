//! `cert`, and its subcommand `check`, which says without a connection whether servers and clients
//! can use a certificate.
//!
//! The *keyring* holds the certificate authorities of a secure cluster, with their private keys.

use std::io::{self, Write};

use kv_client::Client;
use kv_client::tls::{self, Inspection};
use kv_connect::tls::TlsArgs;
use serde_json::json;

use super::keyring;
use crate::args::commands::{CertAction, CertCheckArgs, CertUse};
use crate::escape;
use crate::failure::Failure;
use crate::output::{self, Format, written};

pub(crate) fn run(
    action: &CertAction,
    files: &TlsArgs,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let report = match action {
        CertAction::Check(args) => return check(args, files, format, out),
        CertAction::Client { name, out, valid_for } => {
            keyring::issue(name, out.as_deref(), *valid_for, client)
        }
        CertAction::Renew => return keyring::renew(files, client)?.print(format, out),
        CertAction::List => return keyring::list(client, format, out),
        CertAction::Revoke { certificate: Some(which), force, .. } => {
            keyring::revoke(which, *force, client)
        }
        CertAction::Revoke { holder, .. } => {
            keyring::revoke_all_of(holder.as_deref().unwrap_or_default(), client)
        }
        CertAction::Rotate { finish: false, .. } => keyring::rotate(client),
        CertAction::Rotate { finish: true, force } => {
            keyring::finish_rotation(files, *force, client)
        }
        CertAction::Status => keyring::status(client),
    };
    report.map_err(keyring::explain_denial)?.print(format, out)
}

/// Fails if the certificate is unfit for the requested use, or for every use.
fn check(
    CertCheckArgs { file, host, usage }: &CertCheckArgs,
    files: &TlsArgs,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let key = files.cert_key.as_deref();
    let ca_file = files.cacert.as_deref();
    let inspection = tls::inspect(file, key, ca_file, host.as_deref())
        .map_err(|why| Failure::Usage(why.to_string()))?;
    written(print(&inspection, format, out))?;

    let is_server = inspection.server_problem.is_none();
    let is_client = inspection.client_problem.is_none();
    let implied_usage = host.is_some().then_some(CertUse::Server);
    let (is_fit, what) = match usage.or(implied_usage) {
        Some(CertUse::Server) => (is_server, "a server"),
        Some(CertUse::Client) => (is_client, "a client"),
        Some(CertUse::Peer) => (is_server && is_client, "a node, which is both server and client"),
        None => (is_server || is_client, "a server or a client"),
    };

    if !is_fit {
        return Err(Failure::Unhealthy(format!("{} cannot be used by {what}", file.display())));
    }
    Ok(())
}

fn print(inspection: &Inspection, format: Format, out: &mut impl Write) -> io::Result<()> {
    let Inspection { common_name, issuer, hosts, not_after, is_authority, .. } = inspection;
    if format == Format::Json {
        let report = json!({
            "common_name": common_name,
            "issuer": issuer,
            "serial": inspection.serial,
            "hosts": hosts,
            "not_after": not_after,
            "is_authority": is_authority,
            "server_problem": inspection.server_problem,
            "client_problem": inspection.client_problem,
        });
        return output::json(out, &report);
    }

    let hosts = hosts.join(", ");
    let lines = [
        ("common name", common_name.as_deref().unwrap_or("none")),
        ("issuer", issuer.as_deref().unwrap_or("no common name")),
        ("serial", &inspection.serial),
        ("hosts", if hosts.is_empty() { "none" } else { &hosts }),
        ("valid until", not_after),
        ("as a server", inspection.server_problem.as_deref().unwrap_or("ok")),
        ("as a client", inspection.client_problem.as_deref().unwrap_or("ok")),
    ];

    for (name, value) in lines {
        let value = escape::visible(value.as_bytes());
        writeln!(out, "{:13}{value}", format!("{name}:"))?;
    }
    Ok(())
}

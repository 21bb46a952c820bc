//! `cert`, and its subcommand `check`, which says without a connection whether servers and clients
//! can use a certificate.

use std::io::{self, Write};

use kv_client::Client;
use kv_client::tls::{self, Inspection};
use serde_json::json;

use super::keyring;
use kv_connect::tls::TlsArgs;

use crate::args::commands::{CertAction, CertCheckArgs, CertUse};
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
        CertAction::Client { name, out } => keyring::client(name, out.as_deref(), client),
        CertAction::List => return keyring::list(client, format, out),
        CertAction::Revoke { certificate: Some(which), .. } => keyring::revoke(which, client),
        CertAction::Revoke { holder, .. } => {
            keyring::revoke_all_of(holder.as_deref().unwrap_or_default(), client)
        }
        CertAction::Rotate { finish: false } => keyring::rotate(client),
        CertAction::Rotate { finish: true } => keyring::finish_rotation(files, client),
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
    let (key, authorities) = (files.cert_key.as_deref(), files.cacert.as_deref());
    let found = tls::inspect(file, key, authorities, host.as_deref());
    let found = found.map_err(|why| Failure::Usage(why.to_string()))?;
    written(print(&found, format, out))?;
    let (is_server, is_client) = (found.server_problem.is_none(), found.client_problem.is_none());
    let (is_fit, what) = match usage.or(host.is_some().then_some(CertUse::Server)) {
        Some(CertUse::Server) => (is_server, "a server"),
        Some(CertUse::Client) => (is_client, "a client"),
        Some(CertUse::Peer) => (is_server && is_client, "a node, which is both server and client"),
        None => (is_server || is_client, "a server or a client"),
    };
    let unfit = || Failure::Unhealthy(format!("{} cannot be used by {what}", file.display()));
    if is_fit { Ok(()) } else { Err(unfit()) }
}

fn print(found: &Inspection, format: Format, out: &mut impl Write) -> io::Result<()> {
    let Inspection { common_name, issuer, hosts, not_after, is_authority, .. } = found;
    if format == Format::Json {
        let report = json!({
            "common_name": common_name,
            "issuer": issuer,
            "serial": found.serial,
            "hosts": hosts,
            "not_after": not_after,
            "is_authority": is_authority,
            "server_problem": found.server_problem,
            "client_problem": found.client_problem,
        });
        return output::json(out, &report);
    }
    let hosts = Some(hosts.join(", ")).filter(|hosts| !hosts.is_empty());
    for (name, value, otherwise) in [
        ("common name", common_name, "none"),
        ("issuer", issuer, "no common name"),
        ("serial", &Some(found.serial.clone()), ""),
        ("hosts", &hosts, "none"),
        ("valid until", &Some(not_after.clone()), ""),
        ("as a server", &found.server_problem, "ok"),
        ("as a client", &found.client_problem, "ok"),
    ] {
        let value = crate::escape::visible(value.as_deref().unwrap_or(otherwise).as_bytes());
        writeln!(out, "{:13}{value}", format!("{name}:"))?;
    }
    Ok(())
}

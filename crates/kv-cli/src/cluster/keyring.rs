//! `join-token`, and the subcommands of `cert` for a cluster that issues its own certificates.

use std::fs::DirBuilder;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use durable_fs::{AtomicWrite, path_error};
use kv_client::kv_proto::certificates::{
    CertificateList, ListedCertificate, RENEWAL_WARNING_SECONDS,
};
use kv_client::kv_proto::keyring::{KeyringCommand, KeyringStatus, Stage};
use kv_client::kv_proto::{Member, RpcError};
use kv_client::{Client, tls};
use kv_connect::tls::{CA_FILE, ENDPOINTS_FILE, IDENTITY_FILE, TlsArgs};
use serde_json::{Value, json};

use crate::escape;
use crate::failure::Failure;
use crate::output::{self, Format, written};

/// The pause between two looks at a rotation.
const PAUSE: Duration = Duration::from_millis(50);

/// A result as text and as JSON.
pub(crate) struct Report(String, Value);

impl Report {
    pub(crate) fn print(&self, format: Format, out: &mut impl Write) -> Result<(), Failure> {
        let Self(text, value) = self;
        written(if format == Format::Json {
            output::json(out, value)
        } else {
            writeln!(out, "{text}")
        })
    }
}

/// Creates a token. It is all of the output, so that a script can pass it on.
pub(crate) fn join_token(client: &mut Client) -> Result<Report, Failure> {
    let token = client.join_token().map_err(|error| explain_denial(error.into()))?;
    Ok(Report(token.expose().into(), json!({ "token": token.expose() })))
}

/// Adds the reason for a denial, which surprises in a cluster without authentication.
pub(super) fn explain_denial(failure: Failure) -> Failure {
    match &failure {
        Failure::Client(error) | Failure::Write(error)
            if error.rpc_error() == Some(RpcError::NotPermitted) =>
        {
            let remedy = "this needs the role root, even while authentication is disabled: use \
                          --credentials with the directory credentials of a node";
            Failure::Partial(Box::new(failure), remedy.into())
        }
        _ => failure,
    }
}

/// Issues a certificate, and writes a directory for `--credentials`.
pub(super) fn client(
    user: &str,
    dir: Option<&Path>,
    client: &mut Client,
) -> Result<Report, Failure> {
    let is_plain = !user.contains('/') && !user.starts_with('.');
    let dir = dir.or(is_plain.then_some(Path::new(user))).ok_or_else(|| {
        Failure::Usage(format!("{user:?} is no name for a directory: specify one with --out"))
    })?;
    let issued = client.issue_certificate(user)?;
    // Its own addresses come first: they work from here, and the advertised ones may not.
    let mut addresses = client.endpoints().all().to_vec();
    let members = members(client)?;
    if members.len() == 1 {
        let file = dir.join(ENDPOINTS_FILE);
        output::note(&format!("when more nodes join, add their addresses to {}", file.display()));
    }
    for advertised in members.into_iter().filter_map(|it| it.client_address) {
        if !addresses.contains(&advertised) {
            addresses.push(advertised);
        }
    }

    // The client's own list can have a wildcard too, because the client adds what nodes advertise.
    let is_anywhere = |it: &String| it.parse().is_ok_and(|it: SocketAddr| it.ip().is_unspecified());
    let (unknown, addresses): (Vec<_>, Vec<_>) = addresses.into_iter().partition(is_anywhere);
    if !unknown.is_empty() {
        let file = dir.join(ENDPOINTS_FILE);
        output::warn(&format!("a node does not know its address: add it to {}", file.display()));
    }
    let endpoints: Vec<_> = addresses.iter().map(|it| format!("https://{it}")).collect();
    let files = [
        (ENDPOINTS_FILE, &*(endpoints.join(",") + "\n")),
        (CA_FILE, &issued.authorities),
        (IDENTITY_FILE, issued.identity.expose()),
    ];

    let is_new = !dir.exists();
    write_private(dir, &files).map_err(|why| Failure::Usage(why.to_string()))?;
    if is_new && rustix::process::geteuid().is_root() {
        output::warn(&format!(
            "only root can read the files; if another user needs them, run: sudo chown -R USER: {}",
            dir.display()
        ));
    }

    let (serial, dir) = (serial_text(issued.serial), dir.display().to_string());
    let text = format!("issued the certificate {serial}; use it with: kv-cli --credentials {dir}");
    Ok(Report(text, json!({ "user": user, "serial": serial, "directory": dir })))
}

/// Replaces each file in one step, because a running client may be reloading it. Root gives the
/// files to the owner of the directory, which is usually the user of that client.
fn write_private(dir: &Path, files: &[(&str, &str)]) -> io::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(|error| path_error("create", dir, error))?;

    for (name, text) in files {
        AtomicWrite::new(dir.join(name), 0o600).owned_like_directory().write(text)?;
    }
    Ok(())
}

/// Revokes the certificate that is in a file or a directory, or has a serial number.
pub(super) fn revoke(which: &Path, client: &mut Client) -> Result<Report, Failure> {
    let serial = if which.exists() {
        let file = if which.is_dir() { which.join(IDENTITY_FILE) } else { which.into() };
        let found = inspect(&file)?;
        let ids = client.keyring_status()?.authorities;
        if ids.is_empty() {
            let why = "this cluster has no authority of its own: list the certificate in the \
                       nodes' --client-crl-file";
            return Err(Failure::Usage(why.into()));
        }
        if !ids.iter().any(|id| is_issued_by(&found, id)) || !found.hosts.is_empty() {
            let why = "is not a certificate that a current authority has issued to a user";
            return Err(Failure::Usage(format!("{} {why}", file.display())));
        }
        found.serial
    } else {
        which.to_string_lossy().replace(':', "")
    };
    let number = u64::from_str_radix(&serial, 16).ok().filter(|_| serial.len() == 16);
    let serial = number.ok_or_else(|| {
        let why = "is neither a file nor a serial number of 16 hexadecimal digits";
        Failure::Usage(format!("{} {why}", which.display()))
    })?;
    client.change_keyring(KeyringCommand::Revoke { serial }).map_err(Failure::Write)?;
    // Not an error, because some certificates are never listed.
    let lacks = |list: CertificateList| list.certificates.iter().all(|it| it.serial != serial);
    if !which.exists() && client.certificates().is_ok_and(lacks) {
        output::warn("no listed certificate has this serial number: check it for a typing error");
    }
    let serial = serial_text(serial);
    Ok(Report(format!("revoked the certificate {serial}"), json!({ "revoked": serial })))
}

pub(super) fn revoke_all_of(user: &str, client: &mut Client) -> Result<Report, Failure> {
    client
        .change_keyring(KeyringCommand::RevokeUser { name: user.into() })
        .map_err(Failure::Write)?;
    let text = format!("revoked all certificates of {}", escape::visible(user.as_bytes()));
    Ok(Report(text, json!({ "revoked_user": user })))
}

/// A line of `cert list`.
#[derive(serde::Serialize)]
struct Row<'a> {
    serial: String,
    user: &'a str,
    expires: String,
    state: &'static str,
}

pub(super) fn list(
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let list = client.certificates()?;
    if !list.is_recording {
        output::warn("no certificate is recorded until every member is upgraded");
    }
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let state = |it: &ListedCertificate| match it.expires_at.saturating_sub(now) {
        _ if it.is_revoked => "revoked",
        0 => "expired",
        _ if it.is_renewed => "renewed",
        1..RENEWAL_WARNING_SECONDS => "expiring",
        _ => "valid",
    };
    let rows = list.certificates.iter().map(|it| Row {
        serial: serial_text(it.serial),
        user: &it.user,
        expires: flags::time_text(it.expires_at),
        state: state(it),
    });
    written(if format == Format::Json {
        output::json(out, &rows.collect::<Vec<_>>())
    } else {
        let rows = rows
            .map(|it| [it.serial, escape::cell(it.user.as_bytes()), it.expires, it.state.into()]);
        output::rows(out, format, ["serial", "user", "expires", "state"], rows)
    })
}

/// Begins a rotation, and waits until every member trusts the new authority.
pub(super) fn rotate(client: &mut Client) -> Result<Report, Failure> {
    client.change_keyring(KeyringCommand::Rotate).map_err(Failure::Write)?;
    wait_for(Stage::Trusted, client)
}

/// Finishes a rotation, and waits until the old authority is dropped.
pub(super) fn finish_rotation(files: &TlsArgs, client: &mut Client) -> Result<Report, Failure> {
    let KeyringStatus { stage, authorities, .. } = client.keyring_status()?;
    if let (Stage::Trusted, Some(newest), Some(own)) = (stage, authorities.last(), &files.cert)
        && !is_issued_by(&inspect(own)?, newest)
    {
        return Err(Failure::Usage(format!(
            "{} is from the old authority, so this would lock you out: replace it first, with \
             'kv-cli cert client'",
            own.display()
        )));
    }
    client.change_keyring(KeyringCommand::FinishRotation).map_err(Failure::Write)?;
    wait_for(Stage::Settled, client)
}

/// Waits until every member has confirmed a stage.
fn wait_for(stage: Stage, client: &mut Client) -> Result<Report, Failure> {
    let began = Instant::now();
    loop {
        let (status, waiting) = progress(client)?;
        if status.stage == stage && waiting.is_empty() {
            return Ok(describe(&status, &waiting));
        }
        if began.elapsed() > client.config().timeout {
            return Err(Failure::Unhealthy(format!(
                "the rotation is waiting for {}, and continues when all members are running or \
                 removed: follow it with 'kv-cli cert status'",
                if waiting.is_empty() { "the cluster".into() } else { nodes(&waiting) }
            )));
        }
        thread::sleep(PAUSE);
    }
}

/// Says what the cluster is doing with its authorities, and what the operator does next.
pub(super) fn status(client: &mut Client) -> Result<Report, Failure> {
    progress(client).map(|(status, waiting)| describe(&status, &waiting))
}

/// Returns the status, and the members that have not confirmed its stage.
fn progress(client: &mut Client) -> Result<(KeyringStatus, Vec<u64>), Failure> {
    let status = client.keyring_status()?;
    let members = if status.stage == Stage::Unused { Vec::new() } else { members(client)? };
    let waiting = members.iter().map(|it| it.id).filter(|id| !status.confirmed.contains(id));
    let waiting = waiting.collect();
    Ok((status, waiting))
}

fn describe(status: &KeyringStatus, waiting: &[u64]) -> Report {
    let (stage, meaning) = match status.stage {
        Stage::Unused => ("unused", "this cluster does not issue certificates"),
        Stage::Collecting => ("accept", "restart each node with --secure --tls accept"),
        Stage::Collected => ("dial", "restart each node with --secure --tls dial"),
        Stage::Requested | Stage::Trusting => ("trusting", "nodes learn the new authority"),
        Stage::Trusted => (
            "rotating",
            "give every client new credentials, then run 'kv-cli cert rotate --finish'",
        ),
        Stage::Issuing => ("issuing", "nodes replace their certificates"),
        Stage::Settled => ("ready", "all certificates come from one authority"),
        _ => ("unknown", "upgrade kv-cli"),
    };
    let revoked: Vec<_> = status.revoked.iter().copied().map(serial_text).collect();
    let lines = [
        (stage, meaning.into()),
        ("authorities", status.authorities.join(", ")),
        ("waiting for", nodes(waiting)),
        ("revoked", revoked.join(", ")),
    ];
    let lines = lines.iter().filter(|(_, text)| !text.is_empty());
    let lines: Vec<_> = lines.map(|(name, text)| format!("{name}: {text}")).collect();
    let value = json!({
        "stage": stage,
        "authorities": status.authorities,
        "waiting_for": waiting,
        "revoked": revoked,
    });
    Report(lines.join("\n"), value)
}

fn nodes(ids: &[u64]) -> String {
    ids.iter().map(|id| format!("node {id}")).collect::<Vec<_>>().join(", ")
}

fn members(client: &Client) -> Result<Vec<Member>, Failure> {
    Ok(client.status(client.endpoints().current())?.reply.members)
}

fn inspect(file: &Path) -> Result<tls::Inspection, Failure> {
    tls::inspect(file, None, None, None).map_err(|why| Failure::Usage(why.to_string()))
}

fn is_issued_by(certificate: &tls::Inspection, authority_id: &str) -> bool {
    certificate.issuer.as_ref().is_some_and(|name| name.ends_with(authority_id))
}

fn serial_text(serial: u64) -> String {
    format!("{serial:016x}")
}

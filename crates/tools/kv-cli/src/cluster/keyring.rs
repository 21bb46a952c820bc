//! `join-token`, and the subcommands of `cert` for a cluster that issues its own certificates.

use std::fs::DirBuilder;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use durable_fs::{AtomicWrite, path_error};
use kv_client::kv_proto::certificates::{ListedCertificate, RENEWAL_WARNING_SECONDS};
use kv_client::kv_proto::keyring::{KeyringCommand, KeyringStage, KeyringStatus, UserCertificate};
use kv_client::kv_proto::{Member, RpcError};
use kv_client::{Client, tls};
use kv_connect::tls::{CA_FILE, ENDPOINTS_FILE, IDENTITY_FILE, TlsArgs};
use serde_json::{Value, json};

use super::each_node;
use super::old_ca::Obstacles;
use crate::escape;
use crate::failure::Failure;
use crate::output::{self, Format, written};

/// The interval between two checks of a CA rotation's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The interval between two searches for the users of the old CA. Each reads all members' metrics.
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);

/// A result as text and as JSON.
pub(crate) struct KeyringOutput {
    text: String,
    json: Value,
}

impl KeyringOutput {
    pub(crate) fn print(&self, format: Format, out: &mut impl Write) -> Result<(), Failure> {
        output::result(out, format, &self.text, &self.json)
    }
}

/// Creates a join token. The output is only the token, so that a script can pass it on.
pub(crate) fn join_token(client: &mut Client) -> Result<KeyringOutput, Failure> {
    let token = client.join_token().map_err(|error| explain_denial(error.into()))?;
    Ok(KeyringOutput { text: token.expose().into(), json: json!({ "token": token.expose() }) })
}

/// Adds the reason for a denial, which users do not expect in a cluster without authentication.
pub(super) fn explain_denial(failure: Failure) -> Failure {
    match &failure {
        Failure::Client(error) | Failure::Write(error)
            if error.rpc_error() == Some(RpcError::NotPermitted) =>
        {
            let remedy = "this needs the role root, even while authentication is disabled: use \
                          --credentials with the directory credentials of a node";
            failure.with_advice(remedy)
        }
        _ => failure,
    }
}

/// Issues a certificate, and writes a directory for `--credentials`.
pub(super) fn issue(
    user: &str,
    dir: Option<&Path>,
    lifetime: Option<Duration>,
    client: &mut Client,
) -> Result<KeyringOutput, Failure> {
    let is_plain = !user.contains('/') && !user.starts_with('.');
    let dir = dir.or(is_plain.then_some(Path::new(user))).ok_or_else(|| {
        Failure::Usage(format!("{user:?} is no name for a directory: specify one with --out"))
    })?;

    let issued = match lifetime {
        Some(lifetime) => client.issue_certificate_for(user, lifetime)?,
        None => client.issue_certificate(user)?,
    };

    let is_new = !dir.exists();
    write_credentials(dir, &issued, client)?;
    if is_new && rustix::process::geteuid().is_root() {
        output::warn(&format!(
            "only root can read the files; if another user needs them, run: sudo chown -R USER: {}",
            flags::shell_path(dir)
        ));
    }

    let serial = serial_text(issued.serial);
    let word = flags::shell_path(dir);
    let dir = dir.display().to_string();
    let text = format!("issued the certificate {serial}; use it with: kv-cli --credentials {word}");
    Ok(KeyringOutput { text, json: json!({ "user": user, "serial": serial, "directory": dir }) })
}

/// Replaces the certificate in a directory of credentials with its successor.
pub(super) fn renew(files: &TlsArgs, client: &Client) -> Result<KeyringOutput, Failure> {
    let dir = files.credentials.as_deref().filter(|dir| files.presents(&dir.join(IDENTITY_FILE)));
    let why = "name the directory of the certificate with --credentials, and omit --cert";
    let dir = dir.ok_or_else(|| Failure::Usage(why.into()))?;

    // A saved login would take the place of the certificate.
    let mut config = client.config();
    config.credentials = None;
    let mut holder = Client::with_config(client.endpoints().all(), config)?;

    let renewed = holder.renew_certificate()?;
    write_credentials(dir, &renewed, &holder)?;

    let serial = serial_text(renewed.serial);
    let text = format!("renewed the certificate {serial}");
    Ok(KeyringOutput {
        text,
        json: json!({ "serial": serial, "directory": dir.display().to_string() }),
    })
}

fn write_credentials(dir: &Path, issued: &UserCertificate, client: &Client) -> Result<(), Failure> {
    let endpoints = endpoints_for(&dir.join(ENDPOINTS_FILE), client)?;
    let files = [
        (ENDPOINTS_FILE, &*(endpoints.join(",") + "\n")),
        (CA_FILE, &issued.authorities),
        (IDENTITY_FILE, issued.identity.expose()),
    ];
    write_private(dir, &files).map_err(|why| Failure::Usage(why.to_string()))
}

/// Returns the URLs to list in `file`, and tells the user if that list needs additions.
fn endpoints_for(file: &Path, client: &Client) -> Result<Vec<String>, Failure> {
    let members = members(client)?;
    if members.len() == 1 {
        output::note(&format!("when more nodes join, add their addresses to {}", file.display()));
    }

    // The client's addresses come first: they work from here, and the advertised ones may not. But
    // the client may also know removed members, whose addresses anyone can have by now.
    let known = client.endpoints().all();
    let is_member = |id| members.iter().any(|member| member.id == id);
    let are_current = each_node::in_parallel(known, |address| {
        let is_advertised = members.iter().any(|it| it.client_address.as_ref() == Some(address));
        is_advertised
            || client.is_other_cluster(address).is_ok_and(|is_other| !is_other)
                && client.status(address).is_ok_and(|it| is_member(it.reply.node.member.id))
    });

    let current = known.iter().zip(are_current).filter(|(_, is_current)| *is_current);
    let mut addresses: Vec<_> = current.map(|(address, _)| address.clone()).collect();
    for advertised in members.into_iter().filter_map(|member| member.client_address) {
        if !addresses.contains(&advertised) {
            addresses.push(advertised);
        }
    }

    // The client's own list can have a wildcard too, because the client adds what nodes advertise.
    if addresses.iter().any(|address| is_wildcard(address)) {
        output::warn(&format!("a node does not know its address: add it to {}", file.display()));
        addresses.retain(|address| !is_wildcard(address));
    }

    Ok(addresses.iter().map(|address| format!("https://{address}")).collect())
}

fn is_wildcard(address: &str) -> bool {
    address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified())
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
pub(super) fn revoke(
    which: &Path,
    force: bool,
    client: &mut Client,
) -> Result<KeyringOutput, Failure> {
    let digits = if which.exists() {
        read_revocable_serial(which, client)?
    } else {
        which.to_string_lossy().replace(':', "")
    };
    let serial = match u64::from_str_radix(&digits, 16) {
        Ok(serial) if digits.len() == 16 => serial,
        _ => {
            let why = "is neither a file nor a serial number of 16 hexadecimal digits";
            return Err(Failure::Usage(format!("{} {why}", which.display())));
        }
    };

    // The cluster revokes any number, so a typing error would leave the certificate valid.
    let is_certain = force
        || which.exists()
        || client.certificates()?.certificates.iter().any(|listed| listed.serial == serial);
    if !is_certain {
        return Err(Failure::Usage(format!(
            "no certificate in 'kv-cli cert list' has the serial number {}, so nothing was \
             revoked: correct it, name the certificate's file, or add --force for an unlisted one",
            serial_text(serial)
        )));
    }

    client.change_keyring(KeyringCommand::Revoke { serial }).map_err(Failure::Write)?;

    let serial = serial_text(serial);
    let text = format!("revoked the certificate {serial}");
    Ok(KeyringOutput { text, json: json!({ "revoked": serial }) })
}

/// Returns the serial number of the certificate in a file or a directory of credentials. Fails
/// unless a current CA of the cluster has issued it to a user.
fn read_revocable_serial(path: &Path, client: &mut Client) -> Result<String, Failure> {
    let file = if path.is_dir() { path.join(IDENTITY_FILE) } else { path.into() };
    let certificate = inspect(&file)?;

    let ca_ids = client.keyring_status()?.authorities;
    if ca_ids.is_empty() {
        let why = "this cluster has no authority of its own: list the certificate in the \
                   nodes' --client-crl-file";
        return Err(Failure::Usage(why.into()));
    }

    let is_from_current_ca = ca_ids.iter().any(|id| is_issued_by(&certificate, id));
    let is_for_user = certificate.hosts.is_empty();
    if !is_from_current_ca || !is_for_user {
        let why = "is not a certificate that a current authority has issued to a user";
        return Err(Failure::Usage(format!("{} {why}", file.display())));
    }
    Ok(certificate.serial)
}

pub(super) fn revoke_all_of(user: &str, client: &mut Client) -> Result<KeyringOutput, Failure> {
    client
        .change_keyring(KeyringCommand::RevokeUser { name: user.into() })
        .map_err(Failure::Write)?;

    let text = format!("revoked all certificates of {}", escape::visible(user.as_bytes()));
    Ok(KeyringOutput { text, json: json!({ "revoked_user": user }) })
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
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let rows = list.certificates.iter().map(|certificate| Row {
        serial: serial_text(certificate.serial),
        user: &certificate.user,
        expires: units::time_text(certificate.expires_at),
        state: validity(certificate, now),
    });

    written(if format == Format::Json {
        output::json(out, &rows.collect::<Vec<_>>())
    } else {
        let rows = rows.map(|row| {
            [row.serial, escape::cell(row.user.as_bytes()), row.expires, row.state.into()]
        });
        output::rows(out, format, ["serial", "user", "expires", "state"], rows)
    })
}

fn validity(certificate: &ListedCertificate, now_unix_seconds: u64) -> &'static str {
    let seconds_left = certificate.expires_at.saturating_sub(now_unix_seconds);
    match seconds_left {
        _ if certificate.is_revoked => "revoked",
        0 => "expired",
        _ if certificate.is_renewed => "renewed",
        1..RENEWAL_WARNING_SECONDS => "expiring",
        _ => "valid",
    }
}

/// Begins a rotation, and waits until every member trusts the new CA.
pub(super) fn rotate(client: &mut Client) -> Result<KeyringOutput, Failure> {
    client.change_keyring(KeyringCommand::Rotate).map_err(Failure::Write)?;
    wait_for(KeyringStage::Trusted, client)
}

/// Finishes a rotation, and waits until the old CA is dropped.
pub(super) fn finish_rotation(
    files: &TlsArgs,
    force: bool,
    client: &mut Client,
) -> Result<KeyringOutput, Failure> {
    let KeyringStatus { stage, authorities, .. } = client.keyring_status()?;
    if stage == KeyringStage::Trusted
        && let Some(newest) = authorities.last()
        && let Some(own) = &files.cert
        && !is_issued_by(&inspect(own)?, newest)
    {
        return Err(Failure::Usage(format!(
            "{} is from the old authority, so this would lock you out: replace it first, with \
             'kv-cli cert client'",
            own.display()
        )));
    }

    if stage == KeyringStage::Trusted && !force {
        expect_old_ca_unused(client)?;
    }

    client.change_keyring(KeyringCommand::FinishRotation).map_err(Failure::Write)?;
    wait_for(KeyringStage::Settled, client)
}

/// Fails if users still depend on the old CA, or a member cannot tell.
fn expect_old_ca_unused(client: &mut Client) -> Result<(), Failure> {
    let began = Instant::now();
    loop {
        let obstacles = Obstacles::find(client)?;
        let reasons = obstacles.describe();
        if reasons.is_empty() {
            return Ok(());
        }

        // A client needs a moment to reload new files, but nobody gets a certificate by waiting.
        if !obstacles.unreplaced.is_empty() || began.elapsed() > client.config().timeout {
            return Err(Failure::Usage(format!(
                "the old authority is still needed, so the rotation was not finished: {}. Give \
                 these users credentials from 'kv-cli cert client' and restart their clients, \
                 revoke their certificates, or add --force to lock them out",
                reasons.join("; ")
            )));
        }
        thread::sleep(SEARCH_INTERVAL);
    }
}

/// Waits until every member has confirmed a stage.
fn wait_for(stage: KeyringStage, client: &mut Client) -> Result<KeyringOutput, Failure> {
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
        thread::sleep(POLL_INTERVAL);
    }
}

/// Says what the cluster is doing with its CAs, and what the operator does next.
pub(super) fn status(client: &mut Client) -> Result<KeyringOutput, Failure> {
    let (status, waiting) = progress(client)?;
    Ok(describe(&status, &waiting))
}

/// Returns the status, and the members that have not confirmed its stage.
fn progress(client: &mut Client) -> Result<(KeyringStatus, Vec<u64>), Failure> {
    let status = client.keyring_status()?;
    if status.stage == KeyringStage::Unused {
        return Ok((status, Vec::new()));
    }

    // This request is retried. A node closes its connections in each stage of a rotation.
    let membership = client.membership()?.reply;
    let members = membership.voters.into_iter().chain(membership.learners);
    let mut waiting: Vec<_> = members.filter(|id| !status.confirmed.contains(id)).collect();
    waiting.sort_unstable();
    Ok((status, waiting))
}

fn describe(status: &KeyringStatus, waiting: &[u64]) -> KeyringOutput {
    let (stage, meaning) = match status.stage {
        KeyringStage::Unused => ("unused", "this cluster does not issue certificates"),
        KeyringStage::Collecting => ("accept", "restart each node with --secure --tls accept"),
        KeyringStage::Collected => ("dial", "restart each node with --secure --tls dial"),
        KeyringStage::Requested | KeyringStage::Trusting => {
            ("trusting", "nodes learn the new authority")
        }
        KeyringStage::Trusted => (
            "rotating",
            "give every client new credentials, then run 'kv-cli cert rotate --finish'",
        ),
        KeyringStage::Issuing => ("issuing", "nodes replace their certificates"),
        KeyringStage::Settled => ("ready", "all certificates come from one authority"),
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
    KeyringOutput { text: lines.join("\n"), json: value }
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

//! `auth`, `user`, `role`, `audit`, `login` and `logout`.

pub(crate) mod audit;
pub(crate) mod password;
pub(crate) mod roles;
pub(crate) mod users;

use std::io::Write;

use kv_client::kv_proto::RpcError;
use kv_client::kv_proto::auth::{AuthCommand, AuthError, ROOT};
use kv_client::{Client, Config, Credentials};
use kv_connect::logins;
use kv_connect::password::LoginArgs;
use kv_connect::tls::TlsArgs;
use serde_json::json;

use crate::args::auth::AuthAction;
use crate::escape;
use crate::failure::Failure;
use crate::input::Input;
use crate::output::{self, Format, written};

/// Logs in, and saves the token for later commands. `client` acts as the user from now on.
pub(crate) fn login(
    user: &str,
    (args, tls): (&LoginArgs, &TlsArgs),
    client: &mut Client,
    (format, input): (Format, Input),
    out: &mut impl Write,
) -> Result<(), Failure> {
    let mut config = client.config();
    config.credentials = Some(password::for_user(user, args, input)?);
    let tls = config.tls.is_some().then_some(tls);
    let mut logged_in = Client::with_config(client.endpoints().all(), config)?;
    let token = logged_in.token()?;
    let user = logged_in.auth_status()?.user.unwrap_or_default();
    // By now the client knows every node, so that the login counts whichever of them is named.
    logins::replace(logged_in.endpoints().all(), Some(&token), tls).map_err(Failure::Usage)?;
    *client = logged_in;
    report(out, format, &format!("logged in as {}", shown(&user)), &json!({ "user": user }))
}

/// Saves the successor of a saved token, so that a login lasts as long as it is used.
pub(crate) fn save_renewed(config: &Config) {
    if let (Some(Credentials::Token(old)), Some(new)) =
        (&config.credentials, config.renewed_token())
    {
        logins::renew(old, &new);
    }
}

/// Forgets the saved token for this cluster.
pub(crate) fn logout(
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    logins::replace(client.endpoints().all(), None, None).map_err(Failure::Usage)?;
    let mut config = client.config();
    config.credentials = None;
    *client = Client::with_config(client.endpoints().all(), config)?;
    report(out, format, "logged out", &json!({ "user": null }))
}

pub(crate) fn run(
    action: &AuthAction,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    match action {
        AuthAction::Enable => {
            let mut enabled = client.change_auth(AuthCommand::Enable);
            // As etcdctl does: there is no other way to go on.
            if enabled.as_ref().is_err_and(|error| is(error, AuthError::RootWithoutRole)) {
                // The role works without this, but etcd's tools expect to find it.
                let _ = client.change_auth(AuthCommand::AddRole { name: ROOT.into() });
                let grant = AuthCommand::GrantRole { user: ROOT.into(), role: ROOT.into() };
                enabled =
                    client.change_auth(grant).and_then(|_| client.change_auth(AuthCommand::Enable));
            }
            enabled.map_err(Failure::Write)?;
            let text = "authentication is enabled; log in with 'kv-cli login root'";
            report(out, format, text, &json!({ "enabled": true }))
        }
        AuthAction::Disable => {
            client.change_auth(AuthCommand::Disable).map_err(Failure::Write)?;
            let text = "authentication is disabled: every client has full access";
            report(out, format, text, &json!({ "enabled": false }))
        }
        AuthAction::Status => {
            let status = client.auth_status()?;
            let text = match (status.is_enabled, &status.user) {
                (false, _) => "authentication is disabled".to_owned(),
                (true, None) => "authentication is enabled; you are not logged in".to_owned(),
                (true, Some(user)) => format!("authentication is enabled; you are {}", shown(user)),
            };
            let (enabled, revision, user) = (status.is_enabled, status.revision, status.user);
            let value = json!({ "enabled": enabled, "auth_revision": revision, "user": user });
            report(out, format, &text, &value)
        }
    }
}

fn is(error: &kv_client::Error, expected: AuthError) -> bool {
    error.rpc_error() == Some(RpcError::Auth(expected))
}

/// Returns a name as a terminal may show it.
fn shown(name: &str) -> String {
    escape::cell(name.as_bytes())
}

fn report(
    out: &mut impl Write,
    format: Format,
    text: &str,
    value: &serde_json::Value,
) -> Result<(), Failure> {
    written(if format == Format::Json { output::json(out, value) } else { writeln!(out, "{text}") })
}

fn names(
    out: &mut impl Write,
    format: Format,
    kind: &str,
    names: &[String],
) -> Result<(), Failure> {
    written(match format {
        Format::Json => output::json(out, &names),
        _ => output::rows(out, format, [kind], names.iter().map(|name| [shown(name)])),
    })
}

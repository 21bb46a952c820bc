//! Authentication commands. `auth`, `login` and `logout` are here, and [`users`], [`roles`] and
//! [`audit`] have modules of their own.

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
    args: &LoginArgs,
    tls: &TlsArgs,
    client: &mut Client,
    format: Format,
    input: Input,
    out: &mut impl Write,
) -> Result<(), Failure> {
    // A restore needs a new login, which must not be bound to the previous timeline.
    let mut config = client.config().for_one_cluster();
    config.credentials = Some(password::for_user(user, args, input)?);
    let tls = config.tls.is_some().then_some(tls);

    let mut logged_in = Client::with_config(client.endpoints().all(), config)?;
    let token = logged_in.token()?;
    let user = logged_in.auth_status()?.user.unwrap_or_default();

    // By now the client knows every node, so that the login counts whichever of them is named.
    logins::replace(&logged_in, Some(&token), tls).map_err(Failure::Usage)?;
    *client = logged_in;

    output::result(out, format, &format!("logged in as {}", shown(&user)), &json!({ "user": user }))
}

/// Takes the rejection by a node of an earlier release for an empty result.
pub(crate) fn or_none<T: Default>(result: Result<T, kv_client::Error>) -> Result<T, Failure> {
    match result {
        Err(error) if matches!(error.rpc_error(), Some(RpcError::LevelMissing(_))) => {
            Ok(T::default())
        }
        result => Ok(result?),
    }
}

/// Saves the successor of a saved token, so that a login lasts as long as it is used.
pub(crate) fn save_renewed(config: &Config) {
    if let Some(Credentials::Token(old)) = &config.credentials
        && let Some(new) = config.renewed_token()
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
    logins::replace(client, None, None).map_err(Failure::Usage)?;

    let mut config = client.config();
    config.credentials = None;
    *client = Client::with_config(client.endpoints().all(), config)?;

    output::result(out, format, "logged out", &json!({ "user": null }))
}

/// Runs `auth`.
pub(crate) fn run(
    action: &AuthAction,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    match action {
        AuthAction::Enable => {
            enable(client).map_err(Failure::Write)?;
            let text = "authentication is enabled; log in with 'kv-cli login root'";
            output::result(out, format, text, &json!({ "enabled": true }))
        }
        AuthAction::Disable => {
            client.change_auth(AuthCommand::Disable).map_err(Failure::Write)?;
            let text = "authentication is disabled: every client has full access";
            output::result(out, format, text, &json!({ "enabled": false }))
        }
        AuthAction::Status => {
            let status = client.auth_status()?;
            let text = match (status.is_enabled, &status.user) {
                (false, _) => "authentication is disabled".to_owned(),
                (true, None) => "authentication is enabled; you are not logged in".to_owned(),
                (true, Some(user)) => format!("authentication is enabled; you are {}", shown(user)),
            };

            let value = json!({
                "enabled": status.is_enabled,
                "auth_revision": status.revision,
                "user": status.user,
            });
            output::result(out, format, &text, &value)
        }
    }
}

/// Enables authentication. Like etcdctl, this gives the user root the role root if necessary.
fn enable(client: &mut Client) -> Result<(), kv_client::Error> {
    let Err(error) = client.change_auth(AuthCommand::Enable) else { return Ok(()) };
    if !is_auth_error(&error, AuthError::RootWithoutRole) {
        return Err(error);
    }

    // The role works without being added, but etcd's tools expect to find it.
    let _ = client.change_auth(AuthCommand::AddRole { name: ROOT.into() });
    client.change_auth(AuthCommand::GrantRole { user: ROOT.into(), role: ROOT.into() })?;
    client.change_auth(AuthCommand::Enable)?;
    Ok(())
}

fn is_auth_error(error: &kv_client::Error, expected: AuthError) -> bool {
    error.rpc_error() == Some(RpcError::Auth(expected))
}

/// Returns a name as a terminal may show it.
pub(crate) fn shown(name: &str) -> String {
    escape::cell(name.as_bytes())
}

/// Prints a list of names. `kind` is the header of the table.
fn print_names(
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

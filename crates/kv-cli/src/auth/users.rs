//! `user`: adds, changes and lists users.

use std::io::Write;

use kv_client::Client;
use kv_client::kv_proto::auth::{AuthCommand, AuthError, ROOT};
use serde_json::json;

use super::{is, names, password, report, shown};
use crate::args::auth::UserAction;
use crate::failure::Failure;
use crate::input::Input;
use crate::output::{self, Format, written};

pub(crate) fn run(
    action: UserAction,
    client: &mut Client,
    (format, input): (Format, Input),
    out: &mut impl Write,
) -> Result<(), Failure> {
    let mut change = |change| client.change_auth(change).map_err(Failure::Write);
    let (name, text) = match action {
        UserAction::List => return list(client, format, out),
        UserAction::Get { name } => return names(out, format, "role", &client.roles_of(&name)?),
        UserAction::Add { name, roles, no_password, password } => {
            // Before the prompt, and so that a mistyped role leaves no half-made user behind.
            let known = client.roles()?;
            if let Some(role) = roles.iter().find(|role| *role != ROOT && !known.contains(role)) {
                let why = format!("the role {} does not exist: add it first", shown(role));
                return Err(Failure::Usage(why));
            }
            let password = (!no_password).then(|| password::for_new_user(&name, &password, input));
            client.add_user(&name, password.transpose()?).map_err(Failure::Write)?;
            for role in roles {
                let grant = AuthCommand::GrantRole { user: name.clone(), role };
                client.change_auth(grant).map_err(|error| {
                    let rest = "the user was added; give it its roles with 'kv-cli user grant'";
                    Failure::Partial(Box::new(Failure::Client(error)), rest.into())
                })?;
            }
            (name, "was added".to_owned())
        }
        UserAction::Passwd { name, password } => {
            let password = password::new(&name, &password, input)?;
            client.set_password(&name, password).map_err(Failure::Write)?;
            (name, "has a new password".to_owned())
        }
        UserAction::Delete { name } => {
            change(AuthCommand::DeleteUser { name: name.clone() })?;
            (name, "was deleted".to_owned())
        }
        UserAction::Grant { name, role } => {
            change(AuthCommand::GrantRole { user: name.clone(), role: role.clone() })?;
            (name, format!("has the role {}", shown(&role)))
        }
        UserAction::Revoke { name, role } => {
            change(AuthCommand::RevokeRole { user: name.clone(), role: role.clone() })?;
            (name, format!("no longer has the role {}", shown(&role)))
        }
    };
    report(out, format, &format!("user {} {text}", shown(&name)), &json!({ "user": name }))
}

fn list(client: &mut Client, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    let mut users = Vec::new();
    for name in client.users()? {
        match client.roles_of(&name) {
            // It was deleted in the meantime.
            Err(error) if is(&error, AuthError::UserNotFound) => {}
            roles => users.push((name, roles?)),
        }
    }
    if format == Format::Json {
        let users = users.iter().map(|(user, roles)| json!({ "user": user, "roles": roles }));
        return written(output::json(out, &users.collect::<Vec<_>>()));
    }
    let row = |(name, roles): &(String, Vec<String>)| {
        [shown(name), roles.iter().map(|role| shown(role)).collect::<Vec<_>>().join(", ")]
    };
    written(output::rows(out, format, ["user", "roles"], users.iter().map(row)))
}

//! `user`: adds, changes and lists users.

use std::io::Write;

use kv_client::Client;
use kv_client::kv_proto::auth::{AuthCommand, AuthError, ROOT};
use serde_json::json;

use super::{is_auth_error, password, print_names, shown};
use crate::args::auth::UserAction;
use crate::failure::Failure;
use crate::input::Input;
use crate::output::{self, Format, written};

pub(crate) fn run(
    action: UserAction,
    client: &mut Client,
    format: Format,
    input: Input,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let mut change = |change| client.change_auth(change).map_err(Failure::Write);

    let (name, outcome) = match action {
        UserAction::List => return list(client, format, out),
        UserAction::Get { name } => {
            return print_names(out, format, "role", &client.roles_of(&name)?);
        }
        UserAction::Add { name, roles, no_password, force, password } => {
            // Splitting the word instead would give a name such as `system:admin` a password that
            // anybody can guess. The message must not repeat the word.
            if name.contains(':') && !no_password && !force {
                let why = "this command does not take NAME:PASSWORD, which would publish the \
                           password as part of the name: give only the name, or add --force if the \
                           name has a colon";
                return Err(Failure::Usage(why.into()));
            }

            // A mistyped role fails before the prompt, and leaves no half-made user behind.
            expect_roles_exist(&roles, client)?;

            let password =
                if no_password { None } else { Some(password::new(&name, &password, input)?) };
            client.add_user(&name, password).map_err(Failure::Write)?;
            grant_initial_roles(&name, roles, client)?;
            (name, "was added".to_owned())
        }
        UserAction::Passwd { name: Some(name), password, .. } => {
            let password = password::new(&name, &password, input)?;
            client.set_password(&name, password).map_err(Failure::Write)?;
            (name, "has a new password".to_owned())
        }
        UserAction::Passwd { name: None, password, current_password_file } => {
            let why = "you are not logged in: log in, or name the user whose password changes";
            let name = client.auth_status()?.user.ok_or_else(|| Failure::Usage(why.into()))?;

            let current = password::current(&name, current_password_file.as_deref(), client)?;
            let password = password::new(&name, &password, input)?;
            client.change_password(current, password).map_err(Failure::Write)?;
            (name, "has a new password: log in again".to_owned())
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

    let text = format!("user {} {outcome}", shown(&name));
    output::result(out, format, &text, &json!({ "user": name }))
}

fn expect_roles_exist(roles: &[String], client: &mut Client) -> Result<(), Failure> {
    let known = client.roles()?;
    if let Some(role) = roles.iter().find(|role| *role != ROOT && !known.contains(role)) {
        let why = format!("the role {} does not exist: add it first", shown(role));
        return Err(Failure::Usage(why));
    }
    Ok(())
}

fn grant_initial_roles(user: &str, roles: Vec<String>, client: &mut Client) -> Result<(), Failure> {
    for role in roles {
        if let Err(error) = client.change_auth(AuthCommand::GrantRole { user: user.into(), role }) {
            let advice = "the user was added; give it its roles with 'kv-cli user grant'";
            return Err(Failure::Client(error).with_advice(advice));
        }
    }
    Ok(())
}

fn list(client: &mut Client, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    let mut users = Vec::new();
    for name in client.users()? {
        match client.roles_of(&name) {
            // The user was deleted after the list was read.
            Err(error) if is_auth_error(&error, AuthError::UserNotFound) => {}
            roles => users.push((name, roles?)),
        }
    }

    if format == Format::Json {
        let users = users.iter().map(|(user, roles)| json!({ "user": user, "roles": roles }));
        return written(output::json(out, &users.collect::<Vec<_>>()));
    }

    let rows = users.iter().map(|(name, roles)| {
        let roles: Vec<_> = roles.iter().map(|role| shown(role)).collect();
        [shown(name), roles.join(", ")]
    });
    written(output::rows(out, format, ["user", "roles"], rows))
}

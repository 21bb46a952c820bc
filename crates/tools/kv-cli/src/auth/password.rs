//! Reads passwords from files, variables, standard input and the terminal. None has to appear on a
//! command line, where other users and the shell's history would see it.

use std::env;
use std::io::{self, IsTerminal};
use std::path::Path;

use etcd_migrate::Access;
use kv_client::kv_proto::auth::{AuthError, MAX_PASSWORD_BYTES, Secret};
use kv_client::{Client, Credentials};
use kv_connect::password::{self, LoginArgs, first_line};

use super::shown;
use crate::args::auth::NewPassword;
use crate::args::import::EtcdArgs;
use crate::failure::Failure;
use crate::input::Input;

/// Returns the credentials of a user who wants to log in.
pub(super) fn for_user(user: &str, args: &LoginArgs, input: Input) -> Result<Credentials, Failure> {
    // Standard input supplies the password only if it is redirected, and holds no script.
    if input == Input::Taken || io::stdin().is_terminal() {
        return args.given_or_asked(user).map_err(Failure::Usage);
    }

    match args.given(user).map_err(Failure::Usage)? {
        Some(credentials) => Ok(credentials),
        None => Ok(Credentials::password(user, from_standard_input()?)),
    }
}

/// Completes the credentials for etcd with the password, for which it may prompt.
pub(crate) fn etcd_access(args: &EtcdArgs) -> Result<Access, Failure> {
    let password_file = args.etcd_password_file.as_deref();
    let login = args.etcd_user.as_ref().map(|user| for_etcd(user, password_file));
    Ok(Access {
        ca_file: args.etcd_cacert.clone(),
        cert_file: args.etcd_cert.clone(),
        key_file: args.etcd_key.clone(),
        login: login.transpose()?,
    })
}

/// Returns the name and the password for `--etcd-user`.
fn for_etcd(user: &str, file: Option<&Path>) -> Result<(String, String), Failure> {
    let variable = env::var("ETCDCTL_PASSWORD").ok().filter(|password| !password.is_empty());
    let password = match (file, variable, user.split_once(':')) {
        (Some(file), ..) => from_file(file)?,
        (None, _, Some((user, password))) => return Ok((user.into(), password.into())),
        (None, Some(password), None) => password,
        _ => prompt(&format!("Password for {} in etcd: ", shown(user)), "--etcd-password-file")?,
    };
    Ok((user.into(), password))
}

/// Returns the password with which the client logs in, or else reads it.
pub(super) fn current(user: &str, file: Option<&Path>, client: &Client) -> Result<Secret, Failure> {
    let text = match (file, client.config().credentials) {
        (Some(file), _) => from_file(file)?,
        (None, Some(Credentials::Password { password, .. })) => return Ok(password),
        _ => prompt(&format!("Current password for {}: ", shown(user)), "--current-password-file")?,
    };
    Ok(text.into())
}

/// Reads a new password from a file or a pipe, or else asks for it twice.
pub(super) fn new(user: &str, args: &NewPassword, input: Input) -> Result<Secret, Failure> {
    const INSTEAD: &str = "--new-password-file";
    if let Some(password) = supplied(args, input)? {
        return checked(password);
    }

    let password = prompt(&format!("New password for {}: ", shown(user)), INSTEAD)?;
    if prompt("Repeat it: ", INSTEAD)? != password {
        return Err(Failure::Usage("the passwords differ; nothing was changed".into()));
    }
    checked(password)
}

/// Returns the new password from a file or a pipe, or `None` if a person must type it.
fn supplied(args: &NewPassword, input: Input) -> Result<Option<String>, Failure> {
    let is_piped = input == Input::Free && !io::stdin().is_terminal();
    match &args.new_password_file {
        Some(file) => from_file(file).map(Some),
        None => is_piped.then(from_standard_input).transpose(),
    }
}

fn checked(password: String) -> Result<Secret, Failure> {
    match password.len() {
        0 => Err(Failure::Usage("the password is empty, so nobody could log in with it".into())),
        1..=MAX_PASSWORD_BYTES => Ok(password.into()),
        _ => Err(Failure::Usage(AuthError::PasswordTooLong.to_string())),
    }
}

fn prompt(text: &str, instead: &str) -> Result<String, Failure> {
    password::prompt(text, instead).map_err(Failure::Usage)
}

fn from_file(path: &Path) -> Result<String, Failure> {
    password::from_file(path).map_err(Failure::Usage)
}

fn from_standard_input() -> Result<String, Failure> {
    first_line(io::stdin().lock()).map_err(Failure::Input)
}

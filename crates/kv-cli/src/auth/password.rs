//! Reads passwords from files, variables, standard input and the terminal. None has to appear on a
//! command line, where other users and the shell's history would see it.

use std::env;
use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal};
use std::path::Path;

use kv_client::Credentials;
use kv_client::kv_proto::auth::{AuthError, MAX_PASSWORD_BYTES, Secret};

use super::shown;
use crate::args::auth::{LoginArgs, NewPassword};
use crate::failure::Failure;
use crate::input::Input;

/// More than any password, so that a wrong file is not read to its end.
const MAX_LINE_BYTES: u64 = 1024;

/// Returns the credentials of a user who wants to log in.
pub(super) fn for_user(user: &str, args: &LoginArgs, input: Input) -> Result<Credentials, Failure> {
    let variable = env::var("KV_PASSWORD").ok().filter(|it| !it.is_empty());
    let password = match (&args.password_file, variable, user.split_once(':')) {
        (Some(file), ..) => from_file(file)?,
        // The form that etcdctl takes.
        (None, _, Some((user, password))) => return Ok(Credentials::password(user, password)),
        (None, Some(password), None) => password,
        _ if input == Input::Free && !io::stdin().is_terminal() => from_standard_input()?,
        _ => prompt(&format!("Password for {}: ", shown(user)), "--password-file or KV_PASSWORD")?,
    };
    Ok(Credentials::password(user, password))
}

/// Returns the name and the password for `import --etcd-user`.
pub(crate) fn for_etcd(user: &str, file: Option<&Path>) -> Result<(String, String), Failure> {
    let variable = env::var("ETCDCTL_PASSWORD").ok().filter(|it| !it.is_empty());
    let password = match (file, variable, user.split_once(':')) {
        (Some(file), ..) => from_file(file)?,
        (None, _, Some((user, password))) => return Ok((user.into(), password.into())),
        (None, Some(password), None) => password,
        _ => prompt(&format!("Password for {} in etcd: ", shown(user)), "--etcd-password-file")?,
    };
    Ok((user.into(), password))
}

pub(super) fn new(user: &str, args: &NewPassword, input: Input) -> Result<Secret, Failure> {
    const INSTEAD: &str = "--new-password-file";
    let password = match &args.new_password_file {
        Some(file) => from_file(file)?,
        None if input == Input::Free && !io::stdin().is_terminal() => from_standard_input()?,
        None => {
            let password = prompt(&format!("New password for {}: ", shown(user)), INSTEAD)?;
            if prompt("Repeat it: ", INSTEAD)? != password {
                return Err(Failure::Usage("the passwords differ; nothing was changed".into()));
            }
            password
        }
    };
    match password.len() {
        0 => Err(Failure::Usage("the password is empty, so nobody could log in with it".into())),
        1..=MAX_PASSWORD_BYTES => Ok(password.into()),
        _ => Err(Failure::Usage(AuthError::PasswordTooLong.to_string())),
    }
}

fn prompt(text: &str, instead: &str) -> Result<String, Failure> {
    rpassword::prompt_password(text).map_err(|why| {
        Failure::Usage(format!("cannot ask for a password on a terminal ({why}): use {instead}"))
    })
}

fn from_file(path: &Path) -> Result<String, Failure> {
    File::open(path).and_then(|file| first_line(BufReader::new(file))).map_err(|why| {
        Failure::Usage(format!("cannot read a password from {}: {why}", path.display()))
    })
}

fn from_standard_input() -> Result<String, Failure> {
    first_line(io::stdin().lock()).map_err(Failure::Input)
}

/// Spaces belong to the password. What an editor adds does not: a byte order mark, the line's end.
fn first_line(source: impl BufRead) -> io::Result<String> {
    let mut line = String::new();
    source.take(MAX_LINE_BYTES).read_line(&mut line)?;
    Ok(line.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_read_as_editors_save_it() {
        for saved in [" p w ", " p w \n", " p w \r\n", "\u{feff} p w \r\nnote\n"] {
            assert_eq!(first_line(saved.as_bytes()).unwrap(), " p w ");
        }
    }
}

//! The user to act as, and the password. The password never has to appear on a command line, where
//! other users and the shell's history would see it.

use std::env;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::{self, Path, PathBuf};

use clap::Args;
use kv_client::Credentials;
use text_file::Lines;

use crate::COMMON;
use crate::option::ConnectOption;

/// More than any password, so that a wrong file is not read to its end.
const MAX_LINE_BYTES: u64 = 1024;

/// Who to act as.
#[derive(Clone, Debug, Default, Args)]
pub struct LoginArgs {
    /// Act as this user. The password comes from --password-file, KV_PASSWORD or a prompt
    /// [default: the user from 'kv-cli login']
    #[arg(long, value_name = "NAME", global = true, help_heading = COMMON)]
    pub user: Option<String>,

    /// Read the password for --user or 'login' from the first line of this file
    #[arg(long, value_name = "FILE", global = true, help_heading = COMMON)]
    pub password_file: Option<PathBuf>,

    /// Whether `KV_PASSWORD` was handed down for another cluster.
    #[arg(skip)]
    pub(crate) has_foreign_password: bool,

    /// `NAME:PASSWORD` from etcdctl's variables, if they are for this cluster.
    #[arg(skip)]
    pub(crate) of_etcdctl: Option<String>,
}

impl LoginArgs {
    /// Returns the credentials of `user`, if an option or a variable has the password.
    pub fn given(&self, user: &str) -> Result<Option<Credentials>, String> {
        let variable = env::var("KV_PASSWORD").ok().filter(|value| !value.is_empty());
        let variable = variable.filter(|_| !self.has_foreign_password);
        let variable = variable.or_else(|| {
            let (name, password) = self.of_etcdctl.as_ref()?.split_once(':')?;
            (name == user).then(|| password.to_owned())
        });

        Ok(match (&self.password_file, user.split_once(':')) {
            (Some(file), _) => Some(Credentials::password(user, from_file(file)?)),
            // The form that etcdctl takes.
            (None, Some((user, password))) => Some(Credentials::password(user, password)),
            (None, None) => variable.map(|password| Credentials::password(user, password)),
        })
    }

    /// As [`given`](Self::given), but asks on the terminal otherwise.
    pub fn given_or_asked(&self, user: &str) -> Result<Credentials, String> {
        if let Some(credentials) = self.given(user)? {
            return Ok(credentials);
        }

        let question = format!("Password for {}: ", user.escape_debug());
        let instead = if self.has_foreign_password {
            "--password-file, because the inherited KV_PASSWORD is that of another cluster"
        } else {
            "--password-file or KV_PASSWORD"
        };
        Ok(Credentials::password(user, prompt(&question, instead)?))
    }

    /// Returns these options by name, for a child process, which may change its directory.
    pub(crate) fn variables(&self) -> Vec<(ConnectOption, OsString)> {
        let Some(user) = &self.user else { return Vec::new() };
        let mut variables = vec![(ConnectOption::User, user.into())];

        // Only a regular file can be read again by the child: a pipe is already drained.
        if let Some(file) = &self.password_file
            && file.is_file()
            && let Ok(file) = path::absolute(file)
        {
            variables.push((ConnectOption::PasswordFile, file.into()));
        }
        variables
    }
}

/// Asks for a password on the terminal. Without a terminal, the error recommends `instead`.
pub fn prompt(text: &str, instead: &str) -> Result<String, String> {
    rpassword::prompt_password(text)
        .map_err(|why| format!("cannot ask for a password on a terminal ({why}): use {instead}"))
}

pub fn from_file(path: &Path) -> Result<String, String> {
    File::open(path)
        .and_then(|file| first_line(BufReader::new(file)))
        .map_err(|why| format!("cannot read a password from {}: {why}", path.display()))
}

/// Reads a password. Spaces belong to it, but a byte order mark and the line ending do not.
pub fn first_line(source: impl BufRead) -> io::Result<String> {
    let line = Lines::new(source, MAX_LINE_BYTES).next().transpose()?.unwrap_or_default();
    Ok(text_file::into_text(line)?.trim_end_matches(['\r', '\n']).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_read_as_editors_save_it() {
        for saved in [" p w ", " p w \n", " p w \r\n", "\u{feff} p w \r\nnote\n"] {
            assert_eq!(first_line(saved.as_bytes()).unwrap(), " p w ");
        }

        for order in [u16::to_le_bytes, u16::to_be_bytes] {
            let file: Vec<u8> = "\u{feff} p ü \r\nnote".encode_utf16().flat_map(order).collect();
            assert_eq!(first_line(&file[..]).unwrap(), " p ü ");

            // Without the mark, and cut off inside a character.
            for damaged in [&file[2..], &file[..5]] {
                assert!(first_line(damaged).unwrap_err().to_string().contains("UTF-16"));
            }
        }
    }
}

//! `role`: adds, changes and lists roles.

use std::io::Write;
use std::os::unix::ffi::OsStrExt;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use kv_client::Client;
use kv_client::kv_proto::auth::{AuthCommand, Permission, ROOT, Right};
use kv_client::kv_proto::{Range, prefix_end};
use serde_json::{Map, Value, json};

use super::{names, report, shown};
use crate::args::auth::{Access, RoleAction};
use crate::escape::for_shell;
use crate::failure::Failure;
use crate::output::{self, Format, written};

pub(crate) fn run(
    action: RoleAction,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let (change, name, text) = match action {
        RoleAction::List => return names(out, format, "role", &client.roles()?),
        RoleAction::Get { name } => return list(&client.permissions_of(&name)?, format, out),
        RoleAction::Add { name } => {
            (AuthCommand::AddRole { name: name.clone() }, name, "was added".to_owned())
        }
        RoleAction::Delete { name } => {
            (AuthCommand::DeleteRole { name: name.clone() }, name, "was deleted".to_owned())
        }
        RoleAction::Grant { name, .. } | RoleAction::Revoke { name, .. } if name == ROOT => {
            return Err(Failure::Usage("the role root always has every permission".into()));
        }
        RoleAction::Grant { name, access, key, selection } => {
            let Range { key, range_end, .. } = selection.range(key.as_bytes())?;
            let (right, verb) = match access {
                Access::Read => (Right::Read, "read"),
                Access::Write => (Right::Write, "write"),
                Access::Readwrite => (Right::ReadWrite, "read and write"),
            };
            let text = format!("may {verb} {}", keys(&key, &range_end));
            let permission = Permission::new(right, key, range_end);
            (AuthCommand::GrantPermission { role: name.clone(), permission }, name, text)
        }
        RoleAction::Revoke { name, key, selection } => {
            let Range { key, range_end, .. } = selection.range(key.as_bytes())?;
            let text = format!("has lost its permission for {}", keys(&key, &range_end));
            (AuthCommand::RevokePermission { role: name.clone(), key, range_end }, name, text)
        }
    };
    client.change_auth(change).map_err(Failure::Write)?;
    report(out, format, &format!("role {} {text}", shown(&name)), &json!({ "role": name }))
}

fn list(permissions: &[Permission], format: Format, out: &mut impl Write) -> Result<(), Failure> {
    let access = |permission: &Permission| match permission.right {
        Right::Read => "read",
        Right::Write => "write",
        Right::ReadWrite => "readwrite",
    };
    if format == Format::Json {
        let object = |it: &Permission| {
            let access = ("access".to_owned(), access(it).into());
            Map::from_iter([access, field("key", &it.key), field("range_end", &it.range_end)])
        };
        return written(output::json(out, &permissions.iter().map(object).collect::<Vec<_>>()));
    }
    let rows = permissions.iter().map(|it| [access(it).to_owned(), keys(&it.key, &it.range_end)]);
    written(output::rows(out, format, ["access", "keys"], rows))
}

/// As in all other output, bytes that are not UTF-8 get a field of their own.
fn field(name: &str, bytes: &[u8]) -> (String, Value) {
    match str::from_utf8(bytes) {
        Ok(text) => (name.to_owned(), text.into()),
        Err(_) => (format!("{name}_base64"), BASE64_STANDARD.encode(bytes).into()),
    }
}

/// Describes the keys that a key and a range end select.
fn keys(key: &[u8], range_end: &[u8]) -> String {
    match (key, range_end) {
        (_, b"") => format!("the key {}", for_shell(key)),
        (b"" | b"\0", b"\0") => "all keys".to_owned(),
        _ if prefix_end(key) == range_end => format!("keys with the prefix {}", for_shell(key)),
        (_, b"\0") => format!("keys from {} on", for_shell(key)),
        _ => format!("keys from {} to {}, exclusive", for_shell(key), for_shell(range_end)),
    }
}

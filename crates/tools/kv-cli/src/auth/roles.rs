//! `role`: adds, changes and lists roles.

use std::io::Write;
use std::os::unix::ffi::OsStrExt;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use kv_client::Client;
use kv_client::kv_proto::auth::{AuthCommand, Permission, Privilege, ROOT, Right};
use kv_client::kv_proto::{Range, prefix_end};
use serde_json::{Map, Value, json};

use super::{or_none, print_names, shown};
use crate::args::auth::{Access, PermittedKeys, RoleAction};
use crate::escape::for_shell;
use crate::failure::Failure;
use crate::output::{self, Format, written};

pub(crate) fn run(
    action: RoleAction,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let (change, name, outcome) = match action {
        RoleAction::List => return print_names(out, format, "role", &client.roles()?),
        RoleAction::Get { name } => return list(&name, client, format, out),
        RoleAction::Add { name } => {
            (AuthCommand::AddRole { name: name.clone() }, name, "was added".to_owned())
        }
        RoleAction::Delete { name } => {
            (AuthCommand::DeleteRole { name: name.clone() }, name, "was deleted".to_owned())
        }
        RoleAction::Grant { name, .. }
        | RoleAction::Revoke { name, .. }
        | RoleAction::GrantPrivilege { name, .. }
        | RoleAction::RevokePrivilege { name, .. }
            if name == ROOT =>
        {
            return Err(Failure::Usage("the role root always has every permission".into()));
        }
        // An unset variable in a script must not open the store.
        RoleAction::Grant { keys: PermittedKeys { key: Some(key), .. }, .. } if key.is_empty() => {
            let why = "KEY is empty, so this could give access to every key: specify a key, or use \
                       --all by itself";
            return Err(Failure::Usage(why.into()));
        }
        RoleAction::Grant { name, access, keys } => {
            let Range { key, range_end, .. } = range_of(&keys)?;
            let (right, verb) = match access {
                Access::Read => (Right::Read, "read"),
                Access::Write => (Right::Write, "write"),
                Access::Readwrite => (Right::ReadWrite, "read and write"),
            };

            let text = format!("may {verb} {}", describe_keys(&key, &range_end));
            let permission = Permission::new(right, key, range_end);
            (AuthCommand::GrantPermission { role: name.clone(), permission }, name, text)
        }
        RoleAction::Revoke { name, keys } => {
            let Range { key, range_end, .. } = range_of(&keys)?;
            let text = format!("has lost its permission for {}", describe_keys(&key, &range_end));
            (AuthCommand::RevokePermission { role: name.clone(), key, range_end }, name, text)
        }
        RoleAction::GrantPrivilege { name, privilege } => {
            let privilege = Privilege::from(privilege);
            let text = format!("has the privilege {}", privilege.name());
            (AuthCommand::GrantPrivilege { role: name.clone(), privilege }, name, text)
        }
        RoleAction::RevokePrivilege { name, privilege } => {
            let privilege = Privilege::from(privilege);
            let text = format!("has lost the privilege {}", privilege.name());
            (AuthCommand::RevokePrivilege { role: name.clone(), privilege }, name, text)
        }
    };

    client.change_auth(change).map_err(Failure::Write)?;

    let text = format!("role {} {outcome}", shown(&name));
    output::result(out, format, &text, &json!({ "role": name }))
}

fn range_of(keys: &PermittedKeys) -> Result<Range, Failure> {
    match &keys.key {
        Some(key) => keys.selection.range(key.as_bytes()),
        // Only `--all` has no key.
        None => Ok(Range::prefix(b"")),
    }
}

fn list(
    role: &str,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let permissions = client.permissions_of(role)?;
    // Those of root go without saying.
    let privileges = if role == ROOT { Vec::new() } else { or_none(client.privileges_of(role))? };

    if format == Format::Json {
        let objects = permissions.iter().map(|it| Value::from(to_json(it)));
        let privileges = privileges.iter().map(|it| json!({ "privilege": it.name() }));
        return written(output::json(out, &objects.chain(privileges).collect::<Vec<_>>()));
    }

    let rows = permissions.iter().map(|permission| {
        [access(permission).to_owned(), describe_keys(&permission.key, &permission.range_end)]
    });
    let privileges = privileges.iter().map(|it| ["privilege".to_owned(), it.name().to_owned()]);
    written(output::rows(out, format, ["access", "keys"], rows.chain(privileges)))
}

fn access(permission: &Permission) -> &'static str {
    match permission.right {
        Right::Read => "read",
        Right::Write => "write",
        Right::ReadWrite => "readwrite",
    }
}

fn to_json(permission: &Permission) -> Map<String, Value> {
    Map::from_iter([
        ("access".to_owned(), access(permission).into()),
        field("key", &permission.key),
        field("range_end", &permission.range_end),
    ])
}

/// Returns the JSON field `NAME`, or `NAME_base64` for bytes that are not UTF-8.
fn field(name: &str, bytes: &[u8]) -> (String, Value) {
    match str::from_utf8(bytes) {
        Ok(text) => (name.to_owned(), text.into()),
        Err(_) => (format!("{name}_base64"), BASE64_STANDARD.encode(bytes).into()),
    }
}

/// Describes the keys that a key and a range end select.
fn describe_keys(key: &[u8], range_end: &[u8]) -> String {
    match (key, range_end) {
        (_, b"") => format!("the key {}", for_shell(key)),
        (b"" | b"\0", b"\0") => "all keys".to_owned(),
        _ if prefix_end(key) == range_end => format!("keys with the prefix {}", for_shell(key)),
        (_, b"\0") => format!("keys from {} on", for_shell(key)),
        _ => format!("keys from {} to {}, exclusive", for_shell(key), for_shell(range_end)),
    }
}

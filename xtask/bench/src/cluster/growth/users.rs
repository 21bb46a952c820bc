//! The cases of many users, roles and permissions. Root makes each change, and the trial's user
//! then writes under the new rights.

use kv_proto::auth::{AuthCommand, Permission, Right};
use xtask::failure::Failure;

use super::trial::{Case, LIMITED_USER, Measured, Trial, put};

pub(super) const CASES: &[Case] = &[
    ("N users share N permissions: one change", 300, share_role),
    ("a user has N roles: one change", 500, hold_roles),
];

fn share_role(trial: &mut Trial<'_>, size: usize) -> Measured {
    for number in 0..size {
        let user = format!("user-{number}");
        trial.change_auth(AuthCommand::AddUser { name: user.clone(), hash: None })?;
        trial.change_auth(AuthCommand::GrantRole { user, role: LIMITED_USER.into() })?;
    }
    for number in 0..size {
        permit(trial, LIMITED_USER, number)?;
    }
    change(trial, size)
}

fn hold_roles(trial: &mut Trial<'_>, size: usize) -> Measured {
    for number in 0..size {
        let role = format!("role-{number}");
        trial.change_auth(AuthCommand::AddRole { name: role.clone() })?;
        permit(trial, &role, number)?;
        trial.change_auth(AuthCommand::GrantRole { user: LIMITED_USER.into(), role })?;
    }
    change(trial, size)
}

fn permit(trial: &mut Trial<'_>, role: &str, number: usize) -> Result<(), Failure> {
    let permission = Permission::prefix(Right::ReadWrite, format!("{number:06}/").as_bytes());
    trial.change_auth(AuthCommand::GrantPermission { role: role.into(), permission })
}

fn change(trial: &mut Trial<'_>, size: usize) -> Measured {
    trial.time(|trial| {
        permit(trial, LIMITED_USER, size)?;
        trial.call("KV/Put", &put(0))
    })
}

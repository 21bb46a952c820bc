//! The service `Auth`, as an etcd answers it whose permissions are off. There are no users and no
//! roles.

use super::Etcd;
use super::messages::{
    AuthDisableRequest, AuthDisableResponse, AuthRoleListRequest, AuthRoleListResponse,
    AuthStatusRequest, AuthStatusResponse, AuthUserListRequest, AuthUserListResponse,
};
use super::status::{Code, Result, Status};
use crate::node::Node;

const NOT_ENABLED: Status =
    Status::new(Code::FailedPrecondition, "etcdserver: authentication is not enabled");
const NO_ROOT: Status =
    Status::new(Code::FailedPrecondition, "etcdserver: root user does not exist");
const NO_USER: Status = Status::new(Code::FailedPrecondition, "etcdserver: user name not found");
const NO_ROLE: Status = Status::new(Code::FailedPrecondition, "etcdserver: role name not found");
const NO_PERMISSIONS: Status = Status::new(
    Code::FailedPrecondition,
    "etcdserver: authentication is not supported: all clients have full access",
);

/// Returns why a method of this service fails, if it does so whatever the request says.
pub(super) fn refusal(method: &str) -> Option<Status> {
    Some(match method {
        "Authenticate" => NOT_ENABLED,
        "AuthEnable" => NO_ROOT,
        "UserAdd" | "RoleAdd" => NO_PERMISSIONS,
        "UserGet" | "UserDelete" | "UserChangePassword" | "UserGrantRole" | "UserRevokeRole" => {
            NO_USER
        }
        "RoleGet" | "RoleDelete" | "RoleGrantPermission" | "RoleRevokePermission" => NO_ROLE,
        _ => return None,
    })
}

impl<N: Node> Etcd<N> {
    pub(super) async fn auth_status(&self, _: AuthStatusRequest) -> Result<AuthStatusResponse> {
        let header = Some(self.current_header().await?);
        Ok(AuthStatusResponse { header, enabled: false, auth_revision: 1 })
    }

    pub(super) async fn auth_disable(&self, _: AuthDisableRequest) -> Result<AuthDisableResponse> {
        Ok(AuthDisableResponse { header: Some(self.current_header().await?) })
    }

    pub(super) async fn user_list(&self, _: AuthUserListRequest) -> Result<AuthUserListResponse> {
        let header = Some(self.current_header().await?);
        Ok(AuthUserListResponse { header, users: Vec::new() })
    }

    pub(super) async fn role_list(&self, _: AuthRoleListRequest) -> Result<AuthRoleListResponse> {
        let header = Some(self.current_header().await?);
        Ok(AuthRoleListResponse { header, roles: Vec::new() })
    }
}

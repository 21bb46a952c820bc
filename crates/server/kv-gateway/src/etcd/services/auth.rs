//! The service `Auth`, and the callers of all other services.
//!
//! The gateway decides nothing about rights. It finds out who has sent a request, and the node
//! decides each operation that it executes for that caller.

use std::sync::{Arc, PoisonError};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use etcd_messages::{self as m, Permission, PermissionType, ResponseHeader};
use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, HeaderName, HeaderValue};
use kv_http2::Fields;
use kv_node::admission::Action;
use kv_node::request_memory::Login;
use kv_proto::auth::{
    self, AuthCall, AuthCommand as Change, AuthError, AuthReply, CertifiedUser, Credentials, Right,
    Secret,
};
use kv_proto::{AdminReply, ClusterCommand, Principal, Rpc, RpcError, RpcReply};

use crate::calls::unexpected;
use crate::etcd::basics::status::{Result, Status};
use crate::etcd::state::server::Etcd;
use crate::node::{Credential, Node};

const TOKEN: HeaderName = HeaderName::from_static("token");

const NO_PERMISSION: Status = Status::invalid("etcdserver: permission not given");

/// Returns the token of a request, as etcd's clients send it.
pub(crate) fn token(headers: &HeaderMap) -> Option<HeaderValue> {
    headers.get(TOKEN).or_else(|| headers.get(AUTHORIZATION)).cloned()
}

/// Returns the token of a gRPC call.
pub(crate) fn grpc_token(fields: &Fields) -> Option<HeaderValue> {
    let token = fields.get("token").or_else(|| fields.get("authorization"))?;
    HeaderValue::from_maybe_shared(token.clone()).ok()
}

fn credential(token: &HeaderValue) -> Credential<'_> {
    Credential::Token(token.as_bytes().strip_prefix(b"Bearer ").unwrap_or(token.as_bytes()))
}

/// Whether [`Etcd::authorize`] may decide on a state that the leader has not confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// The response needs the current state, so a node that is behind fails.
    Required,
    /// The leader checks the permission again, so a failure to catch up is ignored.
    BestEffort,
}

/// Returns the permission that a method needs before it begins. Most methods query the node with
/// the node's own rights, so a method that is not listed needs root.
pub(crate) fn action_of(service: &str, method: &str) -> Option<Action> {
    match (service, method) {
        // These do nothing but execute operations as their caller.
        ("etcdserverpb.KV", "DeleteRange")
        | (
            "etcdserverpb.Lease"
            | "etcdserverpb.Auth"
            | "v3lockpb.Lock"
            | "v3electionpb.Election"
            | "grpc.health.v1.Health",
            _,
        ) => None,
        ("etcdserverpb.Cluster", "MemberList")
        | ("etcdserverpb.Maintenance", "Status" | "Alarm") => Some(Action::Observe),
        _ => Some(Action::Administer),
    }
}

/// Defines the methods that make one change, and respond with only a header.
macro_rules! changes {
    ($($method:ident($request:ident { $($field:ident),* }) -> $response:ident $change:block)*) => {
        $(pub(crate) async fn $method(&self, request: m::$request) -> Result<m::$response> {
            let m::$request { $($field),* } = request;
            Ok(m::$response { header: self.change($change).await? })
        })*
    };
}

impl<N: Node> Etcd<N> {
    /// Returns this service for the sender of a request. A bad token never falls back to the
    /// certificate.
    pub(crate) async fn for_sender(
        self: &Arc<Self>,
        token: Option<&HeaderValue>,
        certified: Option<&CertifiedUser>,
    ) -> Arc<Self> {
        if let Some(known) = self.for_known_sender(token, certified) {
            return known;
        }

        // The node may not have applied the login or the user yet. Without a leader it cannot catch
        // up, and its own state decides.
        Box::pin(self.calls.confirm_while_led()).await;
        let unknown = if token.is_some() { Principal::Invalid } else { Principal::Anonymous };
        self.for_known_sender(token, certified).unwrap_or_else(|| self.for_principal(unknown, None))
    }

    /// Like [`for_sender`](Self::for_sender), but returns `None` if the node may have to catch up
    /// to know the sender.
    pub(crate) fn for_known_sender(
        self: &Arc<Self>,
        token: Option<&HeaderValue>,
        certified: Option<&CertifiedUser>,
    ) -> Option<Arc<Self>> {
        let credential = match (token, certified) {
            (Some(token), _) => credential(token),
            (None, Some(user)) => Credential::Certificate(user),
            (None, None) => return Some(Arc::clone(self)),
        };
        self.calls.node().identify(credential).map(|principal| self.for_principal(principal, token))
    }

    /// Returns this service for a principal. Consecutive requests with the same credentials share
    /// one instance.
    fn for_principal(&self, principal: Principal, token: Option<&HeaderValue>) -> Arc<Self> {
        let caller = self.calls.caller.identified_as(principal);
        let mut last = self.last_sender.lock().unwrap_or_else(PoisonError::into_inner);
        last.take_if(|last| last.calls.caller != caller || last.token.as_ref() != token);
        let new = || Arc::new(Self { token: token.cloned(), ..self.for_caller(caller) });
        Arc::clone(last.get_or_insert_with(new))
    }

    /// Counts a message on a stream as a use of the token that has opened the stream.
    pub(crate) fn use_token(&self) {
        if let Some(token) = &self.token {
            self.calls.node().identify(credential(token));
        }
    }

    /// Checks that the caller may do what the gateway executes by itself.
    pub(crate) async fn authorize(
        &self,
        action: Action,
        freshness: Freshness,
    ) -> std::result::Result<(), RpcError> {
        // This node may not have applied a revocation yet.
        if action != Action::Observe && freshness == Freshness::Required {
            self.calls.while_led(self.calls.confirm_here()).await.transpose()?;
        } else if action != Action::Observe {
            self.calls.confirm_while_led().await;
        }

        let name = if action == Action::Observe { "status" } else { "administration" };
        self.admit_or_audit(action, name).await
    }

    /// Rejects a caller without a login, before a large request is decoded.
    pub(crate) async fn require_login(&self) -> std::result::Result<(), RpcError> {
        match self.calls.login() {
            Login::Valid => Ok(()),
            Login::Missing => Box::pin(self.admit_or_audit(Action::Observe, "request")).await,
        }
    }

    /// As [`admit`](Self::admit), but catches up before a denial, and records the denial.
    async fn admit_or_audit(
        &self,
        action: Action,
        name: &'static str,
    ) -> std::result::Result<(), RpcError> {
        tokio::select! {
            biased;
            result = self.calls.unless_denied((name, None), || self.admit(action)) => result,
            // This node cannot catch up, so its own users and roles decide.
            () = self.quorum_lost() => self.admit(action).inspect_err(|error| {
                self.calls.node().audit(self.calls.caller, (name, None), Some(error));
            }),
        }
    }

    /// As [`authorize`](Self::authorize), and records the operation in the audit log.
    pub(crate) async fn administer(
        &self,
        action: Action,
        name: &'static str,
    ) -> std::result::Result<(), RpcError> {
        self.authorize(action, Freshness::Required).await?;
        self.calls.node().audit(self.calls.caller, (name, None), None);
        Ok(())
    }

    /// Checks against what this node has applied so far.
    pub(crate) fn admit(&self, action: Action) -> std::result::Result<(), RpcError> {
        self.calls.node().admit_action(self.calls.caller, action)
    }

    pub(crate) async fn authenticate(
        &self,
        request: m::AuthenticateRequest,
    ) -> Result<m::AuthenticateResponse> {
        let credentials = Credentials::password(request.name, request.password);
        match self.ask(AuthCall::Login(credentials)).await? {
            (header, AuthReply::LoggedIn { token, .. }) => {
                Ok(m::AuthenticateResponse { header, token: token.expose().to_owned() })
            }
            _ => Err(unexpected().into()),
        }
    }

    pub(crate) async fn auth_status(
        &self,
        _: m::AuthStatusRequest,
    ) -> Result<m::AuthStatusResponse> {
        match self.ask(AuthCall::Status).await? {
            (header, AuthReply::Status { is_enabled, revision, .. }) => {
                Ok(m::AuthStatusResponse { header, enabled: is_enabled, auth_revision: revision })
            }
            _ => Err(unexpected().into()),
        }
    }

    changes! {
        auth_enable(AuthEnableRequest {}) -> AuthEnableResponse { Change::Enable }
        auth_disable(AuthDisableRequest {}) -> AuthDisableResponse { Change::Disable }
        user_delete(AuthUserDeleteRequest { name }) -> AuthUserDeleteResponse {
            Change::DeleteUser { name }
        }
        user_grant_role(AuthUserGrantRoleRequest { user, role }) -> AuthUserGrantRoleResponse {
            Change::GrantRole { user, role }
        }
        user_revoke_role(AuthUserRevokeRoleRequest { name, role }) -> AuthUserRevokeRoleResponse {
            Change::RevokeRole { user: name, role }
        }
        role_add(AuthRoleAddRequest { name }) -> AuthRoleAddResponse { Change::AddRole { name } }
        role_delete(AuthRoleDeleteRequest { role }) -> AuthRoleDeleteResponse {
            Change::DeleteRole { name: role }
        }
        role_grant(AuthRoleGrantPermissionRequest { name, perm })
            -> AuthRoleGrantPermissionResponse {
            Change::GrantPermission { role: name, permission: from_etcd(perm)? }
        }
        role_revoke(AuthRoleRevokePermissionRequest { role, key, range_end })
            -> AuthRoleRevokePermissionResponse {
            Change::RevokePermission { role, key: key.into(), range_end: range_end.into() }
        }
    }

    pub(crate) async fn user_add(
        &self,
        request: m::AuthUserAddRequest,
    ) -> Result<m::AuthUserAddResponse> {
        let hash = if request.options.is_some_and(|options| options.no_password) {
            None
        } else {
            Some(self.hash_of(request.password, &request.hashed_password).await?)
        };
        let header = self.change(Change::AddUser { name: request.name, hash }).await?;
        Ok(m::AuthUserAddResponse { header })
    }

    pub(crate) async fn user_change_password(
        &self,
        request: m::AuthUserChangePasswordRequest,
    ) -> Result<m::AuthUserChangePasswordResponse> {
        let hash = self.hash_of(request.password, &request.hashed_password).await?;
        let header = self.change(Change::SetPassword { name: request.name, hash }).await?;
        Ok(m::AuthUserChangePasswordResponse { header })
    }

    pub(crate) async fn user_get(
        &self,
        request: m::AuthUserGetRequest,
    ) -> Result<m::AuthUserGetResponse> {
        let (header, roles) = self.names(AuthCall::User(request.name)).await?;
        Ok(m::AuthUserGetResponse { header, roles })
    }

    pub(crate) async fn user_list(
        &self,
        _: m::AuthUserListRequest,
    ) -> Result<m::AuthUserListResponse> {
        let (header, users) = self.names(AuthCall::Users).await?;
        Ok(m::AuthUserListResponse { header, users })
    }

    pub(crate) async fn role_list(
        &self,
        _: m::AuthRoleListRequest,
    ) -> Result<m::AuthRoleListResponse> {
        let (header, roles) = self.names(AuthCall::Roles).await?;
        Ok(m::AuthRoleListResponse { header, roles })
    }

    pub(crate) async fn role_get(
        &self,
        request: m::AuthRoleGetRequest,
    ) -> Result<m::AuthRoleGetResponse> {
        match self.ask(AuthCall::Role(request.role)).await? {
            (header, AuthReply::Permissions(all)) => {
                Ok(m::AuthRoleGetResponse { header, perm: all.into_iter().map(to_etcd).collect() })
            }
            _ => Err(unexpected().into()),
        }
    }

    /// Returns the hash of a password, or else the hash that the client has made.
    async fn hash_of(&self, password: String, hashed: &str) -> Result<Secret> {
        if password.is_empty() && !hashed.is_empty() {
            let hash =
                BASE64_STANDARD.decode(hashed).ok().and_then(|it| String::from_utf8(it).ok());
            return Ok(hash.ok_or(RpcError::Auth(AuthError::InvalidHash))?.into());
        }

        match self.ask(AuthCall::Hash(password.into())).await? {
            (_, AuthReply::Hash(hash)) => Ok(hash),
            _ => Err(unexpected().into()),
        }
    }

    async fn change(&self, change: Change) -> Result<Option<ResponseHeader>> {
        let mut bytes = Vec::new();
        ClusterCommand::Auth(change).encode(&mut bytes)?;
        let (header, _) = self.calls.call(&Rpc::Write(&bytes)).await?;

        // The client expects its change in force on this node, also for reads that may be stale.
        self.calls.confirm_while_led().await;
        Ok(Some(self.header(&header)))
    }

    async fn names(&self, call: AuthCall) -> Result<(Option<ResponseHeader>, Vec<String>)> {
        match self.ask(call).await? {
            (header, AuthReply::Names(names)) => Ok((header, names)),
            _ => Err(unexpected().into()),
        }
    }

    async fn ask(&self, call: AuthCall) -> Result<(Option<ResponseHeader>, AuthReply)> {
        if let (header, RpcReply::Admin(reply)) =
            self.calls.call(&Rpc::Auth(Box::new(call))).await?
            && let AdminReply::Auth(reply) = *reply
        {
            return Ok((Some(self.header(&header)), reply));
        }
        Err(unexpected().into())
    }
}

fn from_etcd(permission: Option<Permission>) -> Result<auth::Permission> {
    let Permission { perm_type, key, range_end } = permission.ok_or(NO_PERMISSION)?;
    let right = match PermissionType::try_from(perm_type).map_err(|_| NO_PERMISSION)? {
        PermissionType::Read => Right::Read,
        PermissionType::Write => Right::Write,
        PermissionType::Readwrite => Right::ReadWrite,
    };
    Ok(auth::Permission::new(right, key, range_end))
}

fn to_etcd(permission: auth::Permission) -> Permission {
    let perm_type = match permission.right {
        Right::Read => PermissionType::Read,
        Right::Write => PermissionType::Write,
        Right::ReadWrite => PermissionType::Readwrite,
    };
    let key = permission.key.into();
    let range_end = permission.range_end.into();
    Permission { perm_type: perm_type as i32, key, range_end }
}

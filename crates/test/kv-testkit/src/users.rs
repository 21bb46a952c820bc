//! Two users for tests of authentication: root, and ann, who may read and write `ann/`.

use etcd_messages::{AuthenticateRequest, AuthenticateResponse};
use kv_client::{Client, Config, Credentials};
use kv_proto::auth::{AuthCommand, Permission, ROOT, Right};
use prost::Message;

use crate::{Cluster, TIMEOUT, grpc, wait_for};

/// The password of every user.
pub const PASSWORD: &str = "correct horse";

/// Returns the configuration of a client that logs in as `user`.
pub fn config(user: &str) -> Config {
    let mut config = Config::default().with_timeout(TIMEOUT);
    config.credentials = Some(Credentials::password(user, PASSWORD));
    config
}

/// Creates both users, and returns root's client. Authentication stays disabled.
pub fn add_users(cluster: &Cluster) -> Client {
    cluster.wait_for_features();
    let mut root = Client::with_config(cluster.endpoints(), config(ROOT)).unwrap();

    for name in [ROOT, "ann"] {
        root.add_user(name, Some(PASSWORD.into())).unwrap();
        root.change_auth(AuthCommand::AddRole { name: name.into() }).unwrap();
        root.change_auth(AuthCommand::GrantRole { user: name.into(), role: name.into() }).unwrap();
    }
    grant_to_ann(&mut root, Right::ReadWrite, "ann/");
    root
}

/// Creates both users, enables authentication, and returns root's client.
pub fn enable_auth(cluster: &Cluster) -> Client {
    let mut root = add_users(cluster);
    root.change_auth(AuthCommand::Enable).unwrap();

    // Logins fail until the leader has committed a key for tokens. Only this client waits for it.
    root.token().unwrap();
    root
}

pub fn grant_to_ann(root: &mut Client, right: Right, prefix: &str) {
    let permission = Permission::prefix(right, prefix.as_bytes());
    root.change_auth(AuthCommand::GrantPermission { role: "ann".into(), permission }).unwrap();
}

/// Logs in through etcd's API, and returns the token.
pub fn token(client: &mut grpc::Client, user: &str) -> String {
    let login = AuthenticateRequest { name: user.into(), password: PASSWORD.into() };

    wait_for("a login", || {
        let response: Result<AuthenticateResponse, _> =
            client.call("/etcdserverpb.Auth/Authenticate", &login);
        match response {
            // On a busy machine, the password hash can outlast the request's timeout.
            Err(failure) if failure.message.ends_with("retry the login") => None,
            response => Some(response.unwrap().token),
        }
    })
}

/// Makes a gRPC call with this token, and returns its status code.
pub fn status_code(
    client: &mut grpc::Client,
    method: &str,
    token: Option<&str>,
    request: &impl Message,
) -> u16 {
    let headers = Vec::from_iter(token.map(|token| ("token", token)));
    let mut stream = client.open(method, &headers).unwrap();
    stream.send(request);
    stream.finish();

    stream.receive::<()>().err().map_or(0, |failure| failure.code)
}

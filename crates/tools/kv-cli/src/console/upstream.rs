//! [`Upstream`]: sends the console's requests to a node, as the user of this process.
//!
//! The browser's headers are not forwarded, so it cannot log in as another user. If the node fails,
//! the next endpoint is used, but a change with an unknown outcome is not retried. With `--user`,
//! an expired login is renewed. After a saved login expires, the user must restart the command.

use std::io;
use std::time::Duration;

use etcd_migrate::http2::{self, Connection};
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Request, Response, StatusCode};
use hyper::body::Bytes;
use kv_client::kv_proto::auth::{AuthError, Secret};
use kv_client::kv_proto::{ExitCode, RpcError};
use kv_client::{Client, Config};
use serde_json::Value;
use tokio::sync::{Mutex, MutexGuard};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::MAX_BODY_BYTES;
use super::gate::Target;
use crate::failure::Failure;

/// The call that every page polls. It changes nothing, and needs no quorum.
const SESSION: &str = "session";

/// The timeout of all other calls, which is longer than a page waits.
const CALL_TIMEOUT: Duration = Duration::from_mins(10);

/// Sent until the first login. A node ignores this token while authentication is disabled, and
/// rejects it otherwise. Without any token, the node would act as the certificate's user.
const PLACEHOLDER: &str = "none";

pub(super) struct Upstream {
    endpoints: Vec<String>,
    config: Config,
    current: Mutex<CurrentNode>,
    identity: Mutex<Identity>,
}

/// The node in use. The console stays there until the node fails, because nodes lag differently.
#[derive(Default)]
struct CurrentNode {
    index: usize,
    connection: Option<Connection>,
}

/// How requests say who the user is.
#[derive(Clone, PartialEq)]
enum Identity {
    /// The user in the client certificate, if there is one.
    Implicit,
    Token(Secret),
    /// The login was denied. It is never retried, because a page that polls would try an outdated
    /// password every second.
    Rejected,
}

impl Upstream {
    pub(super) fn new(client: &Client) -> Self {
        let config = client.config();
        let identity = match &config.credentials {
            None => Identity::Implicit,
            Some(_) => Identity::Token(PLACEHOLDER.into()),
        };

        Self {
            endpoints: client.endpoints().all().to_vec(),
            config,
            current: Mutex::default(),
            identity: Mutex::new(identity),
        }
    }

    /// Returns the user that the node sees, or `None` if authentication is disabled.
    pub(super) async fn user(&self) -> Result<Option<String>, Failure> {
        let response = self.forward(&Target::Call(SESSION.into()), "{}".into()).await?;
        let session: Value = serde_json::from_slice(response.body()).unwrap_or_default();

        let Some(user) = session.get("user") else {
            let why = session["error"].as_str().unwrap_or("is it a current node of Quorate?");
            let status = response.status();
            return Err(Failure::Console(format!("the server responded {status}: {why}")));
        };
        Ok(user.as_str().map(str::to_owned))
    }

    /// Sends a request, and logs in if the node asks for that.
    pub(super) async fn forward(
        &self,
        target: &Target,
        body: Bytes,
    ) -> Result<Response<Bytes>, Failure> {
        let identity = self.identity().await?.clone();
        let mut response = self.send(target, &identity, &body).await?;

        if response.status() == StatusCode::UNAUTHORIZED {
            let renewed = self.log_in(&identity).await?;
            response = self.send(target, &renewed, &body).await?;
        }
        if response.status() == StatusCode::UNAUTHORIZED {
            return Err(needs_login());
        }
        Ok(response)
    }

    /// Waits for a login in progress, but not indefinitely, because the pages keep polling.
    async fn identity(&self) -> Result<MutexGuard<'_, Identity>, Failure> {
        let identity = timeout(self.config.timeout, self.identity.lock()).await;
        identity.map_err(|_| Failure::Console("the login has timed out".into()))
    }

    /// Replaces an identity that a node has rejected, and returns the new one.
    async fn log_in(&self, expired: &Identity) -> Result<Identity, Failure> {
        let mut identity = self.identity().await?;
        if *identity == Identity::Implicit {
            return Err(needs_login());
        }
        // A concurrent request may have logged in already.
        if *identity != *expired {
            return Ok(identity.clone());
        }

        let mut client = Client::with_config(&self.endpoints, self.config.clone())?;
        let token = spawn_blocking(move || client.token()).await;
        let token = token.map_err(|why| Failure::Console(why.to_string()))?;
        if token.as_ref().is_err_and(|error| error.exit_code() == ExitCode::NotPermitted) {
            *identity = Identity::Rejected;
        }

        *identity = Identity::Token(token?);
        Ok(identity.clone())
    }

    /// Tries the nodes in turn, but never retries a call that may have changed something.
    async fn send(
        &self,
        target: &Target,
        identity: &Identity,
        body: &Bytes,
    ) -> Result<Response<Bytes>, Failure> {
        let may_write = matches!(target, Target::Call(name) if name != SESSION);
        let limit = if may_write { CALL_TIMEOUT } else { self.config.timeout };
        let head = self.head(target, identity)?;

        let mut failures = Vec::new();
        for _ in &self.endpoints {
            let (index, connection) = self.connect().await?;
            let result = timeout(limit, exchange(&connection, head.clone(), body.clone())).await;
            match result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                Ok(response) => return Ok(response),
                Err(why) => failures.push(format!("{}: {why}", self.endpoints[index])),
            }

            // Fails over, unless a concurrent request has done so already.
            let mut current = self.current.lock().await;
            if current.index == index {
                *current = self.after(index);
            }
            if may_write {
                break;
            }
        }
        Err(Failure::Console(failures.join("; ")))
    }

    /// Builds the method, URL and headers of a request.
    fn head(&self, target: &Target, identity: &Identity) -> Result<Request<()>, Failure> {
        // Every node serves its console under this name, unlike the name of a load balancer.
        let base = if self.config.tls.is_some() { "https://localhost" } else { "http://localhost" };
        let head = match target {
            Target::Page => Request::get(format!("{base}/")),
            Target::File(name) => Request::get(format!("{base}/console/{name}")),
            Target::Call(name) => Request::post(format!("{base}/console/api/{name}"))
                .header(CONTENT_TYPE, "application/json"),
        };

        let head = match identity {
            Identity::Implicit => head,
            Identity::Token(token) => head.header(AUTHORIZATION, token.expose()),
            Identity::Rejected => return Err(needs_login()),
        };
        head.body(()).map_err(|why| Failure::Console(why.to_string()))
    }

    /// Returns an open connection, and the index of its endpoint.
    async fn connect(&self) -> Result<(usize, Connection), Failure> {
        // Without a timeout, polls would queue faster than unreachable nodes are tried.
        let current = timeout(self.config.timeout, self.current.lock()).await;
        let mut current = current.map_err(|_| Failure::Console("no node responds".into()))?;
        if let Some(connection) = &current.connection
            && connection.ready().await.is_ok()
        {
            return Ok((current.index, connection.clone()));
        }

        let mut failures = Vec::new();
        for _ in &self.endpoints {
            let address = &self.endpoints[current.index];
            match open(address.clone(), self.config.clone()).await {
                Ok(connection) => {
                    current.connection = Some(connection.clone());
                    return Ok((current.index, connection));
                }
                Err(why) => failures.push(format!("{address}: {why}")),
            }
            *current = self.after(current.index);
        }
        Err(Failure::Console(failures.join("; ")))
    }

    /// Returns the node to try after the one at `index` has failed.
    fn after(&self, index: usize) -> CurrentNode {
        CurrentNode { index: (index + 1) % self.endpoints.len(), connection: None }
    }
}

fn needs_login() -> Failure {
    Failure::Client(RpcError::Auth(AuthError::NoCredentials).into())
}

async fn open(address: String, config: Config) -> io::Result<Connection> {
    let dial = spawn_blocking(move || {
        // HTTP has no handshake that names the cluster, and the first request has the token.
        if config.credentials.is_some() {
            let client = Client::with_config([&address], config.clone());
            if client
                .and_then(|client| client.is_other_cluster(&address))
                .map_err(io::Error::other)?
            {
                return Err(io::Error::other("the node belongs to another cluster"));
            }
        }
        http2::dial(&address, config.tls.as_ref(), config.timeout)
    });
    Connection::start(dial.await??).await
}

/// Sends one request, and reads its entire response.
async fn exchange(
    connection: &Connection,
    head: Request<()>,
    body: Bytes,
) -> io::Result<Response<Bytes>> {
    let cause = |why| connection.cause(&why);
    let mut requests = connection.ready().await.map_err(cause)?;
    let (response, mut sender) = requests.send_request(head, false).map_err(cause)?;
    // If the node has closed the stream already, its response says why.
    let _ = sender.send_data(body, true);

    let (head, mut stream) = response.await.map_err(cause)?.into_parts();
    let mut received = Vec::new();
    while let Some(data) = stream.data().await.transpose().map_err(cause)? {
        if received.len() + data.len() > MAX_BODY_BYTES {
            return Err(io::Error::other("the response is too large"));
        }
        stream.flow_control().release_capacity(data.len()).map_err(cause)?;
        received.extend_from_slice(&data);
    }

    let mut response = Response::new(received.into());
    *response.status_mut() = head.status;
    *response.headers_mut() = head.headers;
    Ok(response)
}

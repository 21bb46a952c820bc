//! Permits waiting nodes to bootstrap their cluster.
//!
//! A node counts the permission for one decision, and does not store it. So the client repeats it
//! until a node runs, and a client that gives up leaves nothing behind.

use std::thread;
use std::time::Duration;

use kv_proto::{ClientHello, ExitCode};

use crate::client::Client;
use crate::connection::{Connection, ConnectionError};
use crate::deadline::Deadline;
use crate::error::{Error, Reason};

const PAUSE: Duration = Duration::from_millis(200);

/// A long timeout is for nodes that have yet to start, and one silent node must not use it up.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of [`Client::bootstrap`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bootstrap {
    /// The nodes were waiting, and have started since they got the permission.
    Permitted,
    /// A node was running already, so nothing has changed.
    Unnecessary,
}

impl Client {
    /// Permits a new cluster, and waits until one of its nodes runs. The nodes accept the
    /// permission only while all initial members are new. This does not log in, because they have
    /// no users.
    ///
    /// # Errors
    ///
    /// Fails if a node denies the permission, or if none runs within the timeout.
    pub fn bootstrap(&self) -> Result<Bootstrap, Error> {
        let deadline = Deadline::after(self.options().timeout);
        let greet = |address, hello| {
            let deadline = deadline.at_most(ATTEMPT_TIMEOUT);
            Connection::connect(address, hello, &self.connector().config, &deadline)
        };

        let mut outcome = Bootstrap::Unnecessary;
        let mut obstacle = Error::NoEndpoints;
        while deadline.remaining().is_some() {
            // Every node is asked first, because any that runs shows that the cluster exists.
            let mut waiting = Vec::new();
            for address in self.endpoints().all() {
                let Err(why) = greet(address, ClientHello::default()) else { return Ok(outcome) };

                let is_waiting = matches!(why, ConnectionError::Waiting(_));
                if is_waiting {
                    waiting.push(address);
                }
                // What a node waits for explains more than the silence of another one.
                if is_waiting || obstacle.waiting_reason().is_none() {
                    obstacle = failure(address, why, &deadline)?;
                }
            }

            for address in waiting {
                match greet(address, ClientHello::permitting_bootstrap()) {
                    Err(ConnectionError::Refused(why))
                        if ExitCode::of(&why) == ExitCode::NotPermitted =>
                    {
                        return Err(Error::Server(why));
                    }
                    // The next round shows the effect.
                    _ => outcome = Bootstrap::Permitted,
                }
            }
            thread::sleep(PAUSE);
        }
        Err(obstacle)
    }
}

/// Describes a failed handshake. Returns it as an error if another attempt cannot help.
fn failure(address: &str, why: ConnectionError, deadline: &Deadline) -> Result<Error, Error> {
    let reason = match why {
        ConnectionError::Refused(why) if !why.is_temporary() => return Err(Error::Server(why)),
        ConnectionError::Unreachable(_) => Reason::from(why).with_hint(),
        other => other.into(),
    };

    let waited = deadline.allowed();
    let error = Error::Unavailable { waited, address: address.to_owned(), reason };
    if error.exit_code() == ExitCode::NotPermitted { Err(error) } else { Ok(error) }
}

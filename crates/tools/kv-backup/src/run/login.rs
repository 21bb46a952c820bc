//! [`Login`]: the credentials of a process that runs for months.
//!
//! A password file and a saved login are read again for each connection, so that an operator can
//! replace them without a restart.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use kv_client::kv_proto::ExitCode;
use kv_client::kv_proto::auth::Secret;
use kv_client::{Config, Credentials};
use kv_connect::{ConnectArgs, logins};

use crate::failure::Failure;

/// Each failed login is in the audit log, and counts against this machine.
const PAUSE_AFTER_DENIAL: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Login {
    args: ConnectArgs,
    /// With the credentials from the start, which may have come from a prompt or a pipe.
    config: Config,
    denied: Mutex<Option<Denial>>,
}

/// The last login that the cluster has denied.
#[derive(Debug)]
struct Denial {
    credentials: Option<Credentials>,
    at: Instant,
    failure: Failure,
}

impl Login {
    pub(super) fn new(args: ConnectArgs, connect_timeout: Duration) -> Result<Self, String> {
        let mut config = args.with_credentials(args.config()?)?;
        config.connect_timeout = Some(connect_timeout.max(config.timeout / 3));
        Ok(Self { args, config, denied: Mutex::default() })
    }

    pub(super) fn timeout(&self) -> Duration {
        self.config.timeout
    }

    pub(super) fn has_tls_or_user(&self) -> bool {
        self.config.tls.is_some() || self.args.login.user.is_some()
    }

    pub(super) fn anonymous(&self) -> Config {
        // The archiver follows a restored cluster, so it shares no pin between its connections.
        let mut config = self.config.for_one_cluster();
        config.credentials = None;
        config
    }

    /// Returns the configuration with the current credentials.
    pub(super) fn config(&self) -> Config {
        let mut config = self.config.for_one_cluster();

        // A password from a prompt or a pipe cannot be read again.
        let login = &self.args.login;
        if login.user.is_none() || login.password_file.as_ref().is_some_and(|it| it.is_file()) {
            config = self.args.with_credentials(self.anonymous()).unwrap_or(config);
        }
        config
    }

    /// Returns the token of the saved login, unless it is not for a node with this timeline.
    pub(super) fn saved_token(&self, timeline: Option<u64>) -> Option<Secret> {
        let Some(Credentials::Token(token)) = self.config().credentials else { return None };

        let tls = self.config.tls.is_some().then_some(&self.args.tls);
        let (_, issuer) = logins::find(&self.args.endpoints().ok()?, tls)?;
        (issuer.is_none() || issuer == timeline).then_some(token)
    }

    /// Calls `log_in`, unless the same credentials were denied a moment ago.
    pub(super) fn attempt<T>(
        &self,
        log_in: impl FnOnce(&Config) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let config = self.config();
        let denied = || self.denied.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(Denial { credentials, at, failure }) = &*denied()
            && *credentials == config.credentials
            && at.elapsed() < PAUSE_AFTER_DENIAL
        {
            return Err(failure.clone());
        }

        let result = log_in(&config);
        if let (Some(Credentials::Token(old)), Some(new)) =
            (&config.credentials, config.renewed_token())
        {
            logins::renew(old, &new);
        }

        result.inspect_err(|failure| {
            if failure.code == ExitCode::NotPermitted {
                *denied() = Some(Denial {
                    credentials: config.credentials,
                    at: Instant::now(),
                    failure: failure.clone(),
                });
            }
        })
    }
}

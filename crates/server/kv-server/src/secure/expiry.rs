//! [`Warnings`]: announces in the log what no node can renew by itself.

use std::path::Path;

use kv_proto::certificates::{RENEWAL_WARNING_SECONDS, ROTATION_WARNING_SECONDS};
use kv_store::Auth;
use log::warn;

use super::issue::{DAY, validity_of};

#[derive(Debug, Default)]
pub(super) struct Warnings {
    /// The day of the last check, counted from 1970.
    day: Option<u64>,
}

impl Warnings {
    /// Logs the warnings that are due, once a day.
    pub(super) fn log(&mut self, auth: &Auth, data_dir: &Path, now_unix_seconds: u64) {
        let Some(validity) = validity_of(auth.keyring()) else { return };
        if self.day.replace(now_unix_seconds / DAY) == Some(now_unix_seconds / DAY) {
            return;
        }

        if !validity.contains(&now_unix_seconds) {
            warn!(
                "clients reject the cluster's certificate authority, which is valid only from {} \
                 to {}: check the clocks, or run 'kv-server reset-authority {}'",
                units::time_text(validity.start),
                units::time_text(validity.end),
                flags::shell_path(data_dir)
            );
        } else if validity.end - now_unix_seconds < ROTATION_WARNING_SECONDS {
            let end = units::time_text(validity.end);
            warn!("the cluster's certificate authority expires at {end}: run 'kv-cli cert rotate'");
        }

        let mut due = auth.unrenewed_certificates(now_unix_seconds);
        due.retain(|it| it.expires_at - now_unix_seconds < RENEWAL_WARNING_SECONDS);
        if let Some(first) = due.first() {
            let others = match due.len() - 1 {
                0 => String::new(),
                count => format!(", and {count} more within 30 days"),
            };
            warn!(
                "the certificate of user {:?} expires at {}{others}: see 'kv-cli cert list', and \
                 renew with 'kv-cli cert client'",
                first.user,
                units::time_text(first.expires_at)
            );
        }
    }
}

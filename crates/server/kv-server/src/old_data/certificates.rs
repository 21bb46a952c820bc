//! The certificates of version 0.1.2, which has not recorded those that it issued.
//!
//! Such a certificate is recorded at its first use, so that it can be listed and revoked.

use crossbeam_channel::{Receiver, Sender, bounded};
use kv_client::ConnectionError;
use kv_proto::certificates::IssuedCertificate;
use kv_proto::keyring::KeyringCommand;
use kv_store::SharedAuth;
use log::debug;

const MAX_UNRECORDED: usize = 1024;

/// The certificates that clients have presented, and the cluster has no record of.
#[derive(Debug)]
pub(crate) struct Unrecorded {
    sender: Sender<IssuedCertificate>,
    presented: Receiver<IssuedCertificate>,
}

impl Unrecorded {
    pub(crate) fn new() -> Self {
        let (sender, presented) = bounded(MAX_UNRECORDED);
        Self { sender, presented }
    }

    pub(crate) fn sender(&self) -> Sender<IssuedCertificate> {
        self.sender.clone()
    }

    /// Proposes a record of each certificate that still has none.
    pub(crate) fn record(
        &self,
        auth: &SharedAuth,
        propose: impl Fn(KeyringCommand) -> Result<(), ConnectionError>,
    ) {
        let all: Vec<_> = self.presented.try_iter().collect();
        let mut new = all.into_iter().filter(|it| !auth.get().has_record_of(it.id.serial));

        // After a failure, the client's next connection retries.
        if let Err(why) = new.try_for_each(|it| propose(KeyringCommand::Record(it))) {
            debug!("cannot record a certificate: {why}");
        }
    }
}

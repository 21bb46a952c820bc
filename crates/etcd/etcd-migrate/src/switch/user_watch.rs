//! [`UserWatch`]: notices a change of the source's users or roles, which no alarm prevents.
//!
//! Each read needs a quorum, and waits for seconds once members have stopped. On the thread of the
//! switch, that would prolong the pause.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{io, thread};

use kv_client::kv_proto::standby::SourceAuth;

use crate::Etcd;

/// A change is missed if the source loses its quorum within this time.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The next read needs a login, which is expensive for whoever has the address now.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Its thread ends after this is dropped.
#[derive(Debug)]
pub(super) struct UserWatch {
    has_changed: Arc<AtomicBool>,
}

impl UserWatch {
    /// Uses each of the `clients` until it fails, and then the next.
    pub(super) fn start(mut clients: Vec<Etcd>, copied: SourceAuth) -> io::Result<Self> {
        // The login must not compete with the drain. The thread handles any result again.
        if let Some(first) = clients.first_mut() {
            let _ = first.auth_version();
        }

        let has_changed = Arc::<AtomicBool>::default();
        let flag = Arc::clone(&has_changed);

        thread::Builder::new().name("users".into()).spawn(move || {
            while Arc::strong_count(&flag) > 1
                && let Some(client) = clients.first_mut()
            {
                match client.have_users_changed(copied) {
                    Ok(false) => thread::sleep(POLL_INTERVAL),
                    Ok(true) => return flag.store(true, Ordering::Relaxed),
                    Err(_) => {
                        clients.rotate_left(1);
                        thread::sleep(RETRY_PAUSE);
                    }
                }
            }
        })?;
        Ok(Self { has_changed })
    }

    pub(super) fn has_changed(&self) -> bool {
        self.has_changed.load(Ordering::Relaxed)
    }
}

//! [`SettingsInForce`]: the settings that the cluster stores, and the flags of this node for those
//! that it does not.
//!
//! The apply thread learns of a change from the store, and passes the values on: to the store, the
//! event loop, the sender of snapshots, and the watches. Other threads read them here.
//! [`ChangedFlags`] are proposed to the cluster.

mod changed_flags;
mod memory;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kv_proto::{ClusterSettings, Setting};

pub(crate) use changed_flags::ChangedFlags;
pub(crate) use memory::CacheSizes;

/// The settings in force on this node. Clones share them.
#[derive(Clone, Debug)]
pub struct SettingsInForce {
    /// The values that count where the cluster has set none.
    own: ClusterSettings,
    /// By the numbers of the settings.
    current: Arc<[AtomicU64]>,
}

impl SettingsInForce {
    /// Starts with the flags, and the defaults of all other settings.
    pub fn new(flags: &ClusterSettings) -> Self {
        let defaults = Setting::ALL.iter().filter_map(|it| Some((*it, it.default_value()?)));
        let own = flags.or(&defaults.collect()).or(&memory::defaults());
        Self { current: Setting::ALL.iter().map(|it| own.limit(*it).into()).collect(), own }
    }

    /// Returns the values in force when the cluster has set these.
    pub(crate) fn values(&self, set: &ClusterSettings) -> ClusterSettings {
        set.or(&self.own)
    }

    /// Puts the [`values`](Self::values) into force for all threads.
    pub(crate) fn follow(&self, values: &ClusterSettings) {
        for (setting, current) in Setting::ALL.iter().zip(&*self.current) {
            current.store(values.limit(*setting), Ordering::Relaxed);
        }
    }

    /// Returns the current value of a setting.
    pub(crate) fn get(&self, setting: Setting) -> u64 {
        self.current[setting as usize].load(Ordering::Relaxed)
    }

    /// Returns how long a superseded revision can be read; zero for no time limit.
    pub(crate) fn keep_time(&self) -> Duration {
        Duration::from_millis(self.get(Setting::KeepTime))
    }
}

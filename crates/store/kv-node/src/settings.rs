//! [`SettingsInForce`]: the settings that the cluster stores, and the flags of this node for those
//! that it does not.
//!
//! The apply thread learns of a change from the store, and passes the values on: to the store, the
//! event loop, the sender of snapshots, and the watches. Other threads read them here.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kv_proto::{ClusterSettings, Limits, Setting};

/// The settings in force on this node. Clones share them.
#[derive(Clone, Debug)]
pub struct SettingsInForce {
    /// The values that count where the cluster has set none.
    flags: ClusterSettings,
    memory: Arc<Mutex<NodeMemory>>,
    /// By the numbers of the settings.
    current: Arc<[AtomicU64]>,
}

/// The memory that a node may use, which can change while the node runs.
#[derive(Clone, Debug, Default)]
pub struct NodeMemory {
    /// `None` if it is unknown.
    pub bytes: Option<u64>,
    /// The defaults that depend on it.
    pub defaults: ClusterSettings,
}

impl SettingsInForce {
    /// Starts with the flags, and the defaults of all other settings.
    pub fn new(flags: &ClusterSettings) -> Self {
        Self::with_memory(flags, NodeMemory::default())
    }

    pub fn with_memory(flags: &ClusterSettings, memory: NodeMemory) -> Self {
        let settings = Self {
            flags: flags.clone(),
            memory: Arc::new(Mutex::new(memory)),
            current: Setting::ALL.iter().map(|_| AtomicU64::default()).collect(),
        };
        settings.follow(&settings.values(&ClusterSettings::default()));
        settings
    }

    /// Returns the values in force when the cluster has set these.
    pub fn values(&self, set: &ClusterSettings) -> ClusterSettings {
        let fixed = Setting::ALL.iter().filter_map(|it| Some((*it, it.default_value()?)));
        set.or(&self.flags).or(&self.memory().defaults).or(&fixed.collect())
    }

    pub fn memory_bytes(&self) -> Option<u64> {
        self.memory().bytes
    }

    /// The apply thread puts the change into force in its next round.
    pub fn resize_memory(&self, memory: NodeMemory) {
        *self.memory() = memory;
    }

    fn memory(&self) -> MutexGuard<'_, NodeMemory> {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Puts the [`values`](Self::values) into force for all threads.
    pub(crate) fn follow(&self, values: &ClusterSettings) {
        for (setting, current) in Setting::ALL.iter().zip(&*self.current) {
            current.store(values.limit(*setting), Ordering::Relaxed);
        }
    }

    pub fn request_limits(&self) -> Limits {
        Limits::of_values(self.get(Setting::MaxRequestBytes), self.get(Setting::MaxTxnOps))
    }

    pub fn get(&self, setting: Setting) -> u64 {
        self.current[setting as usize].load(Ordering::Relaxed)
    }
}

/// How `cache-size` is divided, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CacheSizes {
    /// The latest records of the store.
    pub(crate) recent: usize,
    /// Values that were read from the state file.
    pub(crate) read: usize,
    pub(crate) events: usize,
}

impl CacheSizes {
    /// Returns the sizes that follow from these settings.
    pub(crate) fn of(settings: &ClusterSettings) -> Self {
        let all = settings.get(Setting::CacheSize);
        let all = usize::try_from(all.unwrap_or(0)).unwrap_or(usize::MAX);

        // Any burst of writes fills `recent`, whether or not anybody reads the values. The other
        // caches grow only when they are used.
        Self { recent: all / 8, read: all / 8 * 5, events: all / 4 }
    }
}

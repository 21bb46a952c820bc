//! [`Observer`]: tells the node of every change of a key, for statistics.

use std::fmt;

use crate::store::Store;

/// A put or a deletion, without its value.
#[derive(Clone, Copy, Debug)]
pub struct SizeChange<'a> {
    /// Its [number](crate::Change::number).
    pub number: u64,
    pub key: &'a [u8],
    /// The size of the value before and after it. `None` if the key does not exist.
    pub old_bytes: Option<u32>,
    pub new_bytes: Option<u32>,
}

type Listener = dyn Fn(SizeChange<'_>) + Send + Sync;

#[derive(Default)]
pub(crate) struct Observer(Option<Box<Listener>>);

impl Store {
    /// Calls `listener` for every change from now on. It delays the entry, so it must be quick.
    pub fn on_change(&mut self, listener: impl Fn(SizeChange<'_>) + Send + Sync + 'static) {
        self.local.observer.0 = Some(Box::new(listener));
    }
}

impl Observer {
    #[inline]
    pub(crate) fn notify<'a>(&self, change: impl FnOnce() -> SizeChange<'a>) {
        if let Some(listener) = &self.0 {
            listener(change());
        }
    }
}

impl fmt::Debug for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Observer").finish_non_exhaustive()
    }
}

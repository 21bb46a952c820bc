//! Multi-version concurrency control: the keys in memory, and how to find the versions of each.
//!
//! ```text
//!   Index: key  ->  KeyId  ->  History: the latest Version
//!                                 `-> Links: the records of the older ones, of all keys
//! ```
//!
//! The modules build on each other in this order, never the other way round:
//!
//! * `version`: a key's id, and one version of a key. `key`: the bytes of a key, quick to compare.
//! * `retention`: how much history is kept. `pins`: what long reads keep beyond that.
//! * `links`: how to get from the record of a version to that of the one before it.
//! * `history`: the versions of one key.
//! * `keys`: the ordered map from keys to their ids; `keys::hints` searches for many keys at once.
//! * `index`: the keys with their histories. `live_key`: what a lookup in it returns.
//!   `sweeps`: its large deletions, which take effect immediately and are worked off later.
//! * `leased_keys`: the keys of each lease.
//! * `build`: builds the index of a state from its records.

pub(crate) mod build;
pub(crate) mod history;
pub(crate) mod index;
pub(crate) mod key;
pub(crate) mod keys;
pub(crate) mod leased_keys;
pub(crate) mod links;
pub(crate) mod live_key;
pub(crate) mod pins;
pub(crate) mod retention;
pub(crate) mod sweeps;
pub(crate) mod version;

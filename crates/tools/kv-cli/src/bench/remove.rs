//! Deletes the keys of a run.

use kv_client::kv_proto::{Delete, ExitCode};
use kv_client::{Client, Error};

use crate::bench::keys::Keys;
use crate::failure::Failure;

/// Number of keys per command, so that other clients do not wait for long.
const KEYS_PER_DELETE: usize = 10_000;

/// Fails if keys with the same prefix exist, because they could be the user's.
pub(crate) fn expect_none(keys: &Keys, client: &mut Client) -> Result<(), Failure> {
    let mut range = keys.range();
    range.options.count_only = true;

    match client.range(&range)?.reply.count {
        0 => Ok(()),
        count => Err(Failure::Usage(format!(
            "the run could overwrite {count} keys that start with {:?}: raise --key-size to make \
             room for a random name, or use --keep-keys",
            keys.prefix()
        ))),
    }
}

/// Deletes all keys, also after a failed run. Returns the result of the run, or the reason why keys
/// are left.
pub(crate) fn all(
    keys: &Keys,
    client: &mut Client,
    measured: Result<(), Failure>,
) -> Result<(), Failure> {
    let Err(reason) = remove(keys, client) else { return measured };

    let message = format!(
        "the keys of this run could not be deleted: {reason}; delete them with 'kv-cli delete {} \
         --prefix'",
        keys.prefix()
    );

    Err(match measured {
        Ok(()) => Failure::Bench(message, ExitCode::Unavailable),
        Err(failure) => {
            let code = failure.exit_code();
            Failure::Bench(format!("{failure}\nkv-cli: {message}"), code)
        }
    })
}

fn remove(keys: &Keys, client: &mut Client) -> Result<(), Error> {
    for first in (0..keys.count()).step_by(KEYS_PER_DELETE) {
        let key = keys.key(first);
        let range_end = keys.end(first + KEYS_PER_DELETE as u64);
        client.delete_with(Delete { key: &key, range_end: &range_end, prev: false })?;
    }
    Ok(())
}

//! The keys that a demo has at its beginning.

use kv_client::{Client, Error};
use kv_proto::{Compare, Outcome, Put, Transaction};

const SAMPLE: [(&str, &str); 5] = [
    ("greeting", "hello"),
    ("services/mail", "10.0.0.7:25"),
    ("services/web/1", "10.0.0.8:443"),
    ("services/web/2", "10.0.0.9:443"),
    ("settings/colour", "blue"),
];

pub(super) fn write(client: &mut Client) -> Result<(), Error> {
    // With the comparison, a second attempt adds no revision.
    let (first_key, _) = SAMPLE[0];
    let puts = SAMPLE.map(|(key, value)| Put::new(key.as_bytes(), value.as_bytes()).into());
    let transaction = Transaction::new([Compare::missing(first_key.as_bytes())], puts);

    until_outcome_is_known(|| client.transaction(&transaction).map(drop))
}

/// The console is open already, so its user may depose the leader during the write. A new cluster
/// has no write IDs yet, with which the client would retry by itself.
fn until_outcome_is_known(mut attempt: impl FnMut() -> Result<(), Error>) -> Result<(), Error> {
    loop {
        match attempt() {
            Err(error) if error.outcome() == Outcome::Unknown => {}
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use kv_proto::RpcError;

    use super::*;

    #[test]
    fn a_leader_change_during_the_first_write_does_not_end_the_demo() {
        let failure = |error: RpcError| Err(Error::Server(error));

        for last in [Ok(()), failure(RpcError::NoLeader)] {
            let is_success = last.is_ok();
            let mut results = [failure(RpcError::LeadershipLost), last].into_iter();

            let result = until_outcome_is_known(|| results.next().expect("no third attempt"));
            assert_eq!((result.is_ok(), results.len()), (is_success, 0));
        }
    }
}

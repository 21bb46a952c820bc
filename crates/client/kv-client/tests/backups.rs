//! Tests which node a backup comes from, and how it ends.

use std::time::Duration;

use kv_client::{BackupOptions, Client, Config, Credentials, Error, Options};
use kv_proto::auth::AuthError;
use kv_proto::{BackupPiece, Rpc, RpcError, RpcReply};

use crate::fake::{Fake, Greeting, Play, nobody};

/// Starts a server with a backup of this number of pieces. Each piece contains its number.
fn serves(pieces: u64) -> Fake {
    Fake::single(move |call| match call {
        Rpc::Backup(asked) if asked.piece < pieces => Play::Reply(RpcReply::Backup(BackupPiece {
            bytes: asked.piece.to_le_bytes().as_slice().into(),
            is_last: asked.piece + 1 == pieces,
            done: asked.piece,
            total: pieces,
        })),
        _ => Play::Fail(RpcError::malformed("there is no such piece")),
    })
}

fn client(addresses: &[&str]) -> Client {
    let options = Options { timeout: Duration::from_secs(10) };
    Client::new(addresses.iter().copied(), options).expect("they are addresses")
}

#[test]
fn pieces_come_in_order_and_end_with_the_last_although_more_were_asked_for() -> Result<(), Error> {
    for count in [1, 2, 3, 100] {
        let server = serves(count);

        let mut numbers = Vec::new();
        for piece in client(&[&server.address]).backup(BackupOptions::default())? {
            let bytes = (*piece?.bytes).try_into().expect("a number");
            numbers.push(u64::from_le_bytes(bytes));
        }

        assert_eq!(numbers, (0..count).collect::<Vec<_>>());
    }
    Ok(())
}

#[test]
fn the_first_node_that_can_gives_it() -> Result<(), Error> {
    let busy = Fake::single(|_| Play::Fail(RpcError::Busy));
    let server = serves(3);
    let client = client(&[&nobody(), &busy.address, &server.address]);

    let backup = client.backup(BackupOptions::default())?;

    assert_eq!(backup.address(), server.address);
    assert_eq!(backup.count(), 3);
    Ok(())
}

#[test]
fn a_node_of_another_cluster_gets_no_login() -> Result<(), Error> {
    let reject = |error| Play::Fail(RpcError::Auth(error));
    let ours = Fake::single(move |call| match call {
        Rpc::Auth(_) => reject(AuthError::NotEnabled),
        _ => Play::Fail(RpcError::Busy),
    });
    let greeting = Greeting::Welcome { cluster_id: 8 };
    let theirs = Fake::start_with(1, greeting, move |_| reject(AuthError::LoginFailed));

    let mut config = Config::default().with_timeout(Duration::from_mins(1));
    config.credentials = Some(Credentials::password("root", "secret"));
    let client = Client::with_config([&ours.address, &theirs.address], config)?;

    let error = client.backup(BackupOptions::default()).expect_err("our only node is busy");
    assert!(error.to_string().contains("another cluster"), "{error}");
    Ok(())
}

#[test]
fn where_nobody_can_the_last_one_says_why() {
    let busy = Fake::single(|_| Play::Fail(RpcError::Busy));

    let refused = client(&[&busy.address]).backup(BackupOptions::default()).map(|_| ());
    let message = refused.expect_err("it is busy").to_string();
    assert!(message.contains("overloaded") && message.contains(&busy.address), "{message}");
}

/// Another node cannot continue a backup, because its state is from another moment.
#[test]
fn a_backup_that_breaks_off_ends_with_the_error_and_nothing_follows() -> Result<(), Error> {
    let server = Fake::single(|call| match call {
        Rpc::Backup(asked) if asked.piece < 2 => Play::Reply(RpcReply::Backup(BackupPiece {
            bytes: b"piece".as_slice().into(),
            is_last: false,
            done: 0,
            total: 0,
        })),
        _ => Play::Drop,
    });

    let mut backup = client(&[&server.address]).backup(BackupOptions::default())?;
    let came: Vec<bool> = backup.by_ref().map(|piece| piece.is_ok()).collect();

    assert_eq!(came, [true, true, false]);
    assert!(backup.next().is_none());
    Ok(())
}

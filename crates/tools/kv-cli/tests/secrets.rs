//! Tests that passwords, tokens and values go only where they belong.

use std::fs;
use std::sync::mpsc::channel;

use kv_client::kv_proto::auth::{AuthCall, AuthError, Credentials};
use kv_client::kv_proto::{Rpc, RpcError};

use crate::desk::Desk;
use crate::fake::{Fake, Greeting, Play};
use crate::prompt::Person;

#[test]
fn a_node_of_another_cluster_is_reported_and_gets_no_login() {
    let (logins, received) = channel();
    let other = Fake::start_with(1, Greeting::Welcome { cluster_id: 8 }, move |call| {
        // This token is the placeholder for one that is withheld.
        if let Rpc::Auth(call) = call
            && **call != AuthCall::Login(Credentials::Token("none".into()))
        {
            logins.send(()).unwrap();
        }
        Play::Fail(RpcError::Auth(AuthError::NoCredentials))
    });

    let desk = Desk::new();
    desk.limit_to("own/");
    let kv = format!("kv --endpoints $SERVER,{}", other.address);
    assert_eq!(desk.sh(&format!("{kv} login root:pw")).code, 0);

    // Without a user, the commands have the token of that login.
    for user in ["--user root:pw", ""] {
        for command in ["status", "doctor"] {
            let run = desk.sh(&format!("{kv} {user} {command}"));
            assert!(run.code == 3 && run.out.contains("different clusters"), "{run:?}");
        }
        for command in ["top", "audit", "member list", "endpoint health"] {
            desk.sh(&format!("{kv} {user} {command}"));
        }
    }

    let nested = format!("\"$PROGRAM\" --endpoints {} get k", other.address);
    desk.fails(&format!("KV_PASSWORD=pw kv --user root lock l -- {nested}"), 6, "");
    assert_eq!(received.try_iter().count(), 0);
}

#[test]
fn the_prompt_recalls_a_value_but_does_not_save_it() {
    let server = Fake::store();
    let mut person = Person::at(&server);
    person.sees("kv> ");

    for line in
        ["get first", "ptu k plum", "# put k plum", "txn plum", "put k 'a\rplum'", "put k plum"]
    {
        person.types(format!("{line}\r").as_bytes());
    }
    // The arrow key goes back to the last put.
    person.types(b"\x1b[A-jam\rlist --values\r");
    person.sees("k\tplum-jam");

    let saved = fs::read_to_string(person.state.path().join("kv-cli/history")).unwrap();
    assert_eq!(saved, "#V2\nget first\nlist --values\n");
}

//! Warns if a directory of credentials lists only one node.
//!
//! The file is never rewritten: it may be read-only, and advertised addresses may not work here.

use kv_client::Client;
use kv_client::kv_proto::ExitCode;
use kv_connect::ConnectArgs;

use crate::{interrupt, output};

/// `cert client` lists a node under the address that it has used, and under the advertised one.
const MAX_ADDRESSES_OF_A_NODE: usize = 2;

/// Checks the list after commands that have finished with this exit code.
pub(crate) fn check(connect: &ConnectArgs, client: &Client, code: u8) {
    let Some(file) = &connect.endpoints_file else { return };
    let Ok(listed) = connect.endpoints() else { return };
    if listed.len() > MAX_ADDRESSES_OF_A_NODE || interrupt::is_pending() {
        return;
    }

    // A client learns the members from the first node that it reaches.
    let knows_others = client.endpoints().all().len() > listed.len();
    let file = file.display();
    if code == ExitCode::Unavailable.code() && !knows_others {
        let listed = listed.join(" and ");
        output::note(&format!("{file} lists only {listed}: if there are more nodes, add them"));
    }

    // After a success, a node is known to be up, and can name the members that the list lacks.
    if code == 0
        && knows_others
        && let Ok(status) = client.status(client.endpoints().current())
    {
        let addresses = status.reply.members.into_iter().filter_map(|member| member.client_address);
        let (known, missing): (Vec<_>, Vec<_>) =
            addresses.partition(|address| listed.contains(address));
        // A list without any member's address probably names a load balancer.
        if known.len() == 1 && !missing.is_empty() {
            output::warn(&format!(
                "{file} lists only one node, so commands fail while that node is down: add \
                 https://{}",
                missing.join(",https://")
            ));
        }
    }
}

//! `member`: shows the members of the cluster, and changes them.

use std::io::Write;

use addresses::Address;
use kv_client::kv_proto::{Member, MemberCommand, NewMember, Role};
use kv_client::{Client, NodeRow};
use kv_doctor::{Details, Observation};
use kv_report::PortKind;
use serde::Serialize;
use serde_json::json;

use super::health;
use crate::args::commands::MemberAction;
use crate::escape;
use crate::failure::Failure;
use crate::output::{self, Format, written};

pub(crate) fn run(
    action: &MemberAction,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let (id, command, done) = match *action {
        MemberAction::List => return list(client, format, out),
        MemberAction::Add { ref address, learner } => {
            let role = if learner { NewMember::Learner } else { NewMember::Voter };
            return print_join_command(client, role, address.as_ref(), format, out);
        }
        MemberAction::Replace { old, ref address } => {
            let role = NewMember::ReplacementOf(old);
            return print_join_command(client, role, address.as_ref(), format, out);
        }
        MemberAction::Promote { id } => {
            (id, MemberCommand::Promote { id }, "will become a voter once it has caught up")
        }
        MemberAction::Remove { id, ref address } => {
            check_removal(client, id, address.as_ref())?;
            (id, MemberCommand::Remove { id }, "was removed")
        }
    };

    client.change_members(command).map_err(Failure::Write)?;
    output::result(out, format, &format!("node {id} {done}"), &json!({ "id": id }))
}

/// Rejects a removal that may be meant for another cluster, which has the same IDs.
fn check_removal(client: &mut Client, id: u64, address: Option<&Address>) -> Result<(), Failure> {
    let nodes = client.cluster_status()?.nodes;
    // The cluster itself reports an unknown ID, or a removal that is complete.
    let Some(NodeRow { member, status, .. }) = nodes.iter().find(|row| row.member.id == id) else {
        return Ok(());
    };

    let shown = escape::for_shell(member.raft_address.as_bytes());
    let mut known = [Some(&member.raft_address), member.client_address.as_ref()].into_iter();
    let why = match address.map(Address::to_string) {
        Some(given) if known.any(|it| it.is_some_and(|it| it.eq_ignore_ascii_case(&given))) => {
            return Ok(());
        }
        Some(given) => format!(
            "node {id} of this cluster is at {shown}, not at {given}: check the ID and the \
             endpoints"
        ),
        None if status.is_err() && is_disconnected(client, id)? => return Ok(()),
        None => format!(
            "node {id} may still be running at {shown}: if this is the right cluster, add that \
             address to the command"
        ),
    };
    Err(Failure::Usage(why))
}

/// Returns true if another node has no connection to this one. Behind a tunnel or a load balancer,
/// running nodes are out of this client's reach too.
fn is_disconnected(client: &mut Client, id: u64) -> Result<bool, Failure> {
    // This request fails over until it has found a node that responds.
    client.membership()?;
    let address = client.endpoints().current();
    let witness = client.status(address)?.reply.node.member.id;

    // A witness without a report, such as one of 0.5.0, proves nothing.
    let config = client.config();
    let report = health::details_of(witness, address, &config, config.timeout).report;
    Ok(witness != id && report.is_ok_and(|it| it.peer(id).is_none_or(|peer| !peer.is_connected)))
}

#[derive(Serialize)]
struct Row {
    id: u64,
    raft_address: String,
    client_address: Option<String>,
    role: &'static str,
}

/// Prints the members as the best informed node knows them. Needs no quorum.
fn list(client: &mut Client, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    let voters = client.membership()?.reply.voters;

    let status = client.status(client.endpoints().current())?.reply;
    // A follower that has been removed gets no further entries, so only the others know of it.
    let members = if status.node.role == Role::Leader {
        status.members
    } else {
        client.cluster_status()?.nodes.into_iter().map(|row| row.member).collect()
    };

    let rows = members.into_iter().map(|Member { id, raft_address, client_address }| {
        let is_voter = voters.contains(&id);
        Row { id, raft_address, client_address, role: if is_voter { "voter" } else { "learner" } }
    });
    if format == Format::Json {
        return written(output::json(out, &rows.collect::<Vec<_>>()));
    }

    let cells = rows.map(|row| {
        let clients = escape::cell(row.client_address.as_deref().unwrap_or("-").as_bytes());
        [row.id.to_string(), escape::cell(row.raft_address.as_bytes()), clients, row.role.into()]
    });
    written(output::rows(out, format, ["node", "raft", "clients", "role"], cells))
}

/// Prints the command for a new machine. With an `address`, the cluster then expects the machine.
fn print_join_command(
    client: &mut Client,
    role: NewMember,
    address: Option<&Address>,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let (old, flags) = match role {
        NewMember::ReplacementOf(old) => (Some(old), format!(" --replace {old}")),
        NewMember::Learner => (None, " --learner".to_owned()),
        _ => (None, String::new()),
    };

    let Observation { cluster, details, .. } = health::observe(client)?;
    let nodes = cluster.nodes;
    if let Some(old) = old.filter(|old| nodes.iter().all(|row| row.member.id != *old)) {
        return Err(Failure::Usage(format!("node {old} is not a member")));
    }

    // The new node must contact a member that is up, and preferably not the one that it replaces.
    let best = nodes.iter().min_by_key(|row| (row.status.is_err(), Some(row.member.id) == old));
    let contact = best.map_or("HOST:PORT", |row| &row.member.raft_address);
    let contact = escape::for_shell(contact.as_bytes());

    let is_secure = client.config().tls.is_some()
        && client.keyring_status().is_ok_and(|status| !status.authorities.is_empty());
    let token = if is_secure {
        format!(" --join-token {}", client.join_token()?.expose())
    } else {
        String::new()
    };

    let mut bind = "HOST:PORT".to_owned();
    if let Some(address) = address {
        let members: Vec<_> = nodes.iter().map(|row| &row.member).collect();
        announce(client, address, role, &members)?;
        bind = escape::for_shell(address.to_string().as_bytes());
    } else if !is_secure && has_closed_joins(client, nodes.iter().map(|row| &row.member)) {
        output::note("note: this cluster admits a node only if you append its Raft address here");
    }

    let is_open = details.iter().any(has_open_raft_port);
    if !is_open && !is_secure && details.iter().any(kv_doctor::Details::is_of_earlier_release) {
        output::note("note: add --insecure if the members of 0.5.0 have ports without TLS");
    }

    let switch = if is_open { " --insecure" } else { "" };
    let command =
        format!("kv-server{switch} --join {contact}{token}{flags} --data-dir DIR --bind {bind}");
    output::result(out, format, &command, &json!({ "command": command }))
}

/// Returns true unless the cluster is on loopback, without TLS and users.
fn has_closed_joins<'a>(
    client: &mut Client,
    mut members: impl Iterator<Item = &'a Member>,
) -> bool {
    let is_local = |it: &Member| it.raft_address.parse().is_ok_and(|at: Address| at.is_loopback());
    !members.all(is_local)
        || client.config().tls.is_some()
        || client.auth_status().is_ok_and(|status| status.is_enabled)
}

fn has_open_raft_port(node: &Details) -> bool {
    node.examined().and_then(|it| it.port(PortKind::Raft)).is_some_and(|it| it.is_unprotected)
}

/// Records a member that has yet to start, as `etcdctl member add` does.
fn announce(
    client: &mut Client,
    address: &Address,
    role: NewMember,
    members: &[&Member],
) -> Result<(), Failure> {
    if address.to_socket_addr().is_some_and(|it| it.ip().is_unspecified()) {
        let why = format!("other nodes cannot reach {address}: name the new machine's address");
        return Err(Failure::Usage(why));
    }

    // The records lack the addresses of the initial members, so the cluster cannot check those.
    let raft_address = address.to_string();
    if let Some(member) = members.iter().find(|member| member.raft_address == raft_address) {
        let id = member.id;
        return Err(Failure::Usage(format!(
            "node {id} has the address {address} already: start that node, or remove it first"
        )));
    }

    // The ids of removed members are not used again.
    let records = client.membership()?.reply.records;
    let used = members.iter().map(|member| member.id).chain(records.0.into_keys());
    let id = used.max().unwrap_or_default().saturating_add(1);

    let add = MemberCommand::Add { id, raft_address, client_address: String::new(), role };
    client.change_members(add).map_err(Failure::Write)?;
    Ok(())
}

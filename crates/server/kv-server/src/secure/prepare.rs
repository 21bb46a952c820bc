//! Gives a starting node the certificate for its Raft port, before it talks to another node.
//!
//! | the node has | it uses |
//! | --- | --- |
//! | the cluster's keyring in its data directory | that |
//! | `--join-token` | the keyring that a member sends |
//! | no other members | a new authority, with which it bootstraps the cluster |
//! | `--tls accept` | a provisional authority, for a move from plaintext |

use std::thread;
use std::time::Duration;

use addresses::Address;
use kv_data_dir::names::TLS;
use kv_node::members::Members;
use kv_proto::keyring::Keyring;
use log::warn;
use raft_driver::lifecycle::Markers;
use raft_storage::{FileDisk, META_FILE};
use wire_tls::Step;

use super::enrol::{self, EnrolError};
use super::files::{CertificateFacts, CertificateFiles};
use super::issue;
use super::join_token::JoinToken;
use super::saved::{SavedKeyring, keyring_file};
use crate::config::NodeOptions;

/// The pause between two attempts to use a join token.
const PAUSE: Duration = Duration::from_millis(200);

/// Completes the TLS options of a node that is secure, or is to become so. With a join token, it
/// waits until a member responds, and tells `wait` why. Returns true if the node is to bootstrap
/// the cluster's CA.
pub(crate) fn prepare(
    options: &mut NodeOptions,
    wait: &mut dyn FnMut(&str),
) -> Result<bool, String> {
    let dir = options.member.data_dir.clone();

    follow_keyring(options)?;
    if !options.tls.is_secure() {
        return Ok(false);
    }

    // Invalid TLS flags are reported later, with the other flags.
    let Ok(flags) = options.tls.load() else { return Ok(false) };

    let before = SavedKeyring::read(&dir)?;
    let mut saved = before.clone();
    if let Some(token) = options.tls.join_token().filter(|_| !saved.has_cluster_ca()) {
        // With a log, the node would resume its own cluster, and give that the keys of another.
        if dir.join(META_FILE).exists() {
            return Err(format!(
                "{} has data already, so this node cannot join with a token: use an empty data \
                 directory",
                dir.display()
            ));
        }
        let keyring = fetch(options, &token.expose().parse()?, wait)?;
        saved = SavedKeyring { keyring, ..SavedKeyring::default() };
        options.has_redeemed_token = true;
    }

    let mut step = flags.step;
    let bootstraps = !saved.has_cluster_ca()
        && step == Step::Require
        && saved.keyring.provisional.is_empty()
        && !has_others(options);
    if saved.has_cluster_ca() {
        // The log holds private keys by now, so the node must not send it in plaintext.
        if step == Step::Accept {
            step = Step::Dial;
        }
    } else if !bootstraps {
        check_step(&saved, step, dir.join(META_FILE).exists())?;
    }

    if saved.signer().is_none() {
        saved.own = Some(issue::authority(issue::now())?);
    }
    if saved != before {
        saved.write(&dir)?;
    }

    // A node must start on a full disk too, with the files of its last run.
    if let Err(why) =
        CertificateFiles::new(&dir).update(&saved, &CertificateFacts::default(), issue::now())
    {
        warn!("{why}");
    }
    options.tls.use_automatic(&dir, step, bootstraps)?;
    Ok(bootstraps)
}

/// Makes a node secure if its data directory has a keyring, even without `--secure`.
pub(crate) fn follow_keyring(options: &mut NodeOptions) -> Result<(), String> {
    let dir = &options.member.data_dir;

    // A keyring that the node may not access is not missing. Reading it reports the real cause.
    let may_have_keyring = keyring_file(dir)
        .try_exists()
        .unwrap_or_else(|_| dir.join(TLS).is_dir() && !options.tls.names_certificates());
    if !options.tls.is_secure() && !may_have_keyring {
        return Ok(());
    }
    if options.tls.names_certificates() {
        return Err(format!(
            "{} belongs to a node that issues its own certificates: remove the certificate flags",
            dir.display()
        ));
    }

    options.tls.set_secure();
    Ok(())
}

/// Returns true if the node has, or had, other members.
fn has_others(options: &NodeOptions) -> bool {
    let dir = &options.member.data_dir;
    let stored = || {
        let identity = raft_storage::identity(&FileDisk::existing(dir).ok()?).ok()??;
        identity.description.parse::<Members>().ok()
    };
    let mut lists = options.member.cluster.clone().into_iter().chain(stored());

    !options.contacts().is_empty()
        || Markers::new(dir).has_met_others()
        || lists.any(|members| members.iter().count() > 1)
}

/// Rejects a step of the move from plaintext for which the cluster is not ready. The node would
/// otherwise be cut off from the others.
fn check_step(saved: &SavedKeyring, step: Step, has_log: bool) -> Result<(), String> {
    let until = |step| format!("start it with --secure --tls {step}, and see 'kv-cli cert status'");
    Err(match step {
        Step::Accept => return Ok(()),
        Step::Dial if saved.knows_everyone => return Ok(()),
        _ if saved.knows_everyone => {
            format!("not every member connects with TLS yet: {}", until("dial"))
        }
        _ if has_log => format!(
            "this node and the other members have not exchanged certificates yet: {}",
            until("accept")
        ),
        _ => "only one node founds a secure cluster, without --cluster or --join; any other node \
              needs --join and a --join-token from 'kv-cli join-token'"
            .into(),
    })
}

/// Obtains the keyring from a member.
fn fetch(
    options: &NodeOptions,
    token: &JoinToken,
    wait: &mut dyn FnMut(&str),
) -> Result<Keyring, String> {
    let listed = options.member.cluster.iter().flat_map(Members::iter);
    let others = listed.filter(|(id, _)| *id != options.member.node_id.id).map(|(_, it)| it);
    let contacts: Vec<&Address> = options.join.iter().chain(others).collect();
    if contacts.is_empty() {
        return Err("--join-token needs the Raft address of a member: add --join".into());
    }

    loop {
        let mut obstacles = Vec::new();
        for contact in &contacts {
            match enrol::request(contact, token, &options.member.data_dir) {
                Ok(keyring) => return Ok(keyring),
                Err(EnrolError::Temporary(why)) => obstacles.push(format!("{contact}: {why}")),
                Err(EnrolError::Final(why)) => {
                    return Err(format!("this node cannot join the cluster at {contact}: {why}"));
                }
            }
        }

        wait(&format!("waiting to join the cluster: {}", obstacles.join("; ")));
        thread::sleep(PAUSE);
    }
}

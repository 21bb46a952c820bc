//! `migrate mirror`: logs the events of the mirror to standard error.

use std::collections::BTreeSet;
use std::thread;

use etcd_migrate::Follower;
use etcd_migrate::compare::Differences;
use etcd_migrate::mirror::{self, Event, Options};
use kv_client::Client;

use crate::args::migrate::MirrorArgs;
use crate::failure::Failure;
use crate::{escape, output};

/// The number of messages that are remembered, so that an outage does not flood the log.
const MAX_REMEMBERED: usize = 100;

pub(super) fn run(args: &MirrorArgs, client: &Client) -> Result<(), Failure> {
    match follow(args, client) {
        Ok(()) if args.linger => {}
        Err(Failure::Unhealthy(why)) if args.linger => output::warn(&why),
        result => return result,
    }

    output::note("the mirror is idle until it is stopped, because of --linger");
    loop {
        thread::park();
    }
}

fn follow(args: &MirrorArgs, client: &Client) -> Result<(), Failure> {
    let (source, standby) = super::connect(&args.source, client)?;
    let options = Options {
        compare_every: args.compare_every,
        allows_more_open: args.allow_more_open,
        not_restored_since: args.not_restored_since,
    };

    let mut logged = BTreeSet::new();
    mirror::run(Follower::new(source, standby), options, &mut |event| {
        let is_progress =
            matches!(event, Event::Following(_) | Event::UsersCopied | Event::Compared(_));
        if is_progress || logged.len() == MAX_REMEMBERED {
            logged.clear();
        }

        let message = describe(&event);
        if logged.insert(message.clone()) {
            output::note(&message);
        }
    })?;

    output::note("the standby is open, so the mirror has finished");
    Ok(())
}

fn describe(event: &Event<'_>) -> String {
    match event {
        Event::ReadingUsers => "reading etcd's users and roles".into(),
        Event::Copying => "copying etcd's keys".into(),
        Event::Copied(revision) => {
            format!("copied revision {revision}; the standby's history begins there")
        }
        Event::Following(revision) => format!("caught up at revision {revision}; following etcd"),
        Event::UsersCopied => "copied etcd's users and roles".into(),
        Event::Compared(Differences { revision, count: 0, .. }) => {
            format!("both stores are equal at revision {revision}")
        }
        Event::Compared(Differences { revision, count, examples }) => {
            let mut text = format!(
                "warning: {count} keys differ at revision {revision}, which blocks the switch; \
                 check etcd with 'etcdctl endpoint hashkv --cluster', and start a new standby:"
            );
            for (key, how) in examples {
                text.extend(["\n  ", &escape::abridged(key), ": ", how]);
            }
            text
        }
        Event::Misfit(what) => {
            format!("warning: {what}; the standby cannot store that, before or after a switch")
        }
        Event::Retrying(error) => format!("warning: {error}; retrying"),
        Event::WaitingForSwitch => "a switch is in progress; waiting for its result".into(),
        Event::Thawed => {
            let text = "warning: etcd has changed since its drain, so the switch is cancelled; if \
                        etcd is still frozen, run 'kv-cli migrate switch --cancel'";
            text.into()
        }
        Event::WaitingForMirror => {
            "another process writes to the standby; waiting until it stops".into()
        }
    }
}

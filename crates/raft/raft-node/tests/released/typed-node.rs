//! A typed node that reads one request from each line of its input, and prints one response.
//!
//! `cargo xtask upgrade` builds it with a release and with the current crate, and runs both in one
//! cluster. Usage: `typed-node PROGRAM ID DIRECTORY ADDRESS...`

use std::collections::BTreeSet;
use std::error::Error;
use std::marker::PhantomData;
use std::time::Duration;

use raft_node::{Node, NodeId, ProblemHandler, RequestError, Settings, Typed, TypedState};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

trait Command: Serialize + DeserializeOwned + Send + 'static {
    fn new(text: &str) -> Self;
}

#[derive(Serialize, Deserialize)]
struct Narrow {
    text: String,
}

impl Command for Narrow {
    fn new(text: &str) -> Self {
        Self { text: text.to_owned() }
    }
}

#[derive(Serialize, Deserialize)]
struct Wide {
    text: String,
    #[serde(default)]
    x: bool,
}

impl Command for Wide {
    fn new(text: &str) -> Self {
        Self { text: text.to_owned(), x: true }
    }
}

/// Counts its commands. It has space for fewer than ten results.
#[derive(Serialize, Deserialize)]
struct Counter<C, const V: u16>(u64, PhantomData<C>);

impl<C: Command, const V: u16> TypedState for Counter<C, V> {
    type Command = C;
    type Output = (u64, String);

    const VERSION: u16 = V;
    /// Keys expire only under a leader of version 2.
    const REMEMBERED_FOR: Duration = if V == 2 { Duration::ZERO } else { Duration::from_hours(1) };
    const REMEMBERED_KEYS: usize = 5;
    const REMEMBERED_BYTES: usize = 10_000;

    fn required_version(_: &C) -> u16 {
        0
    }

    fn apply(&mut self, _: C) -> Self::Output {
        self.0 += 1;
        (self.0, "x".repeat(1000))
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<_> = std::env::args().collect();
    let [_, program, id, directory, addresses @ ..] = &args[..] else {
        return Err("usage: typed-node PROGRAM ID DIRECTORY ADDRESS...".into());
    };

    let members = (1_u64..).zip(addresses.iter().cloned());
    let mut settings = Settings::new("typed", id.parse::<u64>()?, members, directory);
    settings.election_timeout = (Duration::from_secs(5), Duration::from_secs(6));
    settings.timeout = Duration::from_mins(1);
    settings.problems = ProblemHandler::without_exit(|problem| eprintln!("{problem}"));

    match program.as_str() {
        "narrow-1" => serve::<Narrow, 1>(settings),
        "wide-1" => serve::<Wide, 1>(settings),
        "wide-2" => serve::<Wide, 2>(settings),
        _ => Err(format!("unknown program {program:?}").into()),
    }
}

fn serve<C: Command, const V: u16>(settings: Settings) -> Result<(), Box<dyn Error>> {
    let node = Node::start_typed(settings, Counter::<C, V>(0, PhantomData))?;
    for request in std::io::stdin().lines() {
        println!("{}", respond(&node, &request?).unwrap_or_else(|why| format!("{why:?}")));
    }
    Ok(())
}

fn respond<C: Command, const V: u16>(
    node: &Node<Typed<Counter<C, V>>>,
    request: &str,
) -> Result<String, RequestError> {
    let (verb, argument) = request.split_once(' ').unwrap_or((request, ""));
    Ok(match verb {
        "execute" => node.execute(&C::new(argument)).wait()?.0.to_string(),
        "once" => node.execute_once(argument, &C::new("")).wait()?.0.to_string(),
        "count" => node.read(|counter| counter.0)?.to_string(),
        "problem" => format!("{:?}", node.problem()),
        "leader" => node.status()?.node.raft.leader.map_or(0, NodeId::get).to_string(),
        "transfer" => {
            node.transfer_leadership(argument.parse().ok().map(NodeId::new))?;
            "done".to_owned()
        }
        "compare" => {
            let reports = node.compare_states()?.digests.into_values().flatten();
            let digests: Vec<_> = reports.map(|it| it.value).collect();
            let distinct: BTreeSet<_> = digests.iter().collect();
            format!("{} distinct among {}", distinct.len(), digests.len())
        }
        _ => format!("unknown request {request:?}"),
    })
}

//! A replicated map. Start three of these, and type into any of them:
//!
//! ```text
//! cargo run --example map -- 1 data/map1      color=blue     sets a key, and prints its old value
//! cargo run --example map -- 2 data/map2      color          prints the value of a key
//! cargo run --example map -- 3 data/map3
//! ```
//!
//! A node that was killed resumes from its directory. A node that has lost its disk gets the data
//! from the others: start it with the word `rejoin` after its new directory.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};

use raft_node::{Node, RequestError, Settings, StateMachine};

#[derive(Default)]
pub(crate) struct Map(pub(crate) BTreeMap<String, String>);

impl StateMachine for Map {
    type Answer = Option<String>;

    /// A command is `key=value`. Returns the key's old value.
    fn apply(&mut self, command: &[u8]) -> Option<String> {
        let command = String::from_utf8_lossy(command);
        let (key, value) = command.split_once('=')?;
        self.0.insert(key.into(), value.into())
    }

    /// Saves the map as the commands that rebuild it.
    fn save(&self, file: &mut impl Write) -> io::Result<()> {
        self.0.iter().try_for_each(|(key, value)| writeln!(file, "{key}={value}"))
    }

    fn restore(file: &mut impl Read) -> io::Result<Self> {
        let mut map = Self::default();
        for line in BufReader::new(file).lines() {
            map.apply(line?.as_bytes());
        }
        Ok(map)
    }
}

/// Starts the node that the command line describes.
pub(crate) fn start() -> Result<Node<Map>, Box<dyn std::error::Error>> {
    env_logger::init();

    let args: Vec<String> = std::env::args().skip(1).collect();
    let [id, dir, rest @ ..] = args.as_slice() else { return Err("usage: map ID DIR".into()) };

    let port = std::env::var("MAP_PORT").map_or(Ok(7100), |port| port.parse::<u64>())?;
    let members = (1..=3).map(|id| (id, format!("127.0.0.1:{}", port + id)));
    let mut settings = Settings::new("map", id.parse()?, members, dir);
    settings.rejoins = rest.iter().any(|word| word == "rejoin");

    Ok(Node::start(settings, Map::default())?)
}

pub(crate) fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = start()?;

    for line in io::stdin().lines() {
        let line = line?;
        let result = if line.contains('=') {
            node.submit(line.into_bytes()).wait()
        } else {
            node.read(move |map| map.0.get(&line).cloned())
        };
        println!("{}", describe(result));
    }
    Ok(())
}

pub(crate) fn describe(result: Result<Option<String>, RequestError>) -> String {
    match result {
        Ok(value) => value.unwrap_or_else(|| "nothing".into()),
        Err(why) => format!("error: {why}"),
    }
}

//! The replicated map of `map.rs`, in a redb database. It may be larger than memory, and a restart
//! replays only the commands since the last sync. Start three of these, and type into any of them:
//!
//! ```text
//! cargo run --example disk-map -- 1 data/disk1     color=blue     prints the key's old value
//! cargo run --example disk-map -- 2 data/disk2     color          prints its value
//! cargo run --example disk-map -- 3 data/disk3
//! ```
//!
//! As in `map.rs`, start a node that has lost its disk with the word `rejoin` after its directory.

use std::error::Error;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use raft_node::{Batch, Node, Settings, StateStore, View};
use redb::{Database, Durability, ReadableDatabase, ReadableTable, Table, TableDefinition};

const PAIRS: TableDefinition<'_, &str, &str> = TableDefinition::new("pairs");
const CHECKPOINT: TableDefinition<'_, (), &[u8]> = TableDefinition::new("checkpoint");

pub(crate) struct DiskMap(Database);

type Pairs<'a> = Table<'a, &'static str, &'static str>;

impl DiskMap {
    pub(crate) fn open(dir: &Path) -> Result<Self, redb::Error> {
        std::fs::create_dir_all(dir)?;
        let database = Database::create(dir.join("map.redb"))?;

        // Create the tables, because a read transaction cannot.
        let transaction = database.begin_write()?;
        transaction.open_table(PAIRS)?;
        transaction.open_table(CHECKPOINT)?;
        transaction.commit()?;

        Ok(Self(database))
    }

    pub(crate) fn get(&self, key: &str) -> Result<Option<String>, redb::Error> {
        let pairs = self.0.begin_read()?.open_table(PAIRS)?;
        let value = pairs.get(key)?;
        Ok(value.map(|value| value.value().to_owned()))
    }

    /// Changes the pairs and the checkpoint together, or neither of them.
    fn change<T>(
        &self,
        checkpoint: &[u8],
        change: impl FnOnce(&mut Pairs<'_>) -> Result<T, redb::Error>,
    ) -> io::Result<T> {
        with_io_error(|| {
            let mut transaction = self.0.begin_write()?;
            // The commands are durable in the node's log until it calls `sync`.
            transaction.set_durability(Durability::None)?;

            let result = change(&mut transaction.open_table(PAIRS)?)?;
            transaction.open_table(CHECKPOINT)?.insert((), checkpoint)?;
            transaction.commit()?;
            Ok(result)
        })
    }
}

/// Applies a line `key=value`, and returns the key's old value.
fn insert(pairs: &mut Pairs<'_>, line: &str) -> Result<Option<String>, redb::Error> {
    let Some((key, value)) = line.split_once('=') else { return Ok(None) };
    Ok(pairs.insert(key, value)?.map(|old| old.value().to_owned()))
}

/// Runs database operations, and converts their error into the type that [`StateStore`] returns.
fn with_io_error<T>(run: impl FnOnce() -> Result<T, redb::Error>) -> io::Result<T> {
    run().map_err(|error| match error {
        redb::Error::Io(error) => error,
        other => io::Error::other(other),
    })
}

impl StateStore for DiskMap {
    type Output = Option<String>;
    const IS_DURABLE: bool = true;
    const STOP_INTERRUPTS_LOAD: bool = true;

    fn apply_committed(&mut self, batch: &Batch<'_>) -> io::Result<Vec<Option<String>>> {
        self.change(batch.checkpoint(), |pairs| {
            batch
                .commands()
                .map(|(_, line)| insert(pairs, &String::from_utf8_lossy(line)))
                .collect()
        })
    }

    fn view(&self) -> io::Result<View<'_>> {
        // A read transaction does not see later changes.
        let pairs = with_io_error(|| Ok(self.0.begin_read()?.open_table(PAIRS)?))?;
        Ok(View::background(move |file| {
            with_io_error(|| {
                for pair in pairs.iter()? {
                    let (key, value) = pair?;
                    writeln!(file, "{}={}", key.value(), value.value())?;
                }
                Ok(())
            })
        }))
    }

    fn load(&mut self, snapshot: &mut dyn Read, checkpoint: &[u8]) -> io::Result<()> {
        self.change(checkpoint, |pairs| {
            pairs.retain(|_, _| false)?;
            for line in BufReader::new(snapshot).lines() {
                insert(pairs, &line?)?;
            }
            Ok(())
        })
    }

    fn sync(&mut self) -> io::Result<()> {
        // A durable commit includes all earlier ones.
        with_io_error(|| Ok(self.0.begin_write()?.commit()?))
    }

    fn stored_checkpoint(&self) -> io::Result<Option<Vec<u8>>> {
        with_io_error(|| {
            let table = self.0.begin_read()?.open_table(CHECKPOINT)?;
            let checkpoint = table.get(())?;
            Ok(checkpoint.map(|checkpoint| checkpoint.value().to_vec()))
        })
    }
}

fn respond(node: &Node<DiskMap>, line: String) -> Result<Option<String>, Box<dyn Error>> {
    if line.contains('=') {
        Ok(node.submit(line.into_bytes()).wait()?)
    } else {
        // The outer error is the node's, and the inner one the database's.
        let lookup = node.read(move |map| map.get(&line))?;
        Ok(lookup?)
    }
}

pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [id, dir, rest @ ..] = &args[..] else { return Err("usage: disk-map ID DIR".into()) };

    let port = std::env::var("DISK_MAP_PORT").map_or(Ok(7400), |port| port.parse::<u64>())?;
    let members = (1..=3).map(|id| (id, format!("127.0.0.1:{}", port + id)));
    let mut settings = Settings::new("disk map", id.parse()?, members, dir);
    settings.rejoins = rest.iter().any(|word| word == "rejoin");
    let node = Node::start(settings, DiskMap::open(Path::new(dir))?)?;

    for line in io::stdin().lines() {
        match respond(&node, line?) {
            Ok(value) => println!("{}", value.as_deref().unwrap_or("nothing")),
            Err(why) => println!("error: {why}"),
        }
    }
    Ok(())
}

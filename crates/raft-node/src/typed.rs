//! [`TypedState`]: commands, results and snapshots with serde, and commands that are applied once.
//!
//! Values are MessagePack with named fields. Unlike a positional format, it lets the next version
//! of a program add a field with `#[serde(default)]`, and still read its log.

use std::collections::{HashMap, VecDeque};
use std::io::{self, Read, Write};
use std::ops::Deref;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::node::{Node, Pending};
use crate::replica::RequestError;
use crate::settings::Settings;
use crate::start_error::StartError;
use crate::state_machine::{StateMachine, View};

/// The first byte of a command. It begins neither MessagePack nor UTF-8.
const MARK: u8 = 0xc1;

/// An in-memory state whose commands, results and snapshots are Rust values. Start its node with
/// [`Node::start_typed`].
///
/// A node that cannot decode a committed command stops, because skipping it would change its state.
/// So upgrade all nodes before you execute a new kind of command.
pub trait TypedState: Serialize + DeserializeOwned + Send + 'static {
    /// A change of the state.
    type Command: Serialize + DeserializeOwned;
    /// The result of a command.
    type Output: Serialize + DeserializeOwned + Clone + Send + 'static;

    /// For how many of the latest [`execute_once`](Node::execute_once) calls the key and the result
    /// are kept. It must be the same on every node.
    const REMEMBERED_KEYS: usize = 100_000;

    /// Applies a committed command. It must be deterministic: see [`StateMachine`].
    fn apply(&mut self, command: Self::Command) -> Self::Output;

    /// Returns a copy of the state, if that is much faster than serialising it. Snapshots are then
    /// written in the background: see [`View`].
    fn cheap_copy(&self) -> Option<Self> {
        None
    }
}

/// The [`StateMachine`] of a [`TypedState`], to which it dereferences.
#[derive(Debug)]
pub struct Typed<T: TypedState> {
    state: T,
    results: Results<T::Output>,
}

/// The results of the latest commands with a key.
struct Results<O> {
    /// The key, the checksum of the command, and its result; oldest first.
    rows: VecDeque<(String, u32, O)>,
    /// The number of each key's row, counting the forgotten ones too.
    numbers: HashMap<String, usize>,
    forgotten: usize,
}

impl<O> Results<O> {
    fn new(rows: VecDeque<(String, u32, O)>) -> Self {
        let numbers = rows.iter().map(|(key, ..)| key.clone()).zip(0..).collect();
        Self { rows, numbers, forgotten: 0 }
    }

    fn get(&self, key: &str) -> Option<&(String, u32, O)> {
        self.rows.get(self.numbers.get(key)?.wrapping_sub(self.forgotten))
    }

    fn add(&mut self, key: &str, checksum: u32, output: O, limit: usize) {
        self.numbers.insert(key.to_owned(), self.forgotten.wrapping_add(self.rows.len()));
        self.rows.push_back((key.to_owned(), checksum, output));
        for (oldest, ..) in self.rows.drain(..self.rows.len().saturating_sub(limit)) {
            self.numbers.remove(&oldest);
            self.forgotten = self.forgotten.wrapping_add(1);
        }
    }
}

impl<O> std::fmt::Debug for Results<O> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} results", self.rows.len())
    }
}

impl<T: TypedState> Typed<T> {
    /// Wraps a state, for example for `raft-node-sim` or [`recover`](crate::recover).
    pub fn new(state: T) -> Self {
        Self { state, results: Results::new(VecDeque::new()) }
    }

    /// Returns the bytes of a command, with the key of [`execute_once`](Node::execute_once) if
    /// there is one.
    ///
    /// # Errors
    ///
    /// [`RequestError::InvalidCommand`] if the key is empty or longer than 255 bytes, or the
    /// command cannot be encoded and decoded again.
    pub fn encode(key: Option<&str>, command: &T::Command) -> Result<Vec<u8>, RequestError> {
        let key_bytes = key.unwrap_or_default().as_bytes();
        let Some(length) = u8::try_from(key_bytes.len()).ok().filter(|_| key != Some("")) else {
            let why = format!("its key has {} bytes, but must have 1 to 255", key_bytes.len());
            return Err(RequestError::InvalidCommand(why));
        };
        let mut bytes = [&[MARK, length], key_bytes].concat();
        let start = bytes.len();
        rmp_serde::encode::write_named(&mut bytes, command).map_err(invalid)?;
        // In the log, a command that cannot be decoded would stop every node.
        rmp_serde::from_slice::<T::Command>(&bytes[start..]).map_err(invalid)?;
        Ok(bytes)
    }
}

fn invalid(why: impl std::fmt::Display) -> RequestError {
    RequestError::InvalidCommand(why.to_string())
}

/// Returns the key of a command, which may be empty, and its value.
fn split(command: &[u8]) -> Option<(&str, &[u8])> {
    let [MARK, length, rest @ ..] = command else { return None };
    let (key, value) = rest.split_at_checked(usize::from(*length))?;
    Some((str::from_utf8(key).ok()?, value))
}

fn write<W: Write + ?Sized>(file: &mut W, value: &impl Serialize) -> io::Result<()> {
    rmp_serde::encode::write_named(file, value).map_err(|error| match error {
        // The node must recognise a full disk.
        rmp_serde::encode::Error::InvalidValueWrite(error) => error.into(),
        other => io::Error::other(other),
    })
}

impl<T: TypedState> StateMachine for Typed<T> {
    type Answer = Result<T::Output, RequestError>;

    fn apply(&mut self, command: &[u8]) -> Self::Answer {
        let (key, value) = split(command).ok_or_else(|| invalid("it is not a typed command"))?;
        let checksum = wire::checksum(value);
        if let Some((_, known, output)) = self.results.get(key) {
            return (*known == checksum).then(|| output.clone()).ok_or(RequestError::KeyReused);
        }
        let command = rmp_serde::from_slice(value).unwrap_or_else(|error| {
            panic!("another version of this program wrote a command that this one lacks: {error}")
        });
        let output = self.state.apply(command);
        if !key.is_empty() {
            self.results.add(key, checksum, output.clone(), T::REMEMBERED_KEYS);
        }
        Ok(output)
    }

    fn save(&self, file: &mut impl Write) -> io::Result<()> {
        write(file, &(&self.state, &self.results.rows))
    }

    fn restore(file: &mut impl Read) -> io::Result<Self> {
        let (state, rows) = rmp_serde::from_read(file).map_err(io::Error::other)?;
        Ok(Self { state, results: Results::new(rows) })
    }

    fn snapshot_view(&self) -> View<'_> {
        match self.state.cheap_copy() {
            Some(state) => {
                let copy = (state, self.results.rows.clone());
                View::background(move |file| write(file, &copy))
            }
            None => View::blocking(|mut file| self.save(&mut file)),
        }
    }
}

impl<T: TypedState> Deref for Typed<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.state
    }
}

impl<T: TypedState> Node<Typed<T>> {
    /// Like [`start`](Self::start), for a [`TypedState`].
    ///
    /// # Errors
    ///
    /// See [`start`](Self::start).
    pub fn start_typed(mut settings: Settings, empty: T) -> Result<Self, StartError> {
        // Those releases have no typed states.
        settings.may_have_old_members = false;
        Self::start(settings, Typed::new(empty))
    }

    /// [Submits](Self::submit) a command, on any node.
    pub fn execute(&self, command: &T::Command) -> Pending<T::Output> {
        self.execute_encoded(Typed::<T>::encode(None, command))
    }

    /// Like [`execute`](Self::execute), but with an idempotency key of 1 to 255 bytes. If a command
    /// with this key was applied before, this returns its result and changes nothing. So the caller
    /// may retry after any error, on any node, for the next [`TypedState::REMEMBERED_KEYS`] keys.
    ///
    /// It fails with [`RequestError::KeyReused`] if the earlier command was encoded differently.
    pub fn execute_once(&self, key: &str, command: &T::Command) -> Pending<T::Output> {
        self.execute_encoded(Typed::<T>::encode(Some(key), command))
    }

    fn execute_encoded(&self, command: Result<Vec<u8>, RequestError>) -> Pending<T::Output> {
        match command {
            Ok(command) => self.submit_and(command.into(), |result| result),
            Err(why) => Pending::failed(why),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Default, Serialize, Deserialize)]
    struct Sum(u64);

    impl TypedState for Sum {
        type Command = u64;
        type Output = u64;
        const REMEMBERED_KEYS: usize = 2;

        fn apply(&mut self, amount: u64) -> u64 {
            self.0 += amount;
            self.0
        }
    }

    fn add(sum: &mut Typed<Sum>, key: &str, amount: u64) -> Result<u64, RequestError> {
        sum.apply(&Typed::<Sum>::encode(Some(key), &amount)?)
    }

    #[test]
    fn the_latest_keys_are_remembered_across_a_snapshot() {
        let mut sum = Typed::new(Sum::default());
        assert_eq!(["a", "b", "c", "b"].map(|key| add(&mut sum, key, 1)), [1, 2, 3, 2].map(Ok));
        let mut saved = Vec::new();
        sum.save(&mut saved).unwrap();
        let mut sum = Typed::<Sum>::restore(&mut &saved[..]).unwrap();
        assert_eq!(add(&mut sum, "c", 2), Err(RequestError::KeyReused));
        assert_eq!(["c", "a", "c", "b"].map(|key| add(&mut sum, key, 1)), [3, 4, 3, 5].map(Ok));
    }

    #[test]
    fn invalid_keys_and_foreign_bytes_change_nothing() {
        let mut sum = Typed::new(Sum::default());
        let results =
            [add(&mut sum, "", 1), add(&mut sum, &"k".repeat(256), 1), sum.apply(b"plain text")];
        assert!(results.iter().all(|it| matches!(it, Err(RequestError::InvalidCommand(_)))));
        assert_eq!(sum.0, 0);
    }

    #[test]
    fn a_full_disk_is_reported_as_such() {
        let error = Typed::new(Sum(1)).save(&mut &mut [0; 1][..]).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::WriteZero, "the kind of the writer's error");
    }
}

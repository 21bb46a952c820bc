//! [`TypedState`]: commands, results and snapshots with serde, and commands that are applied once.
//!
//! Values are MessagePack with named fields. Unlike a positional format, it lets the next version
//! of a program add a field with `#[serde(default)]`, and still read its log.

mod decoding;
mod results;

use std::fmt;
use std::io::{self, Read, Write};
use std::ops::Deref;
use std::time::Duration;

use log::warn;
use raft_driver::replica::RequestError;
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::decoding::decode;
use self::results::{DROPPED, Identity, Limits, Results, Saved, Tick, fingerprint_of};
use crate::node::settings::Settings;
use crate::node::start_error::StartError;
use crate::node::{Node, Pending};
use crate::state::digest::{digest_of, has_empty_some, length_of};
use crate::state::machine::{StateMachine, View};
use crate::state::pending_digest::PendingDigest;
use crate::state::typed_hooks::{Inspection, TICK_INTERVAL, TypedHooks, Writer};

/// The first byte of a command. It begins neither MessagePack nor UTF-8.
const MARK: u8 = 0xc1;

/// What a tick begins with: no key, and no MessagePack.
const TICK: [u8; 3] = [MARK, 0, MARK];

/// A command up to this size is encoded without growing its buffer.
const USUAL_COMMAND_BYTES: usize = 512;

/// An in-memory state whose commands, results and snapshots are Rust values. Start its node with
/// [`Node::start_typed`].
///
/// The log and the other nodes keep values of these types. Before you change the types,
/// read [Upgrades](crate::guide::upgrades).
pub trait TypedState: Serialize + DeserializeOwned + Send + 'static {
    /// A change of the state. Large data belongs in a string or in `serde_bytes`, because serde
    /// encodes a plain `Vec<u8>` one byte at a time.
    type Command: Serialize + DeserializeOwned;
    /// The result of a command.
    type Output: Serialize + DeserializeOwned + Clone + Send + 'static;

    /// The version of the commands, which members exchange. Increase it when you add a variant or a
    /// field.
    const VERSION: u16 = 0;

    /// The minimum time for which [`execute_once`](Node::execute_once) remembers a key. Only the
    /// time in which the cluster has a leader counts.
    const REMEMBERED_FOR: Duration = Duration::from_mins(1);

    /// Older keys are remembered too, up to this number of keys.
    const REMEMBERED_KEYS: usize = 100_000;

    /// The space for results, in memory and in snapshots. Each result takes its encoded size, the
    /// size of its key, and 128 bytes. Beyond this space, the oldest results are dropped. Their
    /// keys remain, so a retry fails with [`RequestError::ResultLost`] and is not applied again.
    const REMEMBERED_BYTES: usize = 64 << 20;

    /// Whether to reject new keys with [`RequestError::TooManyKeys`] rather than drop the results
    /// of the last [`REMEMBERED_FOR`](Self::REMEMBERED_FOR). This also limits the memory for recent
    /// keys, which otherwise grows with their rate.
    const REJECTS_KEYS_WHEN_FULL: bool = false;

    /// Returns the first [version](Self::VERSION) that applies this command as this one does. The
    /// command is rejected while a member may run an earlier one. By default that holds for all
    /// commands, so an upgraded node accepts none until the upgrade is complete.
    fn required_version(_command: &Self::Command) -> u16 {
        Self::VERSION
    }

    /// Applies a committed command. It must be deterministic: see [`StateMachine`].
    fn apply(&mut self, command: Self::Command) -> Self::Output;

    /// Returns a copy of the state, if that is much faster than serialising it. Snapshots are then
    /// written in the background: see [`View`].
    fn cheap_copy(&self) -> Option<Self> {
        None
    }

    /// Returns a hash that is equal for equal states. The default suits all derived states.
    /// Implement it if you serialise a `HashMap` or a `HashSet` as a list or a string.
    ///
    /// # Errors
    ///
    /// If the state cannot be serialised.
    fn content_digest(&self) -> io::Result<u64> {
        digest_of(self)
    }
}

/// The [`StateMachine`] of a [`TypedState`], to which it dereferences.
#[derive(Debug)]
pub struct Typed<T: TypedState> {
    state: T,
    results: Results<T::Output>,
}

impl<T: TypedState> Typed<T> {
    /// Wraps a state, for example for `raft-node-sim` or [`recover`](crate::recover).
    pub fn new(state: T) -> Self {
        Self { state, results: Results::new() }
    }

    /// Returns the bytes of a command, with the key of [`execute_once`](Node::execute_once) if
    /// there is one.
    ///
    /// # Errors
    ///
    /// [`RequestError::InvalidCommand`] if the key is empty or longer than 255 bytes, or the
    /// command cannot be encoded and decoded again.
    pub fn encode(key: Option<&str>, command: &T::Command) -> Result<Vec<u8>, RequestError> {
        let bytes = Self::encode_unchecked(key, command)?;
        // In the log, a command that cannot be decoded would stop every node.
        Self::inspect(&bytes).map_err(invalid)?;
        Ok(bytes)
    }

    /// Encodes a command for a node, which inspects every command that it is given.
    fn encode_unchecked(key: Option<&str>, command: &T::Command) -> Result<Vec<u8>, RequestError> {
        let key_bytes = key.unwrap_or_default().as_bytes();
        let Some(length) = u8::try_from(key_bytes.len()).ok().filter(|_| key != Some("")) else {
            let why = format!("its key has {} bytes, but must have 1 to 255", key_bytes.len());
            return Err(RequestError::InvalidCommand(why));
        };

        let mut bytes = Vec::with_capacity(USUAL_COMMAND_BYTES);
        bytes.extend_from_slice(&[MARK, length]);
        bytes.extend_from_slice(key_bytes);
        rmp_serde::encode::write_named(&mut bytes, command).map_err(invalid)?;
        Ok(bytes)
    }

    fn describe(command: &[u8]) -> Result<(u16, Writer), String> {
        let (key, value) = split(command).ok_or(NOT_TYPED)?;
        let (command, skipped) = decode(value)?;

        let fingerprint = if key.is_empty() { None } else { fingerprint_of(&command) };
        Ok((T::required_version(&command), Writer::new(T::VERSION, &skipped, fingerprint)))
    }

    fn inspect(command: &[u8]) -> Result<Inspection<'_>, String> {
        let (_, value) = split(command).ok_or(NOT_TYPED)?;
        let (command, skipped) = decode(value)?;
        Ok(Inspection { value, required_version: T::required_version(&command), skipped })
    }

    fn reencode(value: &[u8]) -> Result<Vec<u8>, String> {
        let (command, _) = decode::<T::Command>(value)?;
        rmp_serde::to_vec_named(&command).map_err(|error| error.to_string())
    }

    fn limits() -> Limits {
        // A key has the time of the last tick before it.
        let min_millis = millis(T::REMEMBERED_FOR.saturating_add(TICK_INTERVAL));
        Limits {
            min_millis,
            keys: T::REMEMBERED_KEYS,
            bytes: T::REMEMBERED_BYTES,
            rejects_keys: T::REJECTS_KEYS_WHEN_FULL,
        }
    }

    fn tick(elapsed: Duration, is_full: bool) -> Option<Vec<u8>> {
        let tick = Tick::new(millis(elapsed), Self::limits(), is_full);
        let mut bytes = TICK.to_vec();
        wire::codec::encode(&mut bytes, &tick).ok().map(|()| bytes)
    }

    /// Applies a command and returns its result, or returns why this program cannot read it.
    fn try_apply(
        &mut self,
        command: &[u8],
        writer: Option<Writer>,
    ) -> Result<Result<T::Output, RequestError>, String> {
        if let Some(tick) = command.strip_prefix(&TICK) {
            return Ok(self.apply_tick(tick));
        }
        let Some((key, value)) = split(command) else {
            return Ok(Err(invalid(NOT_TYPED)));
        };

        let (command, skipped) = decode(value)?;
        if let Some(writer) = writer {
            writer.check(T::VERSION, &skipped)?;
        }

        if key.is_empty() {
            return Ok(Ok(self.state.apply(command)));
        }

        let recorded = writer.and_then(|writer| writer.fingerprint_for(T::VERSION));
        let fingerprint = recorded.or_else(|| fingerprint_of(&command));
        Ok(self.apply_once(key, Identity::new(value, fingerprint), command))
    }

    fn apply_tick(&mut self, tick: &[u8]) -> Result<T::Output, RequestError> {
        let tick = wire::codec::decode_all(tick).map_err(invalid)?;
        self.results.tick(tick, Self::limits());

        // Nobody waits for a tick.
        Err(RequestError::Interrupted)
    }

    fn apply_once(
        &mut self,
        key: &str,
        identity: Identity,
        command: T::Command,
    ) -> Result<T::Output, RequestError> {
        match self.results.get(key) {
            Some(row) if row.identity.matches(identity) => {
                return row.output().map_err(RequestError::ResultLost);
            }
            Some(_) => return Err(RequestError::KeyReused),
            None if self.results.is_closed() => return Err(RequestError::TooManyKeys),
            None => {}
        }

        let output = self.state.apply(command);
        self.results.add(key, identity, &output, Self::limits());
        Ok(output)
    }
}

const NOT_TYPED: &str = "it is not a typed command";

fn millis(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}

fn invalid(why: impl fmt::Display) -> RequestError {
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

    const IS_SELF_CONTAINED: bool = true;
    const VERSION: u16 = T::VERSION;
    const TYPED: Option<TypedHooks<Self, Self::Answer>> = Some(TypedHooks {
        describe: Self::describe,
        inspect: Self::inspect,
        apply: Self::try_apply,
        reencode: Self::reencode,
        is_full: |typed| typed.results.is_full(Self::limits()),
        tick: Self::tick,
        is_dropped: |result| matches!(result, Err(RequestError::ResultLost(why)) if why == DROPPED),
    });

    fn required_version(command: &[u8]) -> u16 {
        Self::inspect(command).map_or(T::VERSION, |it| it.required_version)
    }

    fn apply(&mut self, command: &[u8]) -> Self::Answer {
        self.try_apply(command, None).unwrap_or_else(|error| {
            panic!("another version of this program wrote a command that this one lacks: {error}")
        })
    }

    fn save(&self, file: &mut impl Write) -> io::Result<()> {
        write(file, &self.results.saved(&self.state, T::VERSION))
    }

    fn restore(file: &mut impl Read) -> io::Result<Self> {
        // `take` serves only to count the bytes that are read.
        let mut file = file.take(u64::MAX);
        let saved: Saved<T, T::Output> =
            rmp_serde::from_read(&mut file).map_err(io::Error::other)?;
        let read_bytes = u64::MAX - file.limit();

        // A state that encodes to fewer bytes has ignored fields. That is no error: they may be
        // unused, or skipped on purpose.
        if saved.version() == Some(T::VERSION)
            && length_of(|file| write(file, &saved)).is_ok_and(|length| length < read_bytes)
        {
            warn!(
                "this program ignores a part of a snapshot, although it has the same `VERSION` as \
                 its writer. If that is a new field in use, this node's state now differs from the \
                 others: check with `compare_states`"
            );
        }

        let (state, results) = saved.into_parts(Self::limits());
        Ok(Self { state, results })
    }

    fn snapshot_view(&self) -> View<'_> {
        match self.state.cheap_copy() {
            Some(state) => {
                let copy = self.results.saved(state, T::VERSION);
                View::background(move |file| write(file, &copy))
            }
            None => View::blocking(|mut file| self.save(&mut file)),
        }
    }

    /// The results are left out: each version of a program encodes its own.
    fn content_digest(&self) -> io::Result<u64> {
        digest_of(&(self.state.content_digest()?, self.results.keys().collect::<Vec<_>>()))
    }

    fn pending_digest(&self) -> io::Result<PendingDigest> {
        let Some(copy) = self.state.cheap_copy() else {
            return self.content_digest().map(PendingDigest::ready);
        };
        let keys: Vec<String> = self.results.keys().map(String::from).collect();
        Ok(PendingDigest::new(move || digest_of(&(copy.content_digest()?, keys))))
    }

    fn digest_to_preserve(&self) -> io::Result<PendingDigest> {
        let digest = |state: &T| digest_of(&(state.content_digest()?, has_empty_some(state)));
        match self.state.cheap_copy() {
            Some(copy) => Ok(PendingDigest::new(move || digest(&copy))),
            None => digest(&self.state).map(PendingDigest::ready),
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
    pub fn start_typed(settings: Settings, empty: T) -> Result<Self, StartError> {
        Self::start(settings, Typed::new(empty))
    }

    /// [Submits](Self::submit) a command, on any node.
    pub fn execute(&self, command: &T::Command) -> Pending<T::Output> {
        self.execute_encoded(Typed::<T>::encode_unchecked(None, command))
    }

    /// Like [`execute`](Self::execute), but with an idempotency key of 1 to 255 bytes. If a command
    /// with this key was applied before, this returns its result and changes nothing. So the caller
    /// may retry after any error, on any node, for at least [`TypedState::REMEMBERED_FOR`].
    ///
    /// It fails with [`RequestError::KeyReused`] if the earlier command is not recognised as this
    /// one, and with [`RequestError::ResultLost`] if the earlier result no longer fits into
    /// [`TypedState::REMEMBERED_BYTES`]. A restart also loses a result that contains `Some(())` or
    /// `Some(None)`, which MessagePack cannot represent.
    ///
    /// The command is hashed, which is slow for a plain `Vec<u8>`: serde passes it one byte at a
    /// time. Use `serde_bytes` for large data.
    pub fn execute_once(&self, key: &str, command: &T::Command) -> Pending<T::Output> {
        self.execute_encoded(Typed::<T>::encode_unchecked(Some(key), command))
    }

    fn execute_encoded(&self, command: Result<Vec<u8>, RequestError>) -> Pending<T::Output> {
        match command {
            Ok(command) => self.submit_and(&command, |result| result),
            Err(why) => Pending::failed(why),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::marker::PhantomData;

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
    fn a_state_with_any_kind_of_map_key_is_restored() {
        type Keys = std::collections::BTreeMap<(Vec<u8>, Option<u128>), u8>;
        #[derive(Serialize, Deserialize)]
        struct Map(Keys);
        impl TypedState for Map {
            type Command = ();
            type Output = ();
            fn apply(&mut self, (): ()) {}
        }
        let keys = Keys::from([((vec![1], Some(2)), 3)]);
        let mut saved = Vec::new();
        Typed::new(Map(keys.clone())).save(&mut saved).unwrap();
        assert_eq!(Typed::<Map>::restore(&mut &saved[..]).unwrap().0, keys);
    }

    #[test]
    fn a_key_is_not_reused_unnoticed_after_an_upgrade_and_never_invites_a_new_one() {
        #[derive(Serialize, Deserialize)]
        struct Later(u64);
        impl TypedState for Later {
            type Command = u64;
            type Output = u64;
            const VERSION: u16 = 1;
            fn apply(&mut self, amount: u64) -> u64 {
                amount
            }
        }
        let mut sum = Typed::new(Sum::default());
        let mut saved = Vec::new();
        _ = sum.apply(&Typed::<Sum>::tick(Duration::ZERO, false).unwrap());
        add(&mut sum, "key", 5).unwrap();
        sum.save(&mut saved).unwrap();
        let mut later = Typed::<Later>::restore(&mut &saved[..]).unwrap();
        let result = later.apply(&Typed::<Later>::encode(Some("key"), &700).unwrap());
        assert!(result.is_err_and(|why| why == RequestError::KeyReused && why.may_be_applied()));
    }

    /// Counts its commands `C`, as version `V` of a program.
    #[derive(Serialize, Deserialize)]
    struct Count<C, const V: u16>(u64, PhantomData<fn(C)>);

    impl<C: Serialize + DeserializeOwned + 'static, const V: u16> TypedState for Count<C, V> {
        type Command = C;
        type Output = u64;
        const VERSION: u16 = V;

        fn apply(&mut self, _: C) -> u64 {
            self.0 += 1;
            self.0
        }
    }

    #[test]
    fn a_retry_is_recognised_whichever_version_has_written_it() {
        #[derive(Serialize, Deserialize)]
        struct Old {
            amount: u8,
        }
        #[derive(Serialize, Deserialize)]
        struct New {
            #[serde(alias = "amount")]
            cents: u8,
        }

        let mut count = Typed::new(Count::<New, 1>(0, PhantomData));
        let first = Typed::<Count<Old, 0>>::encode(Some("key"), &Old { amount: 5 }).unwrap();
        let (_, writer) = Typed::<Count<Old, 0>>::describe(&first).unwrap();
        assert_eq!(count.try_apply(&first, Some(writer)), Ok(Ok(1)));

        for (cents, expected) in [(5, Ok(1)), (6, Err(RequestError::KeyReused))] {
            let retry = Typed::<Count<New, 1>>::encode(Some("key"), &New { cents }).unwrap();
            let (_, writer) = Typed::<Count<New, 1>>::describe(&retry).unwrap();
            assert_eq!(count.apply(&retry), expected);
            assert_eq!(count.try_apply(&retry, Some(writer)), Ok(expected));
        }
    }

    #[test]
    fn a_full_disk_is_reported_as_such() {
        let mut one_byte: &mut [u8] = &mut [0];
        let error = Typed::new(Sum(1)).save(&mut one_byte).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::WriteZero, "the kind of the writer's error");
    }
}

//! A store inside another program, for tests and small programs.
//!
//! [`Embedded`] runs one real node on threads of the calling process. It syncs writes to disk, and
//! serves the native protocol and etcd's API on a free loopback port. It reads no flags or
//! environment variables, handles no signals, prints nothing, and never exits the process.
//!
//! ```
//! use kv_server::Embedded;
//!
//! let store = Embedded::temporary()?;
//! let kv = store.kv();
//! kv.put("colour", "green")?;
//! assert_eq!(&*kv.get("colour")?.expect("it exists").value, b"green");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Every user of the machine can connect to the port, unless the program enables authentication.
//! The directory is an ordinary data directory, so `kv-server --data-dir` can serve it later.

use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use std::{fmt, io};

use clap::Parser;
use crossbeam_channel::{Sender, bounded};
use kv_client::{AsyncKv, Connection, ConnectionError, Deadline, Kv};
use kv_proto::{Range, Rpc, RpcReply};
use log::error;
use tempfile::TempDir;
use units::Size;

use crate::config::{Options, Settings};
use crate::output::halt::Halt;
use crate::server::Server;
use crate::startup::StartError;

/// How long a node may take to serve. Alone, it only has to apply the end of its log.
const START_TIMEOUT: Duration = Duration::from_mins(1);

/// Another process may take a free port before the node listens on it.
const PORT_ATTEMPTS: u32 = 10;

/// Segments are allocated in advance, and a small store should start quickly.
const LOG_SEGMENT_BYTES: u64 = 1 << 20;

/// A running store. Dropping it stops the node, and deletes a temporary directory.
///
/// Starting and stopping block the calling thread, usually for milliseconds.
#[derive(Debug)]
pub struct Embedded {
    address: SocketAddr,
    client: Kv,
    data_dir: PathBuf,
    /// Takes the reason for a halt, or `None` for a regular stop.
    stop: Sender<Option<String>>,
    failure: Arc<OnceLock<String>>,
    supervisor: Option<JoinHandle<()>>,
    temporary: Option<TempDir>,
}

/// The reason why an embedded store has not started, or has stopped by itself.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
#[non_exhaustive]
pub struct EmbeddedError(String);

/// Whether the data directory outlives the store.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Storage {
    Temporary,
    Persistent,
}

impl Embedded {
    /// Starts an empty store in a temporary directory. Returns when it serves requests.
    ///
    /// # Errors
    ///
    /// Fails if the system does not provide a directory, a port or a thread.
    pub fn temporary() -> Result<Self, EmbeddedError> {
        let dir = TempDir::with_prefix("kv-embedded-")
            .map_err(|error| EmbeddedError(format!("cannot create a directory: {error}")))?;
        let mut store = Self::start(dir.path(), Storage::Temporary)?;
        store.temporary = Some(dir);
        Ok(store)
    }

    /// Starts the store in `dir`, which is created if necessary. Returns when it serves requests.
    ///
    /// # Errors
    ///
    /// Fails like [`temporary`](Self::temporary), and if the directory is in use, is damaged, or
    /// belongs to a cluster of several nodes.
    pub fn open(dir: impl AsRef<Path>) -> Result<Self, EmbeddedError> {
        Self::start(dir.as_ref(), Storage::Persistent)
    }

    fn start(dir: &Path, storage: Storage) -> Result<Self, EmbeddedError> {
        // The program may change its working directory later.
        let data_dir = std::path::absolute(dir)
            .map_err(|error| EmbeddedError(format!("cannot use \"{}\": {error}", dir.display())))?;

        let (stop, stop_requested) = bounded(1);
        let server = start_server(&data_dir, storage, &Halt::in_host(stop.clone()))?;
        let address = server.client_address();
        let stopper = server.stopper();

        // A supervisor thread owns the server, so that a node that fails is shut down without a
        // call from the program.
        let failure = Arc::new(OnceLock::new());
        let failed = Arc::clone(&failure);
        let supervise = move || {
            if let Ok(Some(why)) = stop_requested.recv() {
                error!("the embedded store has stopped: {why}");
                failed.get_or_init(|| why);
            }
            server.stopper().stop_without_drain();
            if let Err(error) = server.wait() {
                failed.get_or_init(|| error.to_string());
            }
        };
        let supervisor = thread::Builder::new().name("embedded".into()).spawn(supervise);
        let supervisor = Some(supervisor.map_err(|error| {
            stopper.stop_without_drain();
            EmbeddedError(format!("cannot start a thread: {error}"))
        })?);

        let client = Kv::new([address.to_string()]).map_err(EmbeddedError::of)?;
        let store = Self { address, client, data_dir, stop, failure, supervisor, temporary: None };
        store.wait_until_ready()?;
        Ok(store)
    }

    fn wait_until_ready(&self) -> Result<(), EmbeddedError> {
        let deadline = Deadline::after(START_TIMEOUT);
        while deadline.remaining().is_some() {
            if let Some(failure) = self.failure() {
                return Err(failure);
            }
            match is_ready(self.address, &deadline) {
                Ok(true) => return Ok(()),
                // The directory has users, and the program has to log in.
                Err(ConnectionError::Refused(error)) if error.is_denial() => {
                    return Ok(());
                }
                Ok(false) | Err(_) => thread::sleep(Duration::from_millis(2)),
            }
        }

        Err(EmbeddedError(format!(
            "the store in {} does not serve after {START_TIMEOUT:?}: if the directory belongs to \
             a cluster of several nodes, start it with kv-server",
            self.data_dir.display()
        )))
    }

    /// Returns a blocking client. All clients of this method share one connection.
    pub fn kv(&self) -> Kv {
        self.client.clone()
    }

    /// Returns an asynchronous client.
    pub fn async_kv(&self) -> AsyncKv {
        self.kv().into()
    }

    /// Returns the address for other clients, including those of etcd. It differs at every start.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the data directory.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Returns why the store has stopped by itself, if it has: for example, its disk has failed or
    /// its directory was deleted. Clients then find it unavailable.
    pub fn failure(&self) -> Option<EmbeddedError> {
        self.failure.get().map(EmbeddedError::of)
    }

    /// Stops the store after the requests in flight, and releases its directory and ports.
    ///
    /// # Errors
    ///
    /// Returns the [`failure`](Self::failure), if there was one.
    pub fn stop(mut self) -> Result<(), EmbeddedError> {
        self.join();
        self.failure().map_or(Ok(()), Err)
    }

    fn join(&mut self) {
        // If this fails, the node is stopping already.
        let _ = self.stop.try_send(None);
        if self.supervisor.take().is_some_and(|thread| thread.join().is_err()) {
            self.failure.get_or_init(|| "a thread of the store has panicked".into());
        }
    }
}

impl Drop for Embedded {
    fn drop(&mut self) {
        self.join();
    }
}

/// Starts a node on free ports.
fn start_server(dir: &Path, storage: Storage, halt: &Halt) -> Result<Server, EmbeddedError> {
    let mut attempts = 1;
    loop {
        let settings = settings(dir, storage, halt).map_err(EmbeddedError::of)?;
        match Server::start(&settings) {
            Err(error) if is_port_taken(&error) && attempts < PORT_ATTEMPTS => attempts += 1,
            result => return result.map_err(EmbeddedError::of),
        }
    }
}

fn settings(
    dir: &Path,
    storage: Storage,
    halt: &Halt,
) -> Result<Settings, Box<dyn std::error::Error>> {
    // An empty command line has the defaults of a server.
    let mut node = Options::try_parse_from(["kv-server"])?.node;

    // The system chooses two free ports. Both are open at the same time, so that they differ.
    let raft = TcpListener::bind("127.0.0.1:0")?;
    let clients = TcpListener::bind("127.0.0.1:0")?;
    node.member.bind = Some(raft.local_addr()?.into());
    node.client_bind = vec![clients.local_addr()?.to_string().parse()?];

    node.member.data_dir = dir.into();
    node.log.log_segment_size = Size(LOG_SEGMENT_BYTES);
    if storage == Storage::Temporary {
        // A temporary store need not survive a full disk.
        node.log.log_reserve = Size(0);
    }

    Ok(Settings { halt: halt.clone(), ..node.try_into()? })
}

fn is_port_taken(error: &StartError) -> bool {
    let (StartError::ClientPort { cause: source, .. }
    | StartError::Network(raft_net_tcp::StartError::Listen { source, .. })) = error
    else {
        return false;
    };
    source.kind() == io::ErrorKind::AddrInUse
}

/// Returns whether the node leads, and has enabled the features that new clusters begin without.
fn is_ready(address: SocketAddr, deadline: &Deadline) -> Result<bool, ConnectionError> {
    let mut connection = Connection::open(&address.to_string(), deadline)?;

    // A linearizable read of any key succeeds only once there is a leader.
    connection.call(Rpc::Range(Range::key(*b"\0")), deadline)?;

    // The store reports its time only once its feature level supports write IDs.
    Ok(matches!(connection.call(Rpc::Time, deadline)?.reply, RpcReply::Time(Some(_))))
}

impl EmbeddedError {
    fn of(error: impl fmt::Display) -> Self {
        Self(error.to_string())
    }
}

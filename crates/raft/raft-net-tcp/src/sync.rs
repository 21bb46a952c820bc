//! Synchronization between the threads of a network: interrupting a blocking call, and locking.

use std::net::{Shutdown, TcpStream};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::dial::{self, Addresses};

/// Lets one thread end the call on which another thread is blocked.
#[derive(Debug, Default)]
pub(crate) struct SocketShutdown(Mutex<ShutdownState>);

#[derive(Debug, Default)]
struct ShutdownState {
    call: Option<BlockingCall>,
    is_triggered: bool,
}

/// A call on which a thread is blocked.
#[derive(Debug)]
pub(crate) enum BlockingCall {
    /// A socket, connecting or connected.
    Stream(Arc<TcpStream>),
    /// A look-up of a host name, with the channel on which the thread waits for the result.
    LookUp(Sender<Addresses>),
}

impl SocketShutdown {
    /// Registers the call that [`trigger`](Self::trigger) has to end. Returns false if it was
    /// triggered already: the thread must not begin the call then.
    pub(crate) fn watch(&self, call: BlockingCall) -> bool {
        let mut state = lock(&self.0);
        state.call = Some(call);
        !state.is_triggered
    }

    /// Forgets the call, so that its socket closes with its last user.
    pub(crate) fn clear(&self) {
        lock(&self.0).call = None;
    }

    /// Ends the current call. Later ones are not affected.
    pub(crate) fn end_current(&self) {
        lock(&self.0).end_call();
    }

    /// Ends the current call. Later ones end immediately.
    pub(crate) fn trigger(&self) {
        let mut state = lock(&self.0);
        state.is_triggered = true;
        state.end_call();
    }
}

impl ShutdownState {
    fn end_call(&self) {
        match &self.call {
            Some(BlockingCall::Stream(stream)) => shut(stream),
            // The look-up is over if nothing receives this.
            Some(BlockingCall::LookUp(sender)) => drop(sender.send(Err(dial::stopped()))),
            None => {}
        }
    }
}

/// Ends both directions of a connection, and with them every call that is blocked on it.
pub(crate) fn shut(stream: &TcpStream) {
    // It fails only if the connection has ended by itself.
    let _ = stream.shutdown(Shutdown::Both);
}

/// Locks `mutex`, and ignores poisoning: in this crate, the guarded data is valid between any two
/// statements, so another thread's panic cannot have damaged it.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

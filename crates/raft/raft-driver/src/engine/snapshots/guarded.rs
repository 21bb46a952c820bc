//! [`Guarded`]: turns a panic in the program's snapshot code into a failed transfer.
//!
//! That code runs on the network's threads. If one of them ended, nobody would learn the outcome of
//! its transfer.

use raft_core::Snapshot;
use raft_net_tcp::SnapshotSource;

use crate::engine::backend::{SnapshotError, SnapshotFiles};
use crate::problem::ProblemHandler;

const SENDING: &str = "the source of a snapshot";
const RECEIVING: &str = "the receiver of a snapshot";

/// The program's [`SnapshotSource`] or [`SnapshotFiles`].
pub(crate) struct Guarded<T> {
    inner: T,
    problems: ProblemHandler,
}

impl<T> Guarded<T> {
    pub(crate) fn new(inner: T, problems: &ProblemHandler) -> Self {
        Self { inner, problems: problems.clone() }
    }

    fn receive<R>(
        &self,
        step: impl FnOnce() -> Result<R, SnapshotError>,
    ) -> Result<R, SnapshotError> {
        self.problems.report_panic(RECEIVING, step).map_err(SnapshotError::Refused)?
    }
}

impl<T: SnapshotSource> SnapshotSource for Guarded<T> {
    fn piece(&mut self, number: u64) -> Result<Option<Vec<u8>>, String> {
        self.problems.report_panic(SENDING, || self.inner.piece(number))?
    }
}

impl<T: SnapshotFiles> SnapshotFiles for Guarded<T> {
    type Partial = T::Partial;
    type Complete = T::Complete;

    fn begin(&self) -> Result<T::Partial, SnapshotError> {
        self.receive(|| self.inner.begin())
    }

    fn take(&self, partial: &mut T::Partial, piece: &[u8]) -> Result<u64, SnapshotError> {
        self.receive(|| self.inner.take(partial, piece))
    }

    fn finish(
        &self,
        partial: T::Partial,
        announced: &Snapshot,
    ) -> Result<T::Complete, SnapshotError> {
        self.receive(|| self.inner.finish(partial, announced))
    }

    fn remove_partial(&self) -> Result<(), String> {
        self.problems.report_panic(RECEIVING, || self.inner.remove_partial())?
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;
    use crate::Problem;

    struct Faulty;

    impl SnapshotSource for Faulty {
        fn piece(&mut self, _: u64) -> Result<Option<Vec<u8>>, String> {
            panic!("a mistake")
        }
    }

    #[test]
    fn a_panic_is_reported_and_fails_only_the_transfer() {
        let (sender, reported) = channel();
        let problems = ProblemHandler::without_exit(move |it| _ = sender.send(it.clone()));

        let why = Guarded::new(Faulty, &problems).piece(0).unwrap_err();
        assert_eq!(why, "the source of a snapshot panicked: a mistake");
        assert!(matches!(reported.try_recv(), Ok(Problem::TaskPanicked(what)) if what == why));
        assert!(problems.fatal().is_none());
    }
}

//! Turns a panic on one of a node's threads into a [`Problem`].
//!
//! A thread that ended silently would leave a node that looks alive. The panic hook runs first, as
//! for any panic. A program that is built with `panic = "abort"` ends there.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::problem::{Problem, ProblemHandler};

impl ProblemHandler {
    /// Runs work without which the node cannot continue. Returns `None` if it has panicked.
    #[doc(hidden)]
    pub fn halt_on_panic<T>(&self, name: &str, work: impl FnOnce() -> T) -> Option<T> {
        catch(name, work).map_err(|what| self.halt(&Problem::Panicked(what))).ok()
    }

    /// Runs work whose failure the node survives. The error describes its panic.
    #[doc(hidden)]
    pub fn report_panic<T>(&self, name: &str, work: impl FnOnce() -> T) -> Result<T, String> {
        catch(name, work).inspect_err(|what| self.report(&Problem::TaskPanicked(what.clone())))
    }
}

/// Halts the node if a panic drops it. It is for a thread that another crate starts, whose work
/// cannot be wrapped.
pub(crate) struct PanicGuard {
    pub(crate) name: &'static str,
    pub(crate) problems: ProblemHandler,
}

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.problems.halt(&Problem::Panicked(format!("{} panicked", self.name)));
        }
    }
}

/// Runs `work`. The error says that `name` panicked, and with which message.
pub(crate) fn catch<T>(name: &str, work: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|panic| match message_of(&*panic) {
        Some(message) => format!("{name} panicked: {message}"),
        None => format!("{name} panicked"),
    })
}

fn message_of(panic: &(dyn Any + Send)) -> Option<&str> {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    formatted.or_else(|| panic.downcast_ref::<&str>().copied())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guard_halts_the_node_only_if_its_thread_panics() {
        let problems = ProblemHandler::without_exit(|_| {});
        let guard = || PanicGuard { name: "the log thread", problems: problems.clone() };
        drop(guard());
        assert!(problems.fatal().is_none());

        let panicked = catch("the test", || {
            let _guard = guard();
            panic!("number {}", problems.fatal().iter().count())
        });
        assert_eq!(panicked, Err::<(), _>("the test panicked: number 0".to_owned()));
        assert!(matches!(problems.fatal(), Some(Problem::Panicked(_))));
    }
}

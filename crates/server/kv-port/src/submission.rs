//! [`submit`]: passes the requests of clients to the event loop.

use handoff::{SendError, Sender};
use kv_node::replica::{Event, Request};

/// A thread that has read more requests in one round is busy, and leaves them to the loop's thread.
const MAX_REQUESTS_IN_PLACE: usize = 4;

/// Queues a batch of requests. For a small batch, runs an idle event loop on this thread.
pub fn submit(event_loop: &Sender<Event>, requests: Vec<Request>) -> Result<(), SendError<Event>> {
    if requests.len() <= MAX_REQUESTS_IN_PLACE {
        event_loop.send_and_run(Event::Requests(requests))
    } else {
        event_loop.send(Event::Requests(requests))
    }
}

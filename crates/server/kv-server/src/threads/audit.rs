//! [`AuditThread`]: writes the audit log, merges copied records, and serves its searches.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, after, bounded, never, select};
use kv_data_dir::names::AUDIT;
use kv_node::apply::AuditSearch;
use kv_node::audit::AuditWriter;
use kv_node::clock::Clock;
use kv_node::reply::{Replies, Reply};
use kv_node::shared::SharedState;
use kv_proto::AdminReply;
use kv_proto::auth::AuthReply;

use super::audit_files::Files;

/// How long records gather before they are written. A killed process loses at most these.
const WRITE_DELAY: Duration = Duration::from_millis(20);

const MAX_SEARCHES: usize = 64;

/// Dropping this writes the last records, and waits for the thread to end.
#[derive(Debug)]
pub(super) struct AuditThread(Option<(Sender<AuditSearch>, JoinHandle<()>)>);

impl AuditThread {
    pub(super) fn start(
        shared: &SharedState,
        replies: Replies,
        data_dir: &Path,
        node: u64,
    ) -> io::Result<Self> {
        let files = Files::new(data_dir.join(AUDIT), node);
        let writer = AuditWriter::new(shared.audit.clone(), files, node);

        let clock = Arc::clone(&shared.clock);
        let (sender, searches) = bounded(MAX_SEARCHES);
        let run = move || run(writer, &*clock, &searches, &replies);
        let thread = thread::Builder::new().name("audit".into()).spawn(run)?;
        Ok(Self(Some((sender, thread))))
    }

    /// Returns false if the queue is full.
    pub(super) fn submit(&self, search: AuditSearch) -> bool {
        self.0.as_ref().is_some_and(|(searches, _)| searches.try_send(search).is_ok())
    }
}

impl Drop for AuditThread {
    fn drop(&mut self) {
        if let Some((searches, thread)) = self.0.take() {
            drop(searches);
            let _ = thread.join();
        }
    }
}

fn run(
    mut writer: AuditWriter<Files>,
    clock: &dyn Clock,
    searches: &Receiver<AuditSearch>,
    replies: &Replies,
) {
    let wakeups = writer.wakeups();
    let patches = writer.patches();
    let mut write_at = None;

    loop {
        let due = write_at.into_iter().chain(writer.due_at()).min();
        select! {
            recv(wakeups) -> _ => write_at = Some(clock.now() + WRITE_DELAY),
            recv(due.map_or_else(never, |at| after(at.since(clock.now())))) -> _ => {
                write_at = None;
                writer.write();
            }
            recv(patches) -> pending => {
                if let Ok((patch, result)) = pending {
                    // The copier may have given up.
                    let _ = result.send(writer.merge(patch));
                }
            }
            recv(searches) -> search => {
                let Ok(AuditSearch { request_id, header, query }) = search else { break };
                let page = writer.page(&query).map(|it| AdminReply::Auth(AuthReply::Audit(it)));
                replies.send(vec![Reply::admin(request_id, header, page)]);
            }
        }
    }

    writer.close();
}

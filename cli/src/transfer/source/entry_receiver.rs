//! Passes the entries of an import from the thread that reads them to the task that writes them.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::mpsc;

use super::parsed_entry::{EntrySink, ParsedEntry};

/// Maximum number of records in the channel, and of those taken from it at once. Each may be as large
/// as the largest value.
const READ_AHEAD_RECORDS: usize = 64;

/// Receives the entries of an import, each a record or a parse error.
pub(in crate::transfer) struct EntryReceiver {
    entries: mpsc::Receiver<io::Result<ParsedEntry>>,
    /// The next entries, last first. Taking them one at a time would wake the reading thread for each.
    taken: Vec<io::Result<ParsedEntry>>,
    position: Arc<AtomicU64>,
}

impl EntryReceiver {
    /// Runs `read` on a new thread, and receives the entries that it passes to its argument. `read` reports its progress
    /// in `position`.
    pub(in crate::transfer) fn spawn(
        position: Arc<AtomicU64>,
        read: impl FnOnce(&mut EntrySink<'_>) -> io::Result<()> + Send + 'static,
    ) -> Self {
        let (sender, entries) = mpsc::channel(READ_AHEAD_RECORDS);
        std::thread::spawn(move || {
            let mut emit = |entry| match sender.blocking_send(Ok(entry)) {
                Ok(()) => ControlFlow::Continue(()),
                Err(_closed) => ControlFlow::Break(()),
            };
            if let Err(error) = read(&mut emit) {
                drop(sender.blocking_send(Err(error)));
            }
        });
        Self {
            entries,
            taken: Vec::new(),
            position,
        }
    }

    /// Returns the next entry, or `None` at the end of the input. Cancel-safe: dropping the future
    /// loses no entry.
    pub(in crate::transfer) async fn next(&mut self) -> io::Result<Option<ParsedEntry>> {
        if self.taken.is_empty() {
            self.entries
                .recv_many(&mut self.taken, READ_AHEAD_RECORDS)
                .await;
            self.taken.reverse();
        }
        self.taken.pop().transpose()
    }

    /// Returns how much of the input has been read: bytes of a file, or keys of a Redis.
    pub(in crate::transfer) fn position(&self) -> u64 {
        self.position.load(Ordering::Relaxed)
    }
}

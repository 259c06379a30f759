//! The threads that run background reads or loads. Callers bound the queue, because they hold the results.

use std::sync::Arc;
use std::sync::mpsc::{SendError, Sender, channel};
use std::thread::JoinHandle;

use parking_lot::Mutex;

use super::background_threads;
use crate::{ReadJob, StorageError};

/// The number of concurrent reads. It hides a disk's latency, and leaves most of its queue to clients.
pub(super) const READ_THREADS: usize = 4;

/// The number of concurrent steps of loads. One can compute while the other waits for the disk.
pub(super) const LOAD_THREADS: usize = 2;

/// How much nicer these threads are than the rest of the process. A copy keeps all of them busy, and requests
/// would wait behind them for a CPU. Each still gets a third of another thread's time, so none starves.
const NICENESS: i32 = 5;

/// A handle to the threads. Dropping it waits for the queued reads, whose views keep the store open.
pub(super) struct ReadThreads {
    queue: Sender<ReadJob>,
    threads: Vec<JoinHandle<()>>,
}

impl ReadThreads {
    pub(super) fn start(name: &str, count: usize) -> Result<Self, StorageError> {
        let (queue, jobs) = channel::<ReadJob>();
        let jobs = Arc::new(Mutex::new(jobs));

        let spawn = |_| {
            let jobs = Arc::clone(&jobs);
            let next_job = move || jobs.lock().recv().ok();
            background_threads::spawn(name, move || {
                yield_to_requests();
                std::iter::from_fn(next_job).for_each(ReadJob::run);
            })
        };
        let threads = (0..count).map(spawn).collect::<Result<_, _>>()?;
        Ok(Self { queue, threads })
    }

    pub(super) fn schedule(&self, job: ReadJob) {
        if let Err(SendError(job)) = self.queue.send(job) {
            job.run();
        }
    }
}

/// Lowers the calling thread's priority. Only Linux has one for each thread.
fn yield_to_requests() {
    if cfg!(target_os = "linux")
        && let Err(error) = rustix::process::nice(NICENESS)
    {
        tracing::warn!(%error, "cannot lower a background thread's priority, so copies may delay requests");
    }
}

impl Drop for ReadThreads {
    fn drop(&mut self) {
        // The threads end when their queue has no sender.
        self.queue = channel().0;
        self.threads.drain(..).for_each(background_threads::join);
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use crate::BackgroundRead;

    #[test]
    fn jobs_run_at_a_lower_priority_than_their_caller() {
        const NICENESS_MAX: i32 = 19;
        let niceness = || rustix::process::getpriority_process(None).unwrap();
        let before = niceness();

        let threads = ReadThreads::start("test", 1).unwrap();
        let read = BackgroundRead::start_with(niceness, |job| threads.schedule(job));
        drop(threads);

        assert_eq!(read.take(), Some((before + NICENESS).min(NICENESS_MAX)));
        assert_eq!(niceness(), before);
    }
}

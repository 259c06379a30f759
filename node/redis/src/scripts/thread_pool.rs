//! Runs scripts on dedicated threads, a few at a time. A script is rejected immediately if too many
//! others are already waiting.

use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use tokio::runtime::{Builder, Runtime};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::limits::{REDIS_SCRIPT_TIME_MAX, REDIS_SCRIPTS_MAX, REDIS_SCRIPTS_WAITING_MAX};
use crate::protocol::reply::Reply;

/// The extra time to wait for a script after its time limit. A script normally stops itself at the
/// limit; if it does not, its thread is abandoned.
const GRACE_PERIOD: Duration = Duration::from_millis(500);

/// The stack size of a script thread. It is large because Lua limits the call depth, but not the
/// stack space that the calls use.
pub(super) const STACK_BYTES: usize = 16 << 20;

/// A runtime of which only the pool of blocking threads is used. It keeps an idle thread, and so its VM, for a few seconds.
static THREADS: LazyLock<std::io::Result<Runtime>> = LazyLock::new(|| {
    Builder::new_current_thread()
        .thread_name("script")
        .thread_stack_size(STACK_BYTES)
        .build()
});

/// Limits the number of scripts that are running, and the number that are waiting to run.
#[derive(Debug)]
pub(crate) struct ScriptPool {
    running: Arc<Semaphore>,
    admitted: Semaphore,
}

impl Default for ScriptPool {
    fn default() -> Self {
        Self {
            running: Arc::new(Semaphore::new(REDIS_SCRIPTS_MAX)),
            admitted: Semaphore::new(REDIS_SCRIPTS_MAX + REDIS_SCRIPTS_WAITING_MAX),
        }
    }
}

impl ScriptPool {
    /// Waits up to `time_left` until another script may run, then runs `work` on a script thread.
    /// `work` must finish by the deadline that is passed to it.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        time_left: Duration,
        work: impl FnOnce(Instant) -> T + Send + 'static,
    ) -> Result<T, Reply> {
        let busy = |_| unavailable("too many scripts are running on this node");
        let _admission = self.admitted.try_acquire().map_err(busy)?;
        let running = Arc::clone(&self.running).acquire_owned();
        let permit = timeout(time_left, running).await;
        let Ok(Ok(permit)) = permit else {
            return Err(unavailable("too many scripts are running on this node"));
        };
        let threads = THREADS.as_ref().map_err(|error| {
            unavailable(&format!("cannot start a thread for the script: {error}"))
        })?;
        let running = threads.spawn_blocking(move || {
            let _permit = permit;
            work(Instant::now() + REDIS_SCRIPT_TIME_MAX)
        });
        match timeout(REDIS_SCRIPT_TIME_MAX + GRACE_PERIOD, running).await {
            Ok(Ok(done)) => Ok(done),
            Ok(Err(_panicked)) => Err(unavailable("internal error while running the script")),
            Err(_elapsed) => Err(unavailable(
                "the script did not finish within its time limit",
            )),
        }
    }
}

fn unavailable(reason: &str) -> Reply {
    Reply::error(format!("UNAVAILABLE {reason}; nothing was done"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn script_times_out_while_all_threads_are_busy() {
        let pool = ScriptPool::default();
        let (release, released) = std::sync::mpsc::channel::<()>();
        let released = Arc::new(std::sync::Mutex::new(released));
        let busy = (0..REDIS_SCRIPTS_MAX).map(|_| {
            let released = Arc::clone(&released);
            pool.run(Duration::from_secs(1), move |_| {
                let _closed = released.lock().unwrap().recv();
            })
        });
        let late = async {
            tokio::time::sleep(Duration::from_millis(50)).await;
            let rejected = pool.run(Duration::from_millis(10), |_| ()).await;
            drop(release);
            rejected
        };
        let (_, rejected) = tokio::join!(futures::future::join_all(busy), late);
        let reason = "UNAVAILABLE too many scripts are running on this node; nothing was done";
        assert_eq!(rejected, Err(Reply::error(reason)));
        assert_eq!(pool.run(Duration::from_secs(1), |_| 7).await, Ok(7));
    }
}

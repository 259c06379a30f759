//! Reads that the engine runs while their caller continues, so that a cold disk delays only the work
//! that needs the data.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::Engine;

/// A read in progress. Dropping it cancels the read, unless the read has begun.
pub struct BackgroundRead<T>(Arc<ReadState<T>>);

impl<T: Send + 'static> BackgroundRead<T> {
    /// Has `engine` run `read`. The function must own a view and not the engine, which waits for its
    /// reads when it is dropped.
    pub fn start(engine: &dyn Engine, read: impl FnOnce() -> T + Send + 'static) -> Self {
        Self::start_with(read, |job| engine.schedule_read(job))
    }

    pub(crate) fn start_with(
        read: impl FnOnce() -> T + Send + 'static,
        schedule: impl FnOnce(ReadJob),
    ) -> Self {
        let state = Arc::new(ReadState {
            read: Mutex::new(Some(Box::new(read))),
            result: Mutex::new(None),
        });
        schedule(ReadJob(Arc::<ReadState<T>>::downgrade(&state)));
        Self(state)
    }

    /// Returns the result once, after the read has finished. Never waits for the read.
    pub fn take(&self) -> Option<T> {
        self.0.result.lock().take()
    }
}

/// The engine's side of a [`BackgroundRead`].
#[derive(Debug)]
pub struct ReadJob(Weak<dyn Run>);

impl ReadJob {
    pub(crate) fn run(self) {
        if let Some(state) = self.0.upgrade() {
            state.run();
        }
    }
}

type ReadFn<T> = Box<dyn FnOnce() -> T + Send>;

struct ReadState<T> {
    read: Mutex<Option<ReadFn<T>>>,
    result: Mutex<Option<T>>,
}

/// Hides the type of a read's result from the engine.
trait Run: Send + Sync {
    fn run(&self);
}

impl<T: Send> Run for ReadState<T> {
    fn run(&self) {
        let read = self.read.lock().take();
        let result = read.map(|read| read());
        *self.result.lock() = result;
    }
}

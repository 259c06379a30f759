//! Background tasks that stop when their owner is dropped.

use tokio::task::JoinHandle;

/// A Tokio task that is aborted when this handle is dropped.
#[derive(Debug)]
pub(crate) struct AbortOnDropTask(JoinHandle<()>);

impl AbortOnDropTask {
    pub(crate) fn spawn(work: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(tokio::spawn(work))
    }
}

impl Drop for AbortOnDropTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

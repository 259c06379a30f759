//! Tokio tasks: a handle that aborts its task when it is dropped, and reads of the store that may block.

use meridian_storage::StorageError;
use tokio::task::JoinHandle;

/// Aborts the task when dropped.
#[derive(Debug)]
pub struct AbortOnDrop(pub JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Runs `read` on a thread that may block.
pub(crate) async fn read_blocking<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, StorageError> + Send + 'static,
) -> Result<T, StorageError> {
    let joined = tokio::task::spawn_blocking(read).await;
    joined.map_err(|error| StorageError::Io {
        detail: error.to_string(),
    })?
}

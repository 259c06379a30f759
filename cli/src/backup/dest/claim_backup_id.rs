//! Reserves a backup id in a backup destination, so that only one writer uses it. This is needed
//! because ids are timestamps, and machines on the same schedule start their backups at the same
//! time.

use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path as FilePath;
use std::time::Duration;

use bytes::Bytes;
use object_store::{Error, PutMode};

use super::BackupDestination;
use super::s3_transport::is_conditional_put_unsupported;
use crate::exit::Failure;

/// How long to wait after writing the file that claims a backup id before reading it back. By then,
/// every competing writer that also found the path free is assumed to have written its file.
const READ_BACK_DELAY: Duration = Duration::from_secs(1);

impl BackupDestination {
    /// Writes `bytes` to `path` unless another writer has claimed the path. Returns whether this
    /// claim succeeded.
    ///
    /// `bytes` must differ from the content that any other writer uses.
    pub(in crate::backup) async fn claim(&self, path: &str, bytes: Bytes) -> Result<bool, Failure> {
        if let Some(dir) = &self.dir {
            let is_new = create_parent_dir(&dir.join(path));
            let is_new = is_new.map_err(|error| self.failure(&error.to_string()))?;
            return Ok(is_new && self.put(path, bytes).await.map(|()| true)?);
        }
        match self.put_with_mode(path, &bytes, PutMode::Create).await {
            Ok(()) => Ok(true),
            // The existing file may be from this claim, if the response to an earlier attempt was
            // lost.
            Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => {
                self.has_content(path, &bytes).await
            }
            Err(error) if is_conditional_put_unsupported(&error) => {
                self.claim_by_read_back(path, bytes).await
            }
            Err(error) => Err(self.store_failure(&error)),
        }
    }

    /// Claims `path` on a service without conditional puts: writes the file, waits, and reads it
    /// back. Among concurrent writers, the last one wins.
    async fn claim_by_read_back(&self, path: &str, bytes: Bytes) -> Result<bool, Failure> {
        if self.find(path).await?.is_some() {
            return Ok(false);
        }
        self.put(path, bytes.clone()).await?;
        tokio::time::sleep(READ_BACK_DELAY).await;
        self.has_content(path, &bytes).await
    }

    async fn has_content(&self, path: &str, bytes: &Bytes) -> Result<bool, Failure> {
        Ok(self.find(path).await?.is_some_and(|found| found == bytes))
    }
}

/// Creates the parent directory of `file`. Returns `false` if it already exists.
///
/// The directory serves as the claim because creating a file exclusively would need hard links,
/// which FAT and many network shares do not support.
fn create_parent_dir(file: &FilePath) -> std::io::Result<bool> {
    let Some(dir) = file.parent() else {
        return Ok(false);
    };
    if let Some(parent) = dir.parent() {
        std::fs::create_dir_all(parent)?;
    }
    // All data of a backup is below this directory, and only its owner may read it.
    match std::fs::DirBuilder::new().mode(0o700).create(dir) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
        Err(error) => Err(error),
    }
}

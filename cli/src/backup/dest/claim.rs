//! Claims a backup id exclusively. This is needed because machines on the same schedule start their
//! backups at the same time.

use std::io::ErrorKind;
use std::path::Path as FilePath;
use std::time::Duration;

use bytes::Bytes;
use object_store::{Error, PutMode};

use super::Dest;
use super::transport::is_unconditional;
use crate::exit::Failure;

/// Time after which every competing writer that also found the path free is assumed to have written
/// its file.
const SETTLED_AFTER: Duration = Duration::from_secs(1);

impl Dest {
    /// Writes `bytes` to `path` unless another writer has claimed the path. Returns whether this
    /// claim succeeded.
    ///
    /// `bytes` must differ from the content that any other writer uses.
    pub(in crate::backup) async fn claim(&self, path: &str, bytes: Bytes) -> Result<bool, Failure> {
        if let Some(folder) = &self.folder {
            let is_new = make_folder_of(&folder.join(path));
            let is_new = is_new.map_err(|error| self.refused(&error.to_string()))?;
            return Ok(is_new && self.put(path, bytes).await.map(|()| true)?);
        }
        match self.put_as(path, &bytes, PutMode::Create).await {
            Ok(()) => Ok(true),
            // The existing file may be from this claim, if the response to an earlier attempt was
            // lost.
            Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => {
                self.holds(path, &bytes).await
            }
            Err(error) if is_unconditional(&error) => self.claim_by_looking(path, bytes).await,
            Err(error) => Err(self.explained(&error)),
        }
    }

    /// Claims `path` on a service without conditional puts: writes the file, waits, and reads it
    /// back. Among concurrent writers, the last one wins.
    async fn claim_by_looking(&self, path: &str, bytes: Bytes) -> Result<bool, Failure> {
        if self.find(path).await?.is_some() {
            return Ok(false);
        }
        self.put(path, bytes.clone()).await?;
        tokio::time::sleep(SETTLED_AFTER).await;
        self.holds(path, &bytes).await
    }

    async fn holds(&self, path: &str, bytes: &Bytes) -> Result<bool, Failure> {
        Ok(self.find(path).await?.is_some_and(|found| found == bytes))
    }
}

/// Creates the parent directory of `file`. Returns `false` if it already exists.
///
/// The directory serves as the claim because creating a file exclusively would need hard links,
/// which FAT and many network shares do not support.
fn make_folder_of(file: &FilePath) -> std::io::Result<bool> {
    let Some(folder) = file.parent() else {
        return Ok(false);
    };
    if let Some(above) = folder.parent() {
        std::fs::create_dir_all(above)?;
    }
    match std::fs::create_dir(folder) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
        Err(error) => Err(error),
    }
}

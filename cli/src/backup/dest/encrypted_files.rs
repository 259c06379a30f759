//! Encrypts and decrypts the manifests and data files of a destination that has a key.
//!
//! Invariant: a destination is either entirely encrypted or not at all. A key that does not fit its
//! destination is an error, so that data is never uploaded in plain text by mistake.

use std::collections::BTreeSet;

use age::DecryptError;
use bytes::Bytes;
use meridian_backup::{FORMAT, FORMAT_ENCRYPTED_DESTINATION, Manifest, ReadError, paths};

use super::BackupDestination;
use crate::exit::Failure;

impl BackupDestination {
    /// Returns `plain` in the form in which this destination stores it.
    pub(in crate::backup) fn encrypt(&self, plain: Bytes) -> Result<Bytes, Failure> {
        match &self.key {
            Some(key) => key.encrypt(&plain),
            None => Ok(plain),
        }
    }

    /// Reverses [`Self::encrypt`].
    pub(in crate::backup) fn decrypt(&self, stored: Bytes) -> Result<Bytes, ReadError> {
        match &self.key {
            Some(key) => key.decrypt(&stored).map_err(|error| {
                if matches!(error, DecryptError::NoMatchingKeys) {
                    ReadError::OtherKey
                } else {
                    ReadError::Undecryptable(error.to_string())
                }
            }),
            None => Ok(stored),
        }
    }

    /// Returns the fingerprints of the keys for which new files are encrypted.
    pub(in crate::backup) fn key_fingerprints(&self) -> BTreeSet<String> {
        let key = self.key.as_ref();
        key.map(|key| key.fingerprints.clone()).unwrap_or_default()
    }

    pub(in crate::backup) async fn put_manifest(&self, manifest: &Manifest) -> Result<(), Failure> {
        self.put(
            &paths::manifest(manifest.id),
            self.encrypt(manifest.to_bytes().into())?,
        )
        .await
    }

    /// Returns the format version that this destination's marker file must have.
    pub(super) const fn format(&self) -> u32 {
        if self.key.is_some() {
            FORMAT_ENCRYPTED_DESTINATION
        } else {
            FORMAT
        }
    }

    /// Fails unless the user has given a key exactly if the destination, whose marker has the version
    /// `format`, is encrypted, and that key decrypts one of its manifests.
    pub(super) async fn check_key(&self, format: u32) -> Result<(), Failure> {
        let key = match &self.key {
            None if format == self.format() => return Ok(()),
            None => return Err(self.failure("the backups are encrypted; pass their key with --encryption-key FILE or KV_BACKUP_KEY_FILE")),
            Some(key) if format == self.format() => key,
            Some(_) => {
                return Err(self.failure(
                    "the backups are not encrypted; to use them, omit --encryption-key and unset KV_BACKUP_KEY_FILE. Encrypted backups \
                     need an empty destination",
                ));
            }
        };
        let mut is_wrong = false;
        let listing = self.list().await?;
        for path in listing
            .keys()
            .rev()
            .filter(|path| matches!(paths::classify(path), Some(paths::FileKind::Manifest(_))))
        {
            match self.find(path).await?.map(|stored| key.decrypt(&stored)) {
                Some(Ok(_)) => return Ok(()),
                Some(Err(DecryptError::NoMatchingKeys)) => is_wrong = true,
                // The command that needs a damaged manifest reports it.
                Some(Err(_)) | None => {}
            }
        }
        if is_wrong {
            return Err(self.failure(&format!(
                "the backups were encrypted with another key than the one in {}",
                key.file.display()
            )));
        }
        Ok(())
    }
}

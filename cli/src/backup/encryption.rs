//! Encrypts backup files in the `age` format, and creates keys for it (`kv backup keygen`).
//!
//! Invariant: no message contains any part of a secret key, even if the user passes the key instead of
//! the name of its file.

use std::collections::{BTreeSet, HashSet};
use std::io::{Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use age::secrecy::ExposeSecret as _;
use age::{DecryptError, Decryptor, Encryptor, IdentityFile, NoCallbacks};
use age_core::format::{FileKey, Stanza};
use bytes::Bytes;
use meridian_backup::key_fingerprint;
use serde_json::json;

use crate::app::App;
use crate::exit::{CommandResult, CommandStatus, Failure};

/// The text with which every secret key starts.
const SECRET_PREFIX: &str = "AGE-SECRET-KEY-";

/// The keys in an `age` identity file. A backup file is encrypted for all of them, and any one
/// decrypts it.
pub(super) struct EncryptionKey {
    pub(super) file: PathBuf,
    /// The fingerprint of each key, as a manifest records it.
    pub(super) fingerprints: BTreeSet<String>,
    keys: IdentityFile<NoCallbacks>,
    identities: Vec<Box<dyn age::Identity + Send + Sync>>,
}

impl EncryptionKey {
    /// Reads the keys in `file`.
    pub(super) fn read(file: &Path) -> Result<Self, Failure> {
        if file
            .to_string_lossy()
            .to_ascii_uppercase()
            .contains(SECRET_PREFIX)
        {
            return Err(Failure::usage(
                "--encryption-key and KV_BACKUP_KEY_FILE take the name of a file, not the key itself",
            ));
        }
        let failure = |cause: &dyn std::fmt::Display| {
            Failure::other(format!(
                "cannot use the encryption key in {}: {cause}",
                file.display()
            ))
        };
        let text = std::fs::read(file).map_err(|error| failure(&error))?;
        let parse = || IdentityFile::from_buffer(text.as_slice()).map_err(|error| failure(&error));
        let identities = parse()?
            .into_identities()
            .map_err(|error| failure(&error))?;
        if identities.is_empty() {
            return Err(failure(
                &"the file has no key; create one with `kv backup keygen FILE`",
            ));
        }

        let (keys, mut public_keys) = (parse()?, Vec::new());
        keys.write_recipients_file(&mut public_keys)
            .map_err(|error| failure(&error))?;
        let public_keys = String::from_utf8_lossy(&public_keys);
        Ok(Self {
            file: file.to_owned(),
            fingerprints: public_keys.lines().map(key_fingerprint).collect(),
            keys,
            identities,
        })
    }

    pub(super) fn encrypt(&self, plain: &[u8]) -> Result<Bytes, Failure> {
        let failure = |error: age::EncryptError| {
            Failure::other(format!(
                "cannot encrypt with the keys in {}: {error}",
                self.file.display()
            ))
        };
        let recipients = self.keys.to_recipients().map_err(failure)?;
        let recipients: Vec<_> = recipients.into_iter().map(Unlabelled).collect();
        let recipients = recipients
            .iter()
            .map(|recipient| -> &dyn age::Recipient { recipient });
        let mut writer = Encryptor::with_recipients(recipients)
            .map_err(failure)?
            .wrap_output(Vec::with_capacity(plain.len()))?;
        writer.write_all(plain)?;
        Ok(writer.finish()?.into())
    }

    pub(super) fn decrypt(&self, encrypted: &[u8]) -> Result<Bytes, DecryptError> {
        let identities = self
            .identities
            .iter()
            .map(|identity| -> &dyn age::Identity { identity.as_ref() });
        let mut plain = Vec::with_capacity(encrypted.len());
        Decryptor::new_buffered(encrypted)?
            .decrypt(identities)?
            .read_to_end(&mut plain)?;
        Ok(plain.into())
    }
}

/// A recipient without the label with which age forbids mixing post-quantum and classic keys. A key file has both while
/// one replaces the other.
struct Unlabelled(Box<dyn age::Recipient + Send>);

impl age::Recipient for Unlabelled {
    fn wrap_file_key(
        &self,
        file_key: &FileKey,
    ) -> Result<(Vec<Stanza>, HashSet<String>), age::EncryptError> {
        Ok((self.0.wrap_file_key(file_key)?.0, HashSet::new()))
    }
}

impl std::fmt::Debug for EncryptionKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EncryptionKey")
            .field("file", &self.file)
            .finish_non_exhaustive()
    }
}

/// Runs `kv backup keygen`, which writes a new key to a file that only its owner can read.
pub(crate) fn keygen(app: &mut App<'_>, file: &Path, post_quantum: bool) -> CommandResult {
    #[expect(
        deprecated,
        reason = "the age tool of Debian 12 reads only classic keys"
    )]
    let key = if post_quantum {
        age::pq::Identity::generate().to_string()
    } else {
        age::x25519::Identity::generate().to_string()
    };
    let write = || {
        let mut created = std::fs::OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(file)?;
        writeln!(
            created,
            "# The key of Meridian backups.\n{}",
            key.expose_secret()
        )?;
        created.sync_all()
    };
    let name = file.display();
    write()
        .map_err(|error| Failure::other(format!("cannot create the key file {name}: {error}")))?;
    if app.out.json {
        app.out.object(&json!({ "file": name.to_string() }))?;
    } else {
        app.out.line(&format!("created {name}. Keep a copy away from the cluster: without it, the backups cannot be restored"))?;
    }
    Ok(CommandStatus::Success)
}

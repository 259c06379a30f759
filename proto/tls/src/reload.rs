//! Reloads renewed certificates without a restart.

use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::SystemTime;

use crate::cert_files::{CertFileContents, CertFiles, TlsError};
use crate::credentials::Credentials;

/// The result of polling the certificate files.
#[derive(Debug)]
pub enum ReloadOutcome {
    /// The current credentials stay in use. The files are unchanged, or may still be partially
    /// written.
    Unchanged,
    /// New credentials were loaded and are used from now on.
    Renewed(Arc<Credentials>),
}

/// Holds the current credentials, and reloads them when their files change.
#[derive(Debug)]
pub struct CertReloader {
    files: CertFiles,
    current: RwLock<Arc<Credentials>>,
    last_poll: Mutex<LastPoll>,
}

/// The contents of the certificate files when they were last polled for changes, and whether those
/// contents are in use.
struct LastPoll {
    contents: Option<CertFileContents>,
    is_loaded: bool,
    reported_error: Option<String>,
}

impl std::fmt::Debug for LastPoll {
    /// Omits the contents of the certificate files, because they include a private key.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LastPoll")
    }
}

impl CertReloader {
    /// Loads the initial credentials from `files`.
    pub fn open(files: CertFiles) -> Result<Self, TlsError> {
        let contents = files.read()?;
        let credentials = Credentials::parse(&files, &contents)?;
        Ok(Self {
            files,
            current: RwLock::new(Arc::new(credentials)),
            last_poll: Mutex::new(LastPoll {
                contents: Some(contents),
                is_loaded: true,
                reported_error: None,
            }),
        })
    }

    /// Returns the credentials that are currently in use.
    pub fn current(&self) -> Arc<Credentials> {
        Arc::clone(&self.current.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Reloads the files immediately if they have changed and are valid. This suits clients that
    /// connect rarely and do not poll.
    pub fn refresh(&self) {
        let Ok(on_disk) = self.files.read() else {
            return;
        };
        let mut last_poll = self
            .last_poll
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if last_poll.contents.as_ref() != Some(&on_disk)
            && let Ok(credentials) = Credentials::parse(&self.files, &on_disk)
            && credentials
                .own
                .as_ref()
                .is_none_or(|own| own.start <= SystemTime::now())
        {
            *self.current.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(credentials);
            last_poll.contents = Some(on_disk);
        }
    }

    /// Reads the certificate files again, and switches to new contents if `validate` accepts them.
    ///
    /// New contents are used only after two consecutive polls have read the same bytes, because the
    /// certificate and its key are not written at the same time.
    ///
    /// # Errors
    /// Fails if the new files are invalid. Each error is returned once, and the previous credentials stay in use. Later
    /// polls check the files again, because a certificate may not be valid yet.
    pub fn poll(
        &self,
        validate: impl Fn(&Credentials) -> Result<(), TlsError>,
    ) -> Result<ReloadOutcome, TlsError> {
        let on_disk = self.files.read();
        let mut last_poll = self
            .last_poll
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let contents = on_disk.as_ref().ok();
        if last_poll.contents.as_ref() != contents {
            last_poll.contents = contents.cloned();
            (last_poll.is_loaded, last_poll.reported_error) = (false, None);
            return Ok(ReloadOutcome::Unchanged);
        }
        if last_poll.is_loaded {
            return Ok(ReloadOutcome::Unchanged);
        }

        let parsed = on_disk.and_then(|contents| Credentials::parse(&self.files, &contents));
        let credentials = match parsed.and_then(|parsed| validate(&parsed).map(|()| parsed)) {
            Ok(credentials) => Arc::new(credentials),
            Err(error) if last_poll.reported_error == Some(error.to_string()) => {
                return Ok(ReloadOutcome::Unchanged);
            }
            Err(error) => {
                last_poll.reported_error = Some(error.to_string());
                return Err(error);
            }
        };

        last_poll.is_loaded = true;
        let mut current = self.current.write().unwrap_or_else(PoisonError::into_inner);
        *current = Arc::clone(&credentials);
        Ok(ReloadOutcome::Renewed(credentials))
    }
}

//! Reloads renewed certificates without a restart.

use std::sync::{Arc, Mutex, PoisonError, RwLock};

use crate::credentials::Credentials;
use crate::files::{Contents, Files, TlsError};

/// The result of polling the certificate files.
#[derive(Debug)]
pub enum Look {
    /// The current credentials stay in use. The files are unchanged, or may still be partially
    /// written.
    Same,
    /// New credentials were loaded and are used from now on.
    Renewed(Arc<Credentials>),
}

/// Holds the current credentials, and reloads them when their files change.
#[derive(Debug)]
pub struct Keeper {
    files: Files,
    current: RwLock<Arc<Credentials>>,
    seen: Mutex<Seen>,
}

/// The contents of the files at the last poll, and whether those contents have been validated.
struct Seen {
    contents: Option<Contents>,
    judged: bool,
}

impl std::fmt::Debug for Seen {
    /// Omits the contents, because they include a private key.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Seen")
    }
}

impl Keeper {
    /// Loads the initial credentials from `files`.
    pub fn open(files: Files) -> Result<Self, TlsError> {
        let contents = files.read()?;
        let credentials = Credentials::parse(&files, &contents)?;
        Ok(Self {
            files,
            current: RwLock::new(Arc::new(credentials)),
            seen: Mutex::new(Seen {
                contents: Some(contents),
                judged: true,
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
        let Ok(found) = self.files.read() else {
            return;
        };
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        if seen.contents.as_ref() != Some(&found)
            && let Ok(credentials) = Credentials::parse(&self.files, &found)
        {
            *self.current.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(credentials);
            seen.contents = Some(found);
        }
    }

    /// Reads the files again, and switches to new contents if `validate` accepts them.
    ///
    /// New contents are used only after two consecutive polls have read the same bytes, because the
    /// certificate and its key are not written at the same time.
    ///
    /// # Errors
    /// Fails if the new files are invalid. The error is returned only once, and the previous
    /// credentials stay in use.
    pub fn look(
        &self,
        fits: impl Fn(&Credentials) -> Result<(), TlsError>,
    ) -> Result<Look, TlsError> {
        let found = self.files.read();
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        let contents = found.as_ref().ok();
        if seen.contents.as_ref() != contents {
            seen.contents = contents.cloned();
            seen.judged = false;
            return Ok(Look::Same);
        }
        if std::mem::replace(&mut seen.judged, true) {
            return Ok(Look::Same);
        }
        let credentials = Credentials::parse(&self.files, &found?)?;
        fits(&credentials)?;
        let credentials = Arc::new(credentials);
        let mut current = self.current.write().unwrap_or_else(PoisonError::into_inner);
        *current = Arc::clone(&credentials);
        Ok(Look::Renewed(credentials))
    }
}

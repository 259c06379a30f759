//! Detects the format of an import file, whichever program wrote it, and parses its records on a
//! dedicated thread.
//!
//! ```text
//! bytes -> decompressed bytes -> text -> format -> records
//! ```
//!
//! Each step is decided once, either by conclusive evidence in the file or by a command-line
//! option. The bytes come from a file, or from a stream that is buffered until it ends (`input`).
//! The first pass determines the file type and the encoding (`byte_stats`, `magic_bytes`), the
//! second detects the format of the text (`detect_format`), and the third parses every record
//! (`validate`). No record is imported before all three have succeeded.
//!
//! Invariant: a file that is ambiguous or cannot be parsed is rejected entirely, and the error
//! names the option that resolves the problem (`ambiguity`). Those options are then tried, and the
//! ones that work are proposed to the user (`suggest`).
//!
//! If a stream is too long to buffer, these checks apply to its beginning, and the rest is checked
//! as it arrives.

mod check;
mod coding;
mod content;
mod dialect;
mod doubt;
mod entry;
mod escapes;
mod expiry;
mod exported;
mod facts;
mod fields;
mod heading;
mod input;
mod json;
mod kind;
mod lines;
mod map;
mod opened;
mod propose;
mod repeats;
mod rows;
mod rules;
mod shape;
mod table;
mod text;
mod turns;
mod wanted;

use std::io;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::mpsc;

use crate::exit::Failure;

pub(super) use check::Findings;
pub(super) use entry::{Entry, Fault};
pub(super) use exported::Doubts;
pub(super) use facts::END_OF_EXPORT;
use input::Input;
use opened::Opened;
pub(super) use propose::Proposal;
pub(super) use shape::Shape;
use wanted::Refusal;
pub(super) use wanted::Wanted;

/// Maximum number of records that are parsed ahead of the import. Each may be as large as the
/// largest value.
const AHEAD: usize = 64;

/// An import file whose format has been detected and whose records have been validated.
pub(super) struct Source {
    pub(super) shape: Shape,
    pub(super) findings: Findings,
    opened: Opened,
}

/// An import file that was rejected, with the information that is needed to propose other options.
pub(super) struct Refused {
    pub(super) failure: Failure,
    /// The input, and the suggested options with which it might be parsed. `None` if there is no
    /// input to retry.
    ways: Option<(Arc<Input>, Vec<doubt::Way>)>,
}

impl Refused {
    fn plainly(failure: Failure) -> Self {
        Self {
            failure,
            ways: None,
        }
    }

    pub(super) async fn with_proposals(
        self,
        with: impl propose::Asking + Send + 'static,
    ) -> (Failure, Vec<Proposal>) {
        let Some((input, ways)) = self.ways else {
            return (self.failure, Vec::new());
        };
        let trying = tokio::task::spawn_blocking(move || propose::proposals(&input, ways, &with));
        (self.failure, trying.await.unwrap_or_default())
    }
}

impl Source {
    /// Opens the file, detects its format, and parses all of it once to validate it.
    pub(super) async fn open(path: &Path, wanted: Wanted) -> Result<Self, Refused> {
        let file = path.to_owned();
        let opening = tokio::task::spawn_blocking(move || {
            let input = opened::input(&file, &wanted);
            let input = input.map_err(|refusal| Refused::plainly(refusal.of(&file)))?;
            Self::judge(Arc::clone(&input), &wanted).map_err(|refusal| Refused {
                failure: refusal.of(&file),
                ways: Some((input, refusal.into_ways())),
            })
        });
        match opening.await {
            Ok(opened) => opened,
            Err(error) => Err(Refused::plainly(Failure::other(error.to_string()))),
        }
    }

    fn judge(input: Arc<Input>, wanted: &Wanted) -> Result<Self, Refusal> {
        let mut opened = Opened::open(input, wanted)?;
        let shape = Shape::of(&mut opened, wanted)?;
        let findings = Findings::of(&opened, &shape, wanted)?;
        Ok(Self {
            shape,
            findings,
            opened,
        })
    }

    /// Returns the command-line options that explicitly select the detected format and encoding.
    pub(super) fn options(&self) -> String {
        let mut options = self.shape.options();
        options.extend(self.opened.options());
        options.join(" ")
    }

    /// Starts the parser thread, and returns the receiver of its entries.
    pub(super) fn entries(self) -> Result<Entries, Failure> {
        let (sender, entries) = mpsc::channel(AHEAD);
        let read = Arc::<AtomicU64>::default();
        let (shape, count) = (self.shape, Arc::clone(&read));
        let failed =
            |error: io::Error| Failure::other(format!("cannot read the import file: {error}"));
        let text = self.opened.take(count).map_err(failed)?;
        std::thread::spawn(move || {
            let mut hand_on = |entry| match sender.blocking_send(Ok(entry)) {
                Ok(()) => ControlFlow::Continue(()),
                Err(_left) => ControlFlow::Break(()),
            };
            if let Err(error) = shape.read(text, &mut hand_on) {
                drop(sender.blocking_send(Err(error)));
            }
        });
        Ok(Entries { entries, read })
    }
}

/// Receives entries from the parser thread.
pub(super) struct Entries {
    entries: mpsc::Receiver<io::Result<Entry>>,
    read: Arc<AtomicU64>,
}

impl Entries {
    /// Returns the next entry, or `None` at the end of the input. Cancel-safe: dropping the future
    /// loses no entry.
    pub(super) async fn next(&mut self) -> io::Result<Option<Entry>> {
        self.entries.recv().await.transpose()
    }

    /// Returns the number of bytes read from the input so far.
    pub(super) fn read_bytes(&self) -> u64 {
        self.read.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod proposed;
#[cfg(test)]
mod tests;

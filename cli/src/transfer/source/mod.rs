//! What a file holds, whatever program saved it: records, read by a thread of its own.
//!
//! ```text
//! bytes -> unpacked -> text -> shape -> records
//! ```
//!
//! Each arrow is decided once, by what is proof of it or by what the caller says. The bytes come from a file, or from a stream that is
//! kept until it ends (`input`); one pass finds out what they are (`facts`, `kind`), another what the text is (`shape`), and a third
//! reads every record (`check`). Only then the first one leaves.
//!
//! Invariant: what could be read in two ways, or is not understood, is refused as a whole, and the refusal names the option that decides
//! (`doubt`). These options are tried, and what they give is proposed (`propose`).
//! Of a stream that is too long to keep, the beginning is judged so, and the rest as it comes.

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

/// Records read ahead; each may be as large as a value.
const AHEAD: usize = 64;

/// A file that was understood.
pub(super) struct Source {
    pub(super) shape: Shape,
    pub(super) findings: Findings,
    opened: Opened,
}

/// A file that was not understood.
pub(super) struct Refused {
    pub(super) failure: Failure,
    /// Its bytes, and how they may be read after all.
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
    /// Finds out what the file is, and reads all of it once.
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

    /// The options that would have the file read in this way.
    pub(super) fn options(&self) -> String {
        let mut options = self.shape.options();
        options.extend(self.opened.options());
        options.join(" ")
    }

    /// Begins to hand out records.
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

/// Records on their way.
pub(super) struct Entries {
    entries: mpsc::Receiver<io::Result<Entry>>,
    read: Arc<AtomicU64>,
}

impl Entries {
    /// The next record. Dropping the call before it is done loses nothing.
    pub(super) async fn next(&mut self) -> io::Result<Option<Entry>> {
        self.entries.recv().await.transpose()
    }

    /// Bytes taken from the file.
    pub(super) fn read_bytes(&self) -> u64 {
        self.read.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod proposed;
#[cfg(test)]
mod tests;

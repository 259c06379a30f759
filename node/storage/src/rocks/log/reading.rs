//! Scans the WAL from its oldest file to its newest, finds the first fault, and determines whether
//! a crash explains it. This module performs no I/O.
//!
//! A crash loses only unsynced data, but any part of that data may have reached the disk. A file
//! can be truncated anywhere, sectors can be zeroed, and an older file can be truncated while a
//! newer one is complete. The WAL is therefore valid up to the first position at which a record is
//! invalid or writes are missing. The data after that position indicates the cause:
//!
//! | evidence | cause |
//! |---|---|
//! | the manifest or a later batch's sync mark shows that the missing data was synced | corruption |
//! | zeros or end of file, and all later batches have marks that show it was unsynced | crash |
//! | other bytes, or later batches without sync marks | ambiguous |
//!
//! The last synced batch has no later batch whose mark could cover it. If the disk loses exactly
//! that batch and leaves zeros, the loss is indistinguishable from a crash.

use super::batch::{Logged, logged};
use super::records::{is_end, is_torn};
use super::{Place, as_u64};

/// The cause of a fault in the WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    /// Synced writes are damaged or missing.
    Damage,
    /// The machine lost power before the remaining writes reached the disk.
    Crash,
    /// The evidence fits both corruption and a crash.
    Unsure,
}

/// The first invalid record or sequence gap in the WAL.
#[derive(Debug)]
struct Fault {
    /// The position up to which the WAL is valid.
    place: Place,
    /// The sequence number of the first missing write, if it is known from a preceding batch.
    missing: Option<u64>,
    reason: Reason,
}

/// The state of a scan over the WAL files.
#[derive(Debug)]
pub(super) struct Reading {
    /// The position up to which the WAL is known to have been synced.
    synced: Place,
    /// The position at which the last valid batch ends. `next_sequence` is the sequence number that
    /// must follow that batch.
    good: Place,
    next: Option<u64>,
    fault: Option<Fault>,
}

impl Reading {
    pub(super) fn new(synced: Place) -> Self {
        Self {
            synced,
            good: Place::default(),
            next: None,
            fault: None,
        }
    }

    /// Scans the next WAL file. Files must be passed in ascending order.
    pub(super) fn read(&mut self, number: u64, file: &[u8]) {
        let mut at = 0;
        while self.fault.is_none() && !is_end(file, at) {
            match logged(file, at) {
                Ok(batch) if self.next.is_none_or(|next| next == batch.first) => {
                    at = batch.end;
                    self.next = Some(batch.next);
                    self.good = (number, as_u64(at));
                }
                Ok(batch) => {
                    let is_gap = self.next < Some(batch.first);
                    self.stop(self.good, is_gap);
                }
                Err(place) => {
                    self.stop((number, as_u64(at)), is_torn(file, place));
                    at += 1;
                }
            }
        }
        self.look_behind(file, at);
    }

    /// Returns the position at which the valid WAL ends and the cause of the fault, or `None` if
    /// there is no fault.
    pub(super) fn end(self) -> Option<(Place, Reason)> {
        self.fault.map(|fault| (fault.place, fault.reason))
    }

    fn stop(&mut self, place: Place, is_torn: bool) {
        let reason = if place < self.synced {
            Reason::Damage
        } else if is_torn {
            Reason::Crash
        } else {
            Reason::Unsure
        };
        self.fault = Some(Fault {
            place,
            missing: self.next,
            reason,
        });
    }

    /// Uses the sync marks of the batches after the fault to refine its cause.
    fn look_behind(&mut self, file: &[u8], mut at: usize) {
        let Some(fault) = &mut self.fault else { return };
        while fault.reason != Reason::Damage && at < file.len() {
            match logged(file, at) {
                Ok(batch) => {
                    fault.ask(&batch);
                    at = batch.end;
                }
                Err(_) => at += 1,
            }
        }
    }
}

impl Fault {
    fn ask(&mut self, behind: &Logged) {
        // If no batch precedes the fault, the missing writes end where this batch begins.
        let missing = *self.missing.get_or_insert(behind.first.saturating_sub(1));
        match behind.synced {
            Some(synced) if synced >= missing => self.reason = Reason::Damage,
            Some(_) => {}
            None => self.reason = Reason::Unsure,
        }
    }
}

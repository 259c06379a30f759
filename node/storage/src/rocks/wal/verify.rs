//! Scans the WAL from its oldest file to its newest, finds the first fault (an invalid record or
//! missing writes), and determines whether a crash explains it. This module performs no I/O.
//!
//! A crash loses only unsynced data, but any part of that data may have reached the disk. A file
//! can be truncated anywhere, sectors can be zeroed, and an older file can be truncated while a
//! newer one is complete. The WAL is therefore valid up to the first position at which a record is
//! invalid or writes are missing. The data after that position indicates the cause, because each
//! batch has a sync mark that records how far the WAL had been synced when the batch was written:
//!
//! | evidence | cause |
//! |---|---|
//! | the manifest or a later batch's sync mark shows that the missing data was synced | corruption |
//! | zeros or end of file, and all later batches have marks that show it was unsynced | crash |
//! | other bytes, or later batches without sync marks | ambiguous |
//!
//! The last synced batch has no later batch whose mark could cover it. If the disk loses exactly
//! that batch and leaves zeros, the loss is indistinguishable from a crash.

use super::batch::{WalBatch, parse_batch};
use super::records::{is_end, is_torn};
use super::{WalPosition, as_u64};

/// The reason why the WAL has an invalid record or is missing writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WalFaultCause {
    /// Synced writes are damaged or missing.
    Corruption,
    /// The machine lost power before the last, unsynced writes reached the disk.
    Crash,
    /// The state of the WAL could result from either corruption or a crash.
    Ambiguous,
}

/// The first invalid record or sequence gap in the WAL.
#[derive(Debug)]
struct WalFault {
    /// The position up to which the WAL is valid.
    position: WalPosition,
    /// The sequence number of the first missing write, if it is known from a preceding batch.
    first_missing: Option<u64>,
    cause: WalFaultCause,
}

/// The state of a scan that searches the WAL files for the first invalid record or missing write.
#[derive(Debug)]
pub(super) struct WalScan {
    /// The position up to which the WAL is known to have been synced.
    synced: WalPosition,
    /// The position at which the last valid batch ends. `next_sequence` is the sequence number that
    /// must follow that batch.
    valid_end: WalPosition,
    next_sequence: Option<u64>,
    fault: Option<WalFault>,
}

impl WalScan {
    pub(super) fn new(synced: WalPosition) -> Self {
        Self {
            synced,
            valid_end: WalPosition::default(),
            next_sequence: None,
            fault: None,
        }
    }

    /// Scans the next WAL file. Files must be passed in ascending order.
    pub(super) fn scan_file(&mut self, number: u64, file: &[u8]) {
        let mut offset = 0;
        while self.fault.is_none() && !is_end(file, offset) {
            match parse_batch(file, offset) {
                Ok(batch)
                    if self
                        .next_sequence
                        .is_none_or(|next| next == batch.first_sequence) =>
                {
                    offset = batch.end;
                    self.next_sequence = Some(batch.next_sequence);
                    self.valid_end = (number, as_u64(offset));
                }
                Ok(batch) => {
                    let is_gap = self.next_sequence < Some(batch.first_sequence);
                    self.record_fault(self.valid_end, is_gap);
                }
                Err(fault_offset) => {
                    self.record_fault((number, as_u64(offset)), is_torn(file, fault_offset));
                    offset += 1;
                }
            }
        }
        self.scan_after_fault(file, offset);
    }

    /// Returns the position at which the valid part of the WAL ends and why it ends there, or
    /// `None` if the whole WAL is valid.
    pub(super) fn finish(self) -> Option<(WalPosition, WalFaultCause)> {
        self.fault.map(|fault| (fault.position, fault.cause))
    }

    fn record_fault(&mut self, position: WalPosition, is_torn: bool) {
        let cause = if position < self.synced {
            WalFaultCause::Corruption
        } else if is_torn {
            WalFaultCause::Crash
        } else {
            WalFaultCause::Ambiguous
        };
        self.fault = Some(WalFault {
            position,
            first_missing: self.next_sequence,
            cause,
        });
    }

    /// Scans the batches that follow the first invalid or missing data. Each records how far the
    /// WAL had been synced, which shows whether the lost data was synced (corruption) or not (a
    /// crash).
    fn scan_after_fault(&mut self, file: &[u8], mut offset: usize) {
        let Some(fault) = &mut self.fault else { return };
        while fault.cause != WalFaultCause::Corruption && offset < file.len() {
            match parse_batch(file, offset) {
                Ok(batch) => {
                    fault.refine_cause(&batch);
                    offset = batch.end;
                }
                Err(_) => offset += 1,
            }
        }
    }
}

impl WalFault {
    fn refine_cause(&mut self, later_batch: &WalBatch) {
        // If no batch precedes the fault, the missing writes end where this batch begins.
        let missing = *self
            .first_missing
            .get_or_insert(later_batch.first_sequence.saturating_sub(1));
        match later_batch.synced_to {
            Some(synced) if synced >= missing => self.cause = WalFaultCause::Corruption,
            Some(_) => {}
            None => self.cause = WalFaultCause::Ambiguous,
        }
    }
}

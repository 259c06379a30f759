//! The state that all clients of a soak test share: the clock, the phase, the counts and the violations.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use az::SaturatingAs;
use meridian_client::Error;
use parking_lot::{Mutex, MutexGuard};

/// The number of violations that are described. One fault usually causes thousands.
const VIOLATIONS_MAX: usize = 30;

#[derive(Clone, Debug, Default)]
pub(super) struct LoadCounts {
    /// The numbers of successful and failed requests, by zone.
    pub(super) requests: BTreeMap<usize, (u64, u64)>,
    /// The number of errors of each reason, with the first message.
    pub(super) errors: BTreeMap<String, (u64, String)>,
    pub(super) violations: Vec<String>,
    pub(super) violation_count: u64,
}

#[derive(Debug)]
pub(super) struct LoadState {
    started: Instant,
    pub(super) has_ended: AtomicBool,
    /// Set while the last zone loses its only disk, and with it the `async` writes that it has not replicated.
    pub(super) is_zone_at_risk: AtomicBool,
    counts: Mutex<LoadCounts>,
}

impl LoadState {
    pub(super) fn new() -> Self {
        Self {
            started: Instant::now(),
            has_ended: AtomicBool::new(false),
            is_zone_at_risk: AtomicBool::new(false),
            counts: Mutex::default(),
        }
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Returns the current second of the run, counted from 1.
    pub(super) fn second(&self) -> u32 {
        self.elapsed().as_secs().saturating_as::<u32>() + 1
    }

    pub(super) fn is_running(&self) -> bool {
        !self.has_ended.load(Ordering::SeqCst)
    }

    pub(super) fn counts(&self) -> MutexGuard<'_, LoadCounts> {
        self.counts.lock()
    }

    pub(super) fn record<T>(&self, zone: usize, result: &Result<T, Error>) {
        let mut counts = self.counts();
        let (succeeded, failed) = counts.requests.entry(zone).or_default();
        let Err(error) = result else {
            *succeeded += 1;
            return;
        };

        *failed += 1;
        let first = || {
            (
                0,
                format!("at {} s in zone-{}: {error}", self.second(), zone + 1),
            )
        };
        counts
            .errors
            .entry(error.reason().to_owned())
            .or_insert_with(first)
            .0 += 1;
    }

    pub(super) fn note(&self, message: &str) {
        eprintln!("{:5} s  {message}", self.second());
    }

    pub(super) fn violate(&self, message: &str) {
        let mut counts = self.counts();
        counts.violation_count += 1;
        if counts.violations.len() < VIOLATIONS_MAX {
            self.note(&format!("FAILED: {message}"));
            counts
                .violations
                .push(format!("at {} s: {message}", self.second()));
        }
    }
}

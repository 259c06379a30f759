//! The interface between a workload and the runner of experiments.

use std::fmt::Debug;
use std::ops::RangeInclusive;
use std::pin::Pin;

use meridian_core::catalog::Mode;

use super::stage::Stage;
use crate::experiments::guarantee::Guarantee;

/// The limit on each kind of client of a workload. They all share one machine with the nodes.
pub(super) const CLIENTS: RangeInclusive<u64> = 1..=1_024;

/// A run of a workload. It fails if the workload could not be run or checked.
pub type WorkloadRun<'a> = Pin<Box<dyn Future<Output = Result<Findings, String>> + 'a>>;

/// Clients that test one guarantee on real nodes, with their checker.
pub trait Workload: Debug + Send + Sync {
    /// Returns the workload's guarantee and requirements. Fails if its settings are invalid.
    fn profile(&self) -> Result<Profile, String>;

    /// Prepares the data, calls [`Stage::begin`], runs the clients until the stage stops, and checks their results.
    fn run<'a>(&'a self, stage: &'a Stage) -> WorkloadRun<'a>;
}

/// A workload's guarantee, and its requirements for the experiment.
#[derive(Clone, Copy, Debug)]
pub struct Profile {
    /// The guarantee that it checks.
    pub guarantee: Guarantee,
    /// The modes in which it can start. A single `async` zone counts as `sync`.
    pub modes: &'static [Mode],
    /// Whether the nodes must serve Redis clients.
    pub uses_redis: bool,
    /// Whether it follows the changes of the mode, and expects no other fault than those and splits.
    pub only_alters: bool,
}

impl Profile {
    pub(super) const fn new(guarantee: Guarantee, modes: &'static [Mode]) -> Self {
        Self {
            guarantee,
            modes,
            uses_redis: false,
            only_alters: false,
        }
    }
}

/// The result of a workload's checks.
#[derive(Debug, Default)]
pub struct Findings {
    /// A one-line summary of the clients' operations.
    pub summary: String,
    /// One message for each violation.
    pub violations: Vec<String>,
    /// Whether the clients achieved enough to reveal a violation.
    pub is_exercised: bool,
}

/// Fails unless the setting `name` is within `range`.
pub(super) fn check_range(
    name: &str,
    value: u64,
    range: RangeInclusive<u64>,
) -> Result<(), String> {
    if range.contains(&value) {
        return Ok(());
    }
    Err(format!(
        "{name}: {value} is not between {} and {}",
        range.start(),
        range.end()
    ))
}

//! Shares one report on this node's replicas among its monitors, because each report visits all of them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use az::SaturatingAs;
use meridian_core::api::request::GroupStatus;
use parking_lot::Mutex;

/// The time for which each replica extends the use of a report. A small node thus always gets a new one.
const AGE_PER_GROUP: Duration = Duration::from_micros(600);

/// The longest use of a report. Each monitor still gets a new one every second.
const AGE_MAX: Duration = Duration::from_millis(900);

/// The latest report, and the time at which it arrived.
#[derive(Debug, Default)]
pub(super) struct RecentStatuses(Mutex<Option<(Instant, Arc<[GroupStatus]>)>>);

impl RecentStatuses {
    pub(super) fn get(&self, now: Instant) -> Option<Arc<[GroupStatus]>> {
        let (at, groups) = self.0.lock().clone()?;
        let age_max = AGE_MAX.min(AGE_PER_GROUP * groups.len().saturating_as());
        (now.duration_since(at) < age_max).then_some(groups)
    }

    pub(super) fn set(&self, now: Instant, groups: Arc<[GroupStatus]>) {
        *self.0.lock() = Some((now, groups));
    }
}

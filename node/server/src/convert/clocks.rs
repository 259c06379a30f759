//! Wire conversions for the clock reports that nodes exchange.

use meridian_core::time::clock_sample::ClockReport;
use meridian_proto::peer::v1 as pb;

pub(crate) const fn to_wire(clocks: ClockReport) -> pb::Clocks {
    pb::Clocks {
        since_ms: clocks.since_ms,
        was_set: clocks.was_set,
        agreed_ms: clocks.agreed_ms,
    }
}

/// Converts a peer's clock report. A node of an older release sends only `wall_ms`, so `clocks` may
/// be absent.
pub(crate) fn from_wire(wall_ms: u64, clocks: Option<pb::Clocks>) -> ClockReport {
    let clocks = clocks.unwrap_or_default();
    ClockReport {
        wall_ms,
        since_ms: clocks.since_ms,
        was_set: clocks.was_set,
        agreed_ms: clocks.agreed_ms,
    }
}

//! The bounds of an increment, which the shard checks when it applies the write.

use std::ops::{Bound, RangeBounds};

use bytes::Bytes;
use meridian_proto::kv::v1 as wire;

/// Converts the range for the sum of a counter, or of a map's `field`. An empty range stays empty, and a node rejects it.
pub(crate) fn to_wire(field: Option<Bytes>, range: &impl RangeBounds<i64>) -> wire::Bounds {
    let inclusive = |bound: Bound<&i64>, inward: i64| match bound {
        Bound::Included(limit) => Some(Some(*limit)),
        Bound::Excluded(limit) => limit.checked_add(inward).map(Some),
        Bound::Unbounded => Some(None),
    };
    let limits = inclusive(range.start_bound(), 1).zip(inclusive(range.end_bound(), -1));
    let (min, max) = limits.unwrap_or((Some(1), Some(0)));
    wire::Bounds { field, min, max }
}

/// Whether `bounds` allows every sum. Such a write is sent as a plain increment, which every keyspace accepts.
pub(crate) const fn is_unbounded(bounds: &wire::Bounds) -> bool {
    bounds.min.is_none() && bounds.max.is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(range: &impl RangeBounds<i64>) -> (Option<i64>, Option<i64>) {
        let bounds = to_wire(None, range);
        (bounds.min, bounds.max)
    }

    #[test]
    fn exclusive_end_becomes_an_inclusive_one() {
        assert_eq!(limits(&(0..10)), (Some(0), Some(9)));
        assert_eq!(limits(&(..=10)), (None, Some(10)));
    }

    #[test]
    fn range_below_the_lowest_number_stays_empty() {
        assert_eq!(limits(&(..i64::MIN)), (Some(1), Some(0)));
    }
}

//! Finds the inline values of a record in its stored form, so that the journal stores them only once.

use std::ops::Range;

use bytes::Bytes;

use super::value_separation::CROWDED_VALUES_MIN;
use super::{ValueLocator, pointer};
use crate::LOG_FAMILY_FIRST;

/// Calls `found` with the range of each value of at least `bytes_min` bytes that `stored` contains.
///
/// `locate` cannot parse a record with pointers. A crowded one is therefore completed with zeros first, because
/// every write to its key repeats the values that have stayed inline. Other records with pointers are skipped.
pub(crate) fn locate_inline_values(
    locate: ValueLocator,
    key: &[u8],
    stored: &Bytes,
    bytes_min: usize,
    found: &mut dyn FnMut(Range<usize>),
) {
    if !pointer::has_header(stored) {
        return locate(key, stored, bytes_min, found);
    }
    if key.first() >= Some(&LOG_FAMILY_FIRST) {
        return;
    }

    // A record that does not decode is logged as it is, and its reader reports the damage.
    let Ok((externals, inline)) = pointer::decode(stored) else {
        return;
    };
    if externals.len() < CROWDED_VALUES_MIN || inline.len() < bytes_min {
        return;
    }
    let Ok(complete) = pointer::reassemble(stored, |_, _| Ok(())) else {
        return;
    };

    let header_bytes = stored.len() - inline.len();
    let mut gaps = externals.iter().filter_map(|gap| gap.range()).peekable();
    let mut gap_bytes = 0;
    locate(key, &complete.into(), bytes_min, &mut |range| {
        while let Some(gap) = gaps.next_if(|gap| gap.end <= range.start) {
            gap_bytes += gap.len();
        }
        if gaps.peek().is_none_or(|gap| gap.start >= range.end) {
            let start = header_bytes + range.start - gap_bytes;
            found(start..start + range.len());
        }
    });
}

#[cfg(test)]
mod tests {
    use super::super::pointer::{ExternalValue, ValuePointer};
    use super::*;

    /// Returns a record of eight values of 100 bytes, of which those in `external` are replaced by pointers.
    fn stored(external: &[u32]) -> Bytes {
        let record: Vec<u8> = (1..=8).flat_map(|value| [value; 100]).collect();
        let to_external = |value: &u32| ExternalValue {
            start: (value - 1) * 100,
            pointer: ValuePointer {
                file: 0,
                offset: 0,
                len: 100,
                checksum: 0,
            },
        };
        let externals: Vec<_> = external.iter().map(to_external).collect();
        pointer::strip_values(&record, &externals)
    }

    fn inline_values(key: u8, stored: &Bytes) -> Vec<Vec<u8>> {
        let locate: ValueLocator = |_, record, _, found| {
            let starts = (0..record.len()).step_by(100);
            starts.for_each(|start| found(start..start + 100));
        };
        let mut values = Vec::new();
        locate_inline_values(locate, &[key], stored, 100, &mut |range| {
            values.push(stored[range].to_vec());
        });
        values
    }

    #[test]
    fn inline_values_are_found_between_the_pointers_of_a_crowded_record() {
        let found = inline_values(1, &stored(&[2, 3, 5, 7]));
        assert_eq!(found, [[1; 100], [4; 100], [6; 100], [8; 100]]);
    }

    #[test]
    fn other_records_with_pointers_are_not_searched() {
        let crowded = stored(&[2, 3, 5, 7]);
        assert!(inline_values(LOG_FAMILY_FIRST, &crowded).is_empty());
        assert!(inline_values(1, &stored(&[2])).is_empty());
        assert!(inline_values(1, &crowded.slice(..10)).is_empty());
    }
}

//! The validation pass, which parses every record of an import file before the first one is stored.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::ControlFlow;

use super::doubt::Doubt;
use super::entry::{Entry, Fault};
use super::input::is_beyond;
use super::opened::Opened;
use super::repeats::Seen;
use super::shape::Shape;
use super::wanted::{Refusal, Wanted};
use crate::transfer::records::Record;

/// Maximum number of records that are kept for the preview.
const SHOWN_MAX: usize = 10;

/// The result of the validation pass: statistics and a sample of the records that an import would
/// store.
#[derive(Clone, Debug, Default)]
pub(in crate::transfer) struct Findings {
    /// Whether the entire input was validated. False if only the beginning of a stream was
    /// available.
    pub(in crate::transfer) is_whole: bool,
    pub(in crate::transfer) records: u64,
    /// The total size of all keys and values.
    pub(in crate::transfer) bytes: u64,
    pub(in crate::transfer) first: Vec<Record>,
    /// The number of records that repeat the key of an earlier record. The import keeps the last
    /// value of each key.
    pub(in crate::transfer) repeated: u64,
    /// The number of records that the options exclude: those with a null value or marked as
    /// deleted.
    pub(in crate::transfer) passed: u64,
    /// The number of records that cannot be parsed.
    pub(in crate::transfer) broken: u64,
    /// A hash of all records. Two ways to parse a file have the same digest if they store the same
    /// data.
    pub(super) digest: u64,
    has_value: bool,
}

impl Findings {
    pub(super) fn of(opened: &Opened, shape: &Shape, wanted: &Wanted) -> Result<Self, Refusal> {
        let mut found = Self {
            is_whole: opened.is_whole(),
            ..Self::default()
        };
        let mut seen = Seen::default();
        // `fatal` rejects the file. `first_error` rejects it only if the file has no valid record.
        let (mut refused, mut broken) = (None, None);
        let read = shape.read(opened.text()?, &mut |entry| {
            let (number, place) = (entry.number, shape.place());
            let Some(fault) = found.add(entry, &mut seen) else {
                return ControlFlow::Continue(());
            };
            let place = format!("{place} {number}");
            match fault {
                Fault::File(doubt) if !wanted.is_tolerant => {
                    refused = Some(doubt.at(place));
                    return ControlFlow::Break(());
                }
                Fault::File(_) | Fault::Record(_) => {
                    broken.get_or_insert_with(|| Doubt::new(fault.text()).at(place));
                }
            }
            ControlFlow::Continue(())
        });
        match read {
            Err(error) if !is_beyond(&error) => return Err(error.into()),
            Ok(()) | Err(_) => {}
        }
        let has_none = found.records == 0 && !wanted.is_tolerant;
        match refused.or(broken.filter(|_| has_none)) {
            Some(why) => Err(Refusal::Broken(why)),
            None if found.is_of_keys_only(shape, wanted) => {
                let why = "the etcd output contains no values, as when `etcdctl get` is run with --keys-only; export it again \
                    without that option, or use --nulls empty to import the keys with empty values";
                Err(Refusal::Unclear(Doubt::new(why).or(&["--nulls", "empty"])))
            }
            None => Ok(found),
        }
    }

    const fn is_of_keys_only(&self, shape: &Shape, wanted: &Wanted) -> bool {
        let is_told = wanted.reading.nulls.is_some();
        shape.is_of_etcd() && self.records > 0 && !self.has_value && !is_told
    }

    fn add(&mut self, entry: Entry, seen: &mut Seen) -> Option<Fault> {
        match entry.record {
            Ok(Some(record)) => {
                self.records += 1;
                self.has_value |= !record.value.is_empty();
                self.digest = digest(self.digest, &record);
                let size = record.key.len() + record.value.len();
                self.bytes += u64::try_from(size).unwrap_or(0);
                self.repeated += u64::from(record.sibling.0 <= 1 && seen.is_again(&record.key));
                if self.first.len() < SHOWN_MAX {
                    self.first.push(record);
                }
                None
            }
            Ok(None) => {
                self.passed += 1;
                None
            }
            Err(fault) => {
                self.broken += 1;
                Some(fault)
            }
        }
    }
}

/// Returns the digest `previous` extended with `record`.
///
/// The expiry time is truncated to the hour, because a TTL is relative to the current time and so
/// gives a slightly different expiry time in each pass.
fn digest(before: u64, record: &Record) -> u64 {
    let mut hasher = DefaultHasher::new();
    let hour = record.expires_at_ms.map(|ms| ms / 3_600_000);
    (before, &record.key, &record.value, hour).hash(&mut hasher);
    hasher.finish()
}

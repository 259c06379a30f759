//! The validation pass, which parses every record of an import file before the first one is stored.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::ControlFlow;

use super::ambiguous_format::Ambiguity;
use super::detect_format::DetectedFormat;
use super::duplicate_detector::DuplicateDetector;
use super::env_file::has_foreign_escape;
use super::input::is_end_of_buffer;
use super::options::{SourceError, SourceOptions};
use super::parsed_entry::{ParsedEntry, RecordParseError};
use super::rewindable_input::RewindableInput;
use crate::transfer::records::Record;

/// Maximum number of records that validation keeps, so that the user can preview what an import
/// would store.
const PREVIEW_RECORDS_MAX: usize = 10;

/// The result of the validation pass: statistics and a sample of the records that an import would
/// store.
#[derive(Clone, Debug, Default)]
pub(in crate::transfer) struct ValidationSummary {
    /// Whether the entire input was validated. False if only the beginning of a stream was
    /// available.
    pub(in crate::transfer) is_complete: bool,
    pub(in crate::transfer) records: u64,
    /// The total size of all keys and values.
    pub(in crate::transfer) bytes: u64,
    pub(in crate::transfer) sample: Vec<Record>,
    /// The number of records that repeat the key of an earlier record. The import keeps the last
    /// value of each key.
    pub(in crate::transfer) duplicates: u64,
    /// The number of records that the import options skip because they have a null value or are
    /// marked as deleted.
    pub(in crate::transfer) excluded: u64,
    /// The number of records that cannot be parsed.
    pub(in crate::transfer) malformed: u64,
    /// A hash of all records, used to recognize different parse options that would import the same
    /// data.
    pub(super) digest: u64,
    pub(super) has_value: bool,
    /// Whether any two records have different values.
    pub(super) has_distinct_values: bool,
    /// The number of keys that start like a comment line.
    pub(super) comment_keys: u64,
}

impl ValidationSummary {
    /// Returns a hash that distinguishes inputs. How much of a long stream is validated depends on timing, so
    /// only its first records count.
    pub(in crate::transfer) fn fingerprint(&self) -> u64 {
        if self.is_complete {
            self.digest
        } else {
            self.sample.iter().fold(0, extend_digest)
        }
    }

    pub(super) fn collect(
        input: &RewindableInput,
        format: &DetectedFormat,
        options: &SourceOptions,
    ) -> Result<Self, SourceError> {
        let mut findings = Self {
            is_complete: input.is_complete(),
            ..Self::default()
        };
        let mut seen = DuplicateDetector::default();
        // `fatal` rejects the file. `first_error` rejects it only if the file has no valid record.
        let (mut fatal, mut first_error) = (None, None);
        let is_proposed_env =
            format.name() == "env" && options.reading.proposed.iter().any(|it| it == "--format");
        let read = format.read(input.peek_lines()?, &mut |mut entry| {
            if is_proposed_env && matches!(&entry.record, Ok(Some(record)) if has_foreign_escape(&record.value)) {
                let message = "a backslash would be stored, although some programs read it as an escape; export the variables as a JSON object";
                entry.record = Err(RecordParseError::File(Ambiguity::loss(message)));
            }

            let (number, position) = (entry.number, format.position_unit());
            let Some(parse_error) = findings.add(entry, &mut seen) else {
                return ControlFlow::Continue(());
            };
            let position = format!("{position} {number}");
            match parse_error {
                RecordParseError::File(ambiguity) if !options.allows_failures => {
                    fatal = Some(ambiguity.at(position));
                    return ControlFlow::Break(());
                }
                RecordParseError::File(_) | RecordParseError::Record(_) => {
                    first_error
                        .get_or_insert_with(|| Ambiguity::new(parse_error.message()).at(position));
                }
            }
            ControlFlow::Continue(())
        });
        match read {
            Err(error) if !is_end_of_buffer(&error) => return Err(error.into()),
            Ok(()) | Err(_) => {}
        }
        let has_no_records = findings.records == 0 && !options.allows_failures;
        match fatal.or(first_error.filter(|_| has_no_records)) {
            Some(message) => Err(SourceError::Malformed(message)),
            None if findings.is_keys_only_etcd_dump(format, options) => {
                let message = "the etcd output contains no values, as when `etcdctl get` is run with --keys-only; export it again \
                    without that option, or use --nulls empty to import the keys with empty values";
                Err(SourceError::Ambiguous(
                    Ambiguity::new(message).or(&["--nulls", "empty"]),
                ))
            }
            None => Ok(findings),
        }
    }

    const fn is_keys_only_etcd_dump(
        &self,
        format: &DetectedFormat,
        options: &SourceOptions,
    ) -> bool {
        let is_explicit = options.reading.nulls.is_some();
        format.is_etcd() && self.records > 0 && !self.has_value && !is_explicit
    }

    fn add(
        &mut self,
        entry: ParsedEntry,
        seen: &mut DuplicateDetector,
    ) -> Option<RecordParseError> {
        match entry.record {
            Ok(Some(record)) => {
                self.records += 1;
                self.has_value |= !record.value.is_empty();
                self.has_distinct_values |= self
                    .sample
                    .first()
                    .is_some_and(|first| first.value != record.value);
                self.comment_keys += u64::from(
                    ["#", "// ", "-- ", "; "]
                        .iter()
                        .any(|mark| record.key.starts_with(mark.as_bytes())),
                );
                self.digest = extend_digest(self.digest, &record);
                let size = record.key.len() + record.value.len();
                self.bytes += u64::try_from(size).unwrap_or(0);
                self.duplicates +=
                    u64::from(record.replaces_key() && seen.is_duplicate(&record.key));
                if self.sample.len() < PREVIEW_RECORDS_MAX {
                    self.sample.push(record);
                }
                None
            }
            Ok(None) => {
                self.excluded += 1;
                None
            }
            Err(parse_error) => {
                self.malformed += 1;
                Some(parse_error)
            }
        }
    }
}

/// Adds `record` to the running hash `previous` of a file's records, and returns the new hash.
///
/// The expiry time is truncated to the hour, because a TTL is relative to the current time and so
/// gives a slightly different expiry time whenever the file is parsed.
fn extend_digest(previous: u64, record: &Record) -> u64 {
    let mut hasher = DefaultHasher::new();
    let hour = record.expires_at_ms.map(|ms| ms / 3_600_000);
    (
        previous,
        &record.key,
        &record.value,
        record.fields.is_some(),
        hour,
    )
        .hash(&mut hasher);
    hasher.finish()
}

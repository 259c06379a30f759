//! The position and the totals of a scan of Redis. Resume files store this state.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::exit::Failure;
use crate::human_format;
use crate::output_streams::OutputStreams;

/// The number of key names that are kept for each reason, so that the user can find such keys.
const EXAMPLES_MAX: usize = 3;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ScanState {
    pub(super) cursor: u64,
    /// The number of keys that `SCAN` has returned.
    pub(super) scanned: u64,
    /// The number of keys that were read, by their Redis type.
    types: BTreeMap<String, u64>,
    /// The keys that Meridian cannot store, by their Redis type or by the limit that they exceed.
    skipped: BTreeMap<String, KeyTally>,
}

/// A number of keys, with the names of the first few.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KeyTally {
    pub(super) keys: u64,
    examples: Vec<String>,
}

impl KeyTally {
    pub(super) fn add(&mut self, key: &[u8]) {
        self.keys += 1;
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(human_format::short(key));
        }
    }

    pub(super) fn describe(&self) -> String {
        format!(
            "{}, such as {}",
            human_format::keys(self.keys),
            self.examples.join(", ")
        )
    }
}

impl ScanState {
    pub(super) fn count(&mut self, redis_type: &str) {
        *self.types.entry(redis_type.to_owned()).or_default() += 1;
    }

    pub(super) fn skip(&mut self, reason: &str, key: &[u8]) {
        self.skipped.entry(reason.to_owned()).or_default().add(key);
    }

    pub(super) fn keys_read(&self) -> u64 {
        self.types.values().sum()
    }

    /// Returns the number of keys of each type, as a line of output.
    pub(super) fn describe_types(&self) -> String {
        let types: Vec<_> = self
            .types
            .iter()
            .map(|(name, count)| format!("{count} {name}"))
            .collect();
        format!(
            "keys by type: {}",
            if types.is_empty() {
                "none".to_owned()
            } else {
                types.join(", ")
            }
        )
    }

    pub(super) fn to_json(&self) -> Map<String, Value> {
        [
            ("types".to_owned(), json!(self.types)),
            ("skipped_keys".to_owned(), json!(self.skipped)),
        ]
        .into_iter()
        .collect()
    }

    /// Prints the skipped keys, for people. The JSON output has them already.
    pub(super) fn print_skipped(&self, out: &mut OutputStreams) {
        for (reason, tally) in &self.skipped {
            out.hint(&format!("skipped ({reason}): {}", tally.describe()));
        }
    }

    /// Prints the skipped keys, and fails if any were skipped for a reason that is not in `allowed`.
    pub(super) fn report_skipped(
        &self,
        out: &mut OutputStreams,
        allowed: &[String],
    ) -> Result<(), Failure> {
        self.print_skipped(out);
        let reasons = self.skipped.keys().map(String::as_str);
        if self.skipped.keys().all(|reason| allowed.contains(reason)) {
            return Ok(());
        }
        Err(Failure::other(format!(
            "Meridian cannot store some keys of this Redis (see docs/guides/migrate.md); if you do not need them, add --allow-skipped {}",
            reasons.collect::<Vec<_>>().join(",")
        )))
    }
}

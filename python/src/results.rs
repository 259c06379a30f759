//! Converts the client's results to dictionaries, from which `meridian/results.py` builds its
//! result classes.

use std::time::Duration;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_client::{Entry, Expiry, KeyChange, Revision, Sibling, WriteLevel, Written};
use pyo3::prelude::*;
use pyo3::types::{PyString, PyType};

/// The result of a read: all versions of a key.
#[derive(IntoPyObject)]
pub(crate) struct EntryDict {
    key: Bytes,
    siblings: Vec<SiblingDict>,
    context: String,
    zone: String,
    staleness_ms: Option<u64>,
    zones: Vec<String>,
    complete: bool,
}

/// One version of a key.
#[derive(IntoPyObject)]
struct SiblingDict {
    value: Option<Bytes>,
    dot: String,
    zone: String,
    written_at_ms: u64,
    ttl_ms: Option<u64>,
    held_by: Vec<String>,
}

/// The result of a successful write: its id, the zones in which it is durable, and the causal
/// context with which a later write can replace it.
#[derive(IntoPyObject)]
pub(crate) struct WriteResultDict {
    dot: String,
    mode: String,
    level: String,
    zones: Vec<String>,
    degraded: bool,
    op_id: Option<String>,
    context: String,
}

/// One change reported by a watch.
#[derive(IntoPyObject)]
pub(crate) struct WatchEventDict {
    key: Bytes,
    value: Option<Bytes>,
    expired: bool,
    dot: String,
    zone: String,
    written_at_ms: u64,
    transaction: Option<String>,
    pub(crate) revision: LazyRevision,
    complete: bool,
    entry: Option<EntryDict>,
    repeated: bool,
}

/// A revision that becomes text only when it is used, because its size grows with the number of shards.
#[pyclass(frozen, module = "meridian._native")]
pub(crate) struct LazyRevision(pub(crate) Revision);

#[pymethods]
impl LazyRevision {
    fn __str__(&self) -> String {
        self.0.to_string()
    }

    /// Pickles and copies the revision as its text.
    fn __reduce__<'py>(&self, py: Python<'py>) -> (Bound<'py, PyType>, (String,)) {
        (py.get_type::<PyString>(), (self.0.to_string(),))
    }
}

impl EntryDict {
    pub(crate) fn from_all(entries: Vec<Entry>) -> Vec<Self> {
        entries.into_iter().map(Self::from).collect()
    }
}

impl From<Entry> for EntryDict {
    fn from(entry: Entry) -> Self {
        let expiries: Vec<_> = (0..entry.siblings.len())
            .map(|index| entry.expiry(index))
            .collect();
        let (complete, versions) = (entry.is_complete(), entry.versions);
        let siblings = versions.siblings.into_iter().zip(expiries);
        Self {
            key: versions.key,
            siblings: siblings.map(SiblingDict::from).collect(),
            context: versions.context.to_string(),
            zone: versions.served_by.zone,
            staleness_ms: versions.staleness.map(millis),
            zones: versions.zones,
            complete,
        }
    }
}

impl From<(Sibling, Option<Expiry>)> for SiblingDict {
    fn from((sibling, expiry): (Sibling, Option<Expiry>)) -> Self {
        Self {
            value: (!sibling.deleted).then_some(sibling.value),
            dot: sibling.dot,
            zone: sibling.zone,
            written_at_ms: sibling.written_at_ms,
            ttl_ms: expiry.map(|expiry| millis(expiry.left)),
            held_by: sibling.held_by,
        }
    }
}

impl From<Written> for WriteResultDict {
    fn from(written: Written) -> Self {
        let receipt = written.receipt;
        Self {
            dot: receipt.dot,
            mode: receipt.mode,
            level: match receipt.level {
                WriteLevel::Zone => "zone".to_owned(),
                WriteLevel::Zones(zones) => format!("zones:{zones}"),
                WriteLevel::All => "all".to_owned(),
            },
            zones: receipt.zones,
            degraded: receipt.degraded,
            op_id: receipt.op_id.map(|op_id| op_id.to_string()),
            context: written.context.to_string(),
        }
    }
}

impl From<KeyChange> for WatchEventDict {
    fn from(change: KeyChange) -> Self {
        let event = change.event;
        Self {
            key: event.key,
            value: event.value,
            expired: event.expired,
            dot: event.dot,
            zone: event.zone,
            written_at_ms: event.written_at_ms,
            transaction: event.transaction.map(|(id, _parts)| format!("{id:032x}")),
            revision: LazyRevision(event.revision),
            complete: change.is_complete,
            entry: change.state.map(EntryDict::from),
            repeated: change.is_repeat,
        }
    }
}

pub(crate) fn millis(duration: Duration) -> u64 {
    duration.as_millis().saturating_as::<u64>()
}

//! Converts the options of a Python call to those of the Rust client. `meridian/options.py` builds
//! these values from the caller's arguments and reports invalid ones.

use std::ops::Bound;
use std::path::PathBuf;
use std::time::Duration;

use meridian_client::{
    Client, ClientBuilder, Fields, Intent, KeyRange, LeaseRef, ReadLevel, ReadOptions, ScanQuery,
    WriteLevel, WriteOptions,
};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

/// The connection settings of a client.
#[derive(Clone, FromPyObject, IntoPyObject)]
pub(crate) struct ConnectionSettings {
    endpoints: Vec<String>,
    pub(crate) zone: Option<String>,
    pub(crate) keyspace: String,
    timeout_ms: Option<u64>,
    stay_in_zone: bool,
    forward: bool,
    via_endpoint: bool,
    cert: Option<PathBuf>,
    ca: Option<PathBuf>,
    login: Option<(String, String)>,
}

/// The consistency level of a read or write, as Python passes it: its kind and, for the kinds that
/// need one, the number of zones or the maximum staleness.
#[derive(FromPyObject)]
pub(crate) struct ConsistencyLevel {
    kind: String,
    zones: u32,
    age_ms: u64,
}

/// The options of a write.
#[derive(FromPyObject)]
pub(crate) struct WriteParams {
    replaces: String,
    context: String,
    expected: Vec<u8>,
    level: Option<ConsistencyLevel>,
    ttl_ms: Option<u64>,
    pub(crate) keep_ttl: bool,
    lease: Option<(Vec<u8>, u64)>,
    op_id: Option<String>,
}

/// The range of keys that a scan reads.
#[derive(FromPyObject)]
pub(crate) struct KeyRangeParams {
    prefix: Vec<u8>,
    start: Vec<u8>,
    end: Vec<u8>,
}

/// The options of a scan: its key range, its consistency level, and whether it returns only keys or
/// only conflicts.
#[derive(FromPyObject)]
pub(crate) struct ScanParams {
    range: KeyRangeParams,
    keys_only: bool,
    conflicts_only: bool,
    level: Option<ConsistencyLevel>,
    limit: Option<usize>,
    descending: bool,
}

/// The inclusive minimum and maximum of a sum.
pub(crate) type SumLimits = (Option<i64>, Option<i64>);

pub(crate) fn sum_range((min, max): SumLimits) -> (Bound<i64>, Bound<i64>) {
    (
        min.map_or(Bound::Unbounded, Bound::Included),
        max.map_or(Bound::Unbounded, Bound::Included),
    )
}

impl ConnectionSettings {
    pub(crate) fn builder(self) -> ClientBuilder {
        let mut builder = Client::builder().endpoints(self.endpoints);
        if let Some(timeout_ms) = self.timeout_ms {
            builder = builder.timeout(Duration::from_millis(timeout_ms));
        }
        if let Some(zone) = self.zone {
            builder = builder.zone(zone);
        }
        if self.stay_in_zone {
            builder = builder.stay_in_zone();
        }
        if self.via_endpoint {
            builder = builder.via_endpoint();
        }
        if self.forward {
            builder = builder.forward();
        }
        if let Some(cert) = self.cert {
            builder = builder.cert(cert);
        }
        if let Some((user, password)) = self.login {
            builder = builder.user(user, password);
        }
        match self.ca {
            Some(ca) => builder.ca(ca),
            None => builder,
        }
    }
}

impl ConsistencyLevel {
    fn to_read_level(&self) -> PyResult<ReadLevel> {
        Ok(match self.kind.as_str() {
            "linearizable" => ReadLevel::Linearizable,
            "eventual" => ReadLevel::Eventual,
            "session" => ReadLevel::Session,
            "bounded" => ReadLevel::Bounded(Duration::from_millis(self.age_ms)),
            "zones" => ReadLevel::Zones(self.zones),
            other => return Err(unknown_kind_error("read level", other)),
        })
    }

    pub(crate) fn to_write_level(&self) -> PyResult<WriteLevel> {
        Ok(match self.kind.as_str() {
            "zone" => WriteLevel::Zone,
            "zones" => WriteLevel::Zones(self.zones),
            "all" => WriteLevel::All,
            other => return Err(unknown_kind_error("write level", other)),
        })
    }
}

pub(crate) fn read_options(level: Option<&ConsistencyLevel>) -> PyResult<ReadOptions> {
    let level = level.map(ConsistencyLevel::to_read_level).transpose()?;
    Ok(ReadOptions::level(level.unwrap_or_default()))
}

impl WriteParams {
    pub(crate) fn options(self) -> PyResult<WriteOptions> {
        Ok(WriteOptions {
            intent: self.intent()?,
            level: match &self.level {
                Some(level) => level.to_write_level()?,
                None => WriteLevel::default(),
            },
            op_id: match &self.op_id {
                Some(op_id) => Some(op_id.parse().map_err(value_error)?),
                None => None,
            },
            ttl: self.ttl_ms.map(Duration::from_millis),
            lease: self.lease.map(|(name, token)| LeaseRef {
                name: name.into(),
                token,
            }),
            ..WriteOptions::default()
        })
    }

    fn intent(&self) -> PyResult<Intent> {
        let context = || self.context.parse().map_err(value_error);
        Ok(match self.replaces.as_str() {
            "newest" => Intent::Blind,
            "context" => Intent::Context(context()?),
            "overwrite" => Intent::Overwrite,
            "if_absent" => Intent::IfAbsent,
            "if_context" => Intent::IfContext(context()?),
            "if_value" => Intent::IfValue(self.expected.clone().into()),
            other => return Err(unknown_kind_error("write intent", other)),
        })
    }
}

impl From<KeyRangeParams> for KeyRange {
    fn from(range: KeyRangeParams) -> Self {
        Self {
            prefix: range.prefix.into(),
            from: range.start.into(),
            to: range.end.into(),
        }
    }
}

/// Applies the options that scans and queries share.
pub(crate) fn with_extent(
    scan: meridian_client::Scan,
    limit: Option<usize>,
    descending: bool,
) -> meridian_client::Scan {
    let scan = scan.with_descending(descending).with_large_maps(true);
    match limit {
        Some(limit) => scan.with_limit(limit),
        None => scan,
    }
}

impl ScanParams {
    /// Returns the scan that `start` creates from the query.
    pub(crate) fn scan(
        self,
        start: impl FnOnce(ScanQuery) -> meridian_client::Scan,
    ) -> PyResult<meridian_client::Scan> {
        let (limit, descending) = (self.limit, self.descending);
        Ok(with_extent(start(self.query()?), limit, descending))
    }

    fn query(self) -> PyResult<ScanQuery> {
        let range = KeyRange::from(self.range);
        Ok(ScanQuery {
            prefix: range.prefix,
            from: range.from,
            to: range.to,
            keys_only: self.keys_only,
            conflicts_only: self.conflicts_only,
            read: read_options(self.level.as_ref())?,
            ..ScanQuery::default()
        })
    }
}

/// Returns the changes that set each field of a map, or delete it if its value is `None`.
pub(crate) fn field_changes(values: Vec<(Vec<u8>, Option<Vec<u8>>)>) -> Fields {
    values
        .into_iter()
        .fold(Fields::new(), |fields, (name, value)| match value {
            Some(value) => fields.put(name, value),
            None => fields.delete(name),
        })
}

/// Converts the error from parsing a string argument, such as a session token or a causal context,
/// to a Python `ValueError`.
pub(crate) fn value_error(error: impl ToString) -> PyErr {
    PyValueError::new_err(error.to_string())
}

fn unknown_kind_error(option: &str, kind: &str) -> PyErr {
    PyValueError::new_err(format!("unknown {option} {kind:?}"))
}

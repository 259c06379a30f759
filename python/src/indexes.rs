//! Creates, lists, drops and queries secondary indexes.

use meridian_client::{IndexQuery, Scan};
use pyo3::prelude::*;

use crate::keyspace::Keyspace;
use crate::options::{ConsistencyLevel, read_options, with_extent};
use crate::pending_call::Pending;
use crate::result_feed::Feed;

/// The arguments of a query.
#[derive(FromPyObject)]
pub(crate) struct QueryParams {
    name: String,
    tag: Option<Vec<u8>>,
    equal: Vec<Vec<u8>>,
    start: Option<Vec<u8>>,
    end: Option<Vec<u8>>,
    invalid: bool,
    keys_only: bool,
    level: Option<ConsistencyLevel>,
    limit: Option<usize>,
    descending: bool,
}

impl QueryParams {
    /// Returns the stream of the scan that `start` creates from the query.
    pub(crate) fn into_feed(self, start: impl FnOnce(IndexQuery) -> Scan) -> PyResult<Feed> {
        let scan = start(IndexQuery {
            tag: self.tag.map(Into::into),
            equal: self.equal.into_iter().map(Into::into).collect(),
            from: self.start.map(Into::into),
            to: self.end.map(Into::into),
            invalid: self.invalid,
            keys_only: self.keys_only,
            read: read_options(self.level.as_ref())?,
            ..IndexQuery::new(self.name)
        });
        Ok(Feed::from_scan(with_extent(
            scan,
            self.limit,
            self.descending,
        )))
    }
}

/// Returns a stream of the entries that a query finds.
#[pyfunction]
pub(crate) fn query_index(keyspace: &Keyspace, query: QueryParams) -> PyResult<Feed> {
    let client = keyspace.client()?;
    query.into_feed(|query| client.query(query))
}

/// Creates an index. The call resolves once it is built.
#[pyfunction]
pub(crate) fn create_index(
    keyspace: &Keyspace,
    name: String,
    prefix: String,
    fields: Vec<String>,
) -> PyResult<Pending> {
    let (admin, keyspace) = (keyspace.client()?.admin(), keyspace.name().to_owned());
    Ok(Pending::without_result(async move {
        admin
            .create_index(&keyspace, &name, &prefix, &fields)
            .await?;
        Ok(())
    }))
}

/// Lists the indexes. The call resolves to the fields of `meridian.IndexInfo` for each.
#[pyfunction]
pub(crate) fn list_indexes(keyspace: &Keyspace) -> PyResult<Pending> {
    let (admin, keyspace) = (keyspace.client()?.admin(), keyspace.name().to_owned());
    Ok(Pending::new(async move {
        let indexes = admin.list_indexes(&keyspace).await?.into_iter();
        let listed = indexes.map(|index| {
            (
                index.name,
                index.prefix,
                index.fields,
                index.entries,
                index.bytes,
                index.ready,
            )
        });
        Ok(listed.collect::<Vec<_>>())
    }))
}

/// Drops an index.
#[pyfunction]
pub(crate) fn drop_index(keyspace: &Keyspace, name: String) -> PyResult<Pending> {
    let (admin, keyspace) = (keyspace.client()?.admin(), keyspace.name().to_owned());
    Ok(Pending::without_result(async move {
        Ok(admin.drop_index(&keyspace, &name).await?)
    }))
}

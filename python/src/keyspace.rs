//! The Python handle to a keyspace, and its operations on individual keys.

use std::sync::Arc;

use bytes::Bytes;
use meridian_client::{
    Client, FieldSelection, Fields, Session, SessionToken, Write, WriteOptions, reason,
};
use pyo3::prelude::*;

use crate::collections::{MemberRequest, to_pairs};
use crate::connection::Connection;
use crate::errors::ErrorValue;
use crate::options::{
    ConnectionSettings, ConsistencyLevel, SumLimits, WriteParams, field_changes, read_options,
    sum_range, value_error,
};
use crate::pending_call::Pending;
use crate::results::{EntryDict, WriteResultDict};
use crate::runtime::ProcessLocal;
use crate::update::update;

/// The Python handle to a keyspace, optionally bound to a read-your-writes session.
#[pyclass(frozen, module = "meridian._native")]
pub(crate) struct Keyspace {
    connection: Arc<Connection>,
    name: String,
    session: Option<ProcessLocal<Session>>,
}

/// Connects to the cluster. The call resolves to the keyspace named in `settings`.
#[pyfunction]
pub(crate) fn connect(settings: ConnectionSettings) -> Pending {
    let name = settings.keyspace.clone();
    Pending::new(async move {
        Ok(Keyspace {
            connection: Arc::new(Connection::open(settings).await?),
            name,
            session: None,
        })
    })
}

/// Returns the keyspace named in `settings` without connecting. The first call on it connects.
#[pyfunction]
pub(crate) fn unconnected(settings: ConnectionSettings) -> Keyspace {
    Keyspace {
        name: settings.keyspace.clone(),
        connection: Arc::new(Connection::lazy(settings)),
        session: None,
    }
}

impl Keyspace {
    /// Returns the Rust client for this keyspace, bound to the handle's read-your-writes session if
    /// it has one.
    pub(crate) fn client(&self) -> PyResult<Client> {
        let client = Python::attach(|py| self.connection.client(py))?.keyspace(&self.name);
        Ok(match &self.session {
            Some(session) => client.in_session(session.get()?),
            None => client,
        })
    }

    /// Returns an error if the client has been closed.
    pub(crate) fn check_open(&self) -> PyResult<()> {
        self.connection.local_client().map(drop)
    }

    fn reading(&self, level: Option<ConsistencyLevel>) -> PyResult<meridian_client::Keyspace> {
        Ok(self
            .client()?
            .open_here()
            .reading(read_options(level.as_ref())?))
    }

    fn change_fields(
        &self,
        key: Vec<u8>,
        fields: Fields,
        params: WriteParams,
    ) -> PyResult<Pending> {
        let (client, options) = (self.client()?, params.options()?);
        Ok(Pending::new(async move {
            Ok(client.change_fields(key, fields, &options).await?.number)
        }))
    }

    fn new_handle(&self, name: String, session: Option<Session>) -> Self {
        Self {
            connection: Arc::clone(&self.connection),
            name,
            session: session.map(ProcessLocal::new),
        }
    }
}

#[pymethods]
impl Keyspace {
    #[getter]
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Returns the client's preferred zone, whose nodes it tries first.
    #[getter]
    fn zone(&self) -> PyResult<String> {
        Ok(self.client()?.zone())
    }

    /// Returns the settings with which another process can connect to this keyspace in the same
    /// zone.
    #[getter]
    fn settings(&self) -> PyResult<ConnectionSettings> {
        let mut settings = self.connection.settings.clone();
        (settings.zone, settings.keyspace) = (Some(self.zone()?), self.name.clone());
        Ok(settings)
    }

    /// Returns a handle to another keyspace of the same client.
    fn keyspace(&self, name: String) -> Self {
        self.new_handle(name, None)
    }

    /// Returns a handle to this keyspace in a read-your-writes session, which continues from
    /// `token` or else is new.
    fn session(&self, token: Option<&str>) -> PyResult<Self> {
        let session = match token {
            Some(token) => Session::from_token(token.parse::<SessionToken>().map_err(value_error)?),
            None => Session::new(),
        };
        Ok(self.new_handle(self.name.clone(), Some(session)))
    }

    /// Returns the token that records what this handle's read-your-writes session has seen, or
    /// `None` if there is no session.
    #[getter]
    fn token(&self) -> PyResult<Option<String>> {
        let session = self.session.as_ref().map(ProcessLocal::get).transpose()?;
        Ok(session.map(|session| session.token().to_string()))
    }

    /// Closes the client, which affects all of its keyspaces.
    fn close(&self) {
        self.connection.close();
    }

    fn get(&self, key: Vec<u8>, level: Option<ConsistencyLevel>) -> PyResult<Pending> {
        let (client, read) = (self.client()?, read_options(level.as_ref())?);
        Ok(Pending::new(async move {
            Ok(EntryDict::from(client.entry(key, &read).await?))
        }))
    }

    /// Reads several keys. The call resolves to their entries, in the order of `keys`.
    fn get_many(&self, keys: Vec<Vec<u8>>, level: Option<ConsistencyLevel>) -> PyResult<Pending> {
        let keyspace = self.reading(level)?;
        Ok(Pending::new(async move {
            Ok(EntryDict::from_all(keyspace.get_many(keys).await?))
        }))
    }

    fn put(&self, key: Vec<u8>, value: Vec<u8>, writing: WriteParams) -> PyResult<Pending> {
        let (keep_ttl, client, options) = (writing.keep_ttl, self.client()?, writing.options()?);
        Ok(Pending::new(async move {
            let written = if keep_ttl {
                Box::pin(client.put_keeping_ttl(key, value, &options)).await?
            } else {
                client.put(key, value, &options).await?
            };
            Ok(WriteResultDict::from(written))
        }))
    }

    /// Writes several keys, and deletes those whose value is `None`. The call resolves to the keys
    /// that were not written, each with its error.
    fn write_many(
        &self,
        values: Vec<(Vec<u8>, Option<Vec<u8>>)>,
        writing: WriteParams,
    ) -> PyResult<Pending> {
        let (client, options) = (self.client()?, writing.options()?);
        let values = values.into_iter();
        let values = values.map(|(key, value)| (Bytes::from(key), value.map(Bytes::from)));
        let values: Vec<_> = values.collect();
        Ok(Pending::new(async move {
            Ok(write_all(&client, values, &options).await)
        }))
    }

    fn delete(&self, key: Vec<u8>, writing: WriteParams) -> PyResult<Pending> {
        let (client, options) = (self.client()?, writing.options()?);
        Ok(Pending::new(async move {
            let written = client.delete(key, &options).await?;
            Ok(WriteResultDict::from(written))
        }))
    }

    /// Adds `by` to a counter. The call resolves to the new value.
    fn add(
        &self,
        key: Vec<u8>,
        by: i64,
        limits: SumLimits,
        writing: WriteParams,
    ) -> PyResult<Pending> {
        let (client, options) = (self.client()?, writing.options()?);
        Ok(Pending::new(async move {
            Ok(client
                .add_within(key, by, sum_range(limits), &options)
                .await?
                .sum)
        }))
    }

    fn count(&self, key: Vec<u8>, level: Option<ConsistencyLevel>) -> PyResult<Pending> {
        let keyspace = self.reading(level)?;
        Ok(Pending::new(async move { Ok(keyspace.count(key).await?) }))
    }

    fn count_keys(&self, prefix: Vec<u8>, level: Option<ConsistencyLevel>) -> PyResult<Pending> {
        let keyspace = self.reading(level)?;
        Ok(Pending::new(async move {
            Ok(keyspace.count_keys(prefix).await?)
        }))
    }

    fn delete_if_exists(&self, key: Vec<u8>) -> PyResult<Pending> {
        let client = self.client()?;
        Ok(Pending::new(async move {
            Ok(client.delete_if_exists(key).await?)
        }))
    }

    fn delete_prefix(&self, prefix: Vec<u8>) -> PyResult<Pending> {
        let keyspace = self.reading(None)?;
        Ok(Pending::new(async move {
            Ok(keyspace.delete_prefix(prefix).await?)
        }))
    }

    /// Sets or removes the TTL of a key. The call resolves to whether the key exists.
    fn expire(&self, key: Vec<u8>, writing: WriteParams) -> PyResult<Pending> {
        let (client, options) = (self.client()?, writing.options()?);
        Ok(Pending::new(async move {
            match client.expire(key, options.ttl, &options).await {
                Ok(_written) => Ok(true),
                Err(error) if error.reason() == reason::KEY_NOT_FOUND => Ok(false),
                Err(error) => Err(error.into()),
            }
        }))
    }

    /// Reads a map. The call resolves to a dictionary of its fields.
    fn fields(&self, key: Vec<u8>, level: Option<ConsistencyLevel>) -> PyResult<Pending> {
        let keyspace = self.reading(level)?;
        Ok(Pending::new(async move { Ok(keyspace.fields(key).await?) }))
    }

    fn text_fields(&self, key: Vec<u8>, level: Option<ConsistencyLevel>) -> PyResult<Pending> {
        let keyspace = self.reading(level)?;
        Ok(Pending::new(
            async move { Ok(keyspace.text_fields(key).await?) },
        ))
    }

    /// Reads the fields `names` of a map or, if `limit` is above 0, the page that starts at `start`. The
    /// call resolves to those fields, the number of all fields, and the start of the next page.
    fn read_fields(
        &self,
        key: Vec<u8>,
        names: Vec<Vec<u8>>,
        start: Vec<u8>,
        limit: u32,
        level: Option<ConsistencyLevel>,
    ) -> PyResult<Pending> {
        let (client, read) = (self.client()?, read_options(level.as_ref())?);
        let selection = if limit == 0 {
            FieldSelection::names(names)
        } else {
            FieldSelection::page(start, limit)
        };
        let client = if limit == 0 {
            client
        } else {
            client.waiting_for_rate_limit()
        };
        Ok(Pending::new(async move {
            let page = client.read_fields(key, &selection, &read).await?;
            let count = page.map.field_count();
            Ok((Vec::from_iter(page.map.fields), count, page.next))
        }))
    }

    /// Runs an operation on a set, a sorted set or a list. The call resolves to its count and its members.
    fn run(
        &self,
        key: Vec<u8>,
        request: MemberRequest,
        level: Option<ConsistencyLevel>,
        writing: WriteParams,
    ) -> PyResult<Pending> {
        let (client, operation) = (self.client()?, request.into_operation()?);
        let (read, write) = (read_options(level.as_ref())?, writing.options()?);
        Ok(Pending::new(async move {
            let result = client.run(key, operation, &read, &write).await?.result;
            Ok((result.count, to_pairs(result.members)))
        }))
    }

    /// Reads a page of a set, a sorted set or a list. The call resolves to its members and the start of the next page.
    fn member_page(
        &self,
        key: Vec<u8>,
        start: Vec<u8>,
        limit: u32,
        level: Option<ConsistencyLevel>,
    ) -> PyResult<Pending> {
        let (client, read) = (self.client()?, read_options(level.as_ref())?);
        Ok(Pending::new(async move {
            let page = client
                .waiting_for_rate_limit()
                .member_page(key, start.into(), limit, &read)
                .await?
                .unwrap_or_default();
            Ok((to_pairs(page.members), page.next))
        }))
    }

    /// Sets fields of a map, and deletes those whose value is `None`.
    fn write_fields(
        &self,
        key: Vec<u8>,
        values: Vec<(Vec<u8>, Option<Vec<u8>>)>,
        writing: WriteParams,
    ) -> PyResult<Pending> {
        self.change_fields(key, field_changes(values), writing)
    }

    fn add_to_field(
        &self,
        key: Vec<u8>,
        name: Vec<u8>,
        by: i64,
        limits: SumLimits,
        writing: WriteParams,
    ) -> PyResult<Pending> {
        self.change_fields(
            key,
            Fields::new().add_within(name, by, sum_range(limits)),
            writing,
        )
    }

    /// Updates a key with the result of the callback `change`, and retries until no other write
    /// intervenes. The `update` module implements the callback protocol.
    fn update(&self, key: Vec<u8>, change: Py<PyAny>, op_id: Option<&str>) -> PyResult<Pending> {
        let op_id = op_id
            .map(str::parse)
            .transpose()
            .map_err(crate::options::value_error)?;
        Ok(update(self.client()?.into(), key, op_id, change))
    }
}

async fn write_all(
    client: &Client,
    values: Vec<(Bytes, Option<Bytes>)>,
    options: &WriteOptions,
) -> Vec<(Bytes, ErrorValue)> {
    let keys: Vec<Bytes> = values.iter().map(|(key, _value)| key.clone()).collect();
    let writes = values.into_iter().map(|(key, value)| {
        let options = options.clone();
        match value {
            Some(value) => Write::Put {
                key,
                value,
                options,
            },
            None => Write::Delete { key, options },
        }
    });
    let written = client.batch_write(writes.collect()).await;
    let failed = keys.into_iter().zip(written);
    failed
        .filter_map(|(key, written)| Some((key, ErrorValue(written.err()?))))
        .collect()
}

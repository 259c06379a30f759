//! A keyspace of a client, and its calls for single keys.

use std::sync::Arc;

use bytes::Bytes;
use meridian_client::{Client, Entry, Fields, Session, SessionToken, Write, WriteOptions, reason};
use pyo3::prelude::*;

use crate::connection::Connection;
use crate::errors::{Failure, Told};
use crate::options::{Level, Settings, Writing, reading, refused};
use crate::pending::Pending;
use crate::results::{EntryFacts, WrittenFacts};
use crate::runtime::Own;
use crate::update::update;

/// A keyspace, perhaps in a session.
#[pyclass(frozen, module = "meridian._native")]
pub(crate) struct Keyspace {
    connection: Arc<Connection>,
    name: String,
    session: Option<Own<Session>>,
}

/// Finds the cluster; the answer is the keyspace that the settings name.
#[pyfunction]
pub(crate) fn connect(settings: Settings) -> Pending {
    let name = settings.keyspace.clone();
    Pending::new(async move {
        Ok(Keyspace {
            connection: Arc::new(Connection::open(settings).await?),
            name,
            session: None,
        })
    })
}

/// The same, which finds the cluster at its first call.
#[pyfunction]
pub(crate) fn unconnected(settings: Settings) -> Keyspace {
    Keyspace {
        name: settings.keyspace.clone(),
        connection: Arc::new(Connection::later(settings)),
        session: None,
    }
}

impl Keyspace {
    /// The Rust client of this keyspace and session.
    pub(crate) fn client(&self) -> PyResult<Client> {
        let client = Python::attach(|py| self.connection.client(py))?.keyspace(&self.name);
        Ok(match &self.session {
            Some(session) => client.in_session(session.get()?),
            None => client,
        })
    }

    /// Fails once its client is closed.
    pub(crate) fn check_open(&self) -> PyResult<()> {
        self.connection.ours().map(drop)
    }

    fn change_fields(&self, key: Vec<u8>, fields: Fields, writing: Writing) -> PyResult<Pending> {
        let (client, options) = (self.client()?, writing.options()?);
        Ok(Pending::new(async move {
            Ok(client.change_fields(key, fields, &options).await?.number)
        }))
    }

    fn with(&self, name: String, session: Option<Session>) -> Self {
        Self {
            connection: Arc::clone(&self.connection),
            name,
            session: session.map(Own::new),
        }
    }
}

#[pymethods]
impl Keyspace {
    #[getter]
    fn name(&self) -> &str {
        &self.name
    }

    /// The zone whose nodes are asked first.
    #[getter]
    fn zone(&self) -> PyResult<String> {
        Ok(self.client()?.zone())
    }

    /// By which another process connects to this keyspace, in this zone.
    #[getter]
    fn settings(&self) -> PyResult<Settings> {
        let mut settings = self.connection.again.clone();
        (settings.zone, settings.keyspace) = (Some(self.zone()?), self.name.clone());
        Ok(settings)
    }

    /// Another keyspace of the same client.
    fn keyspace(&self, name: String) -> Self {
        self.with(name, None)
    }

    /// The same keyspace in a session: a new one, or that of a token.
    fn session(&self, token: Option<&str>) -> PyResult<Self> {
        let session = match token {
            Some(token) => Session::from_token(token.parse::<SessionToken>().map_err(refused)?),
            None => Session::new(),
        };
        Ok(self.with(self.name.clone(), Some(session)))
    }

    /// Where the session stands; `None` without one.
    #[getter]
    fn token(&self) -> PyResult<Option<String>> {
        let session = self.session.as_ref().map(Own::get).transpose()?;
        Ok(session.map(|session| session.token().to_string()))
    }

    /// Ends the client for all of its keyspaces.
    fn close(&self) {
        self.connection.close();
    }

    fn get(&self, key: Vec<u8>, level: Option<Level>) -> PyResult<Pending> {
        let (client, read) = (self.client()?, reading(level.as_ref())?);
        Ok(Pending::new(async move {
            Ok(EntryFacts::from(client.entry(key, &read).await?))
        }))
    }

    /// The entries, in the order of the keys.
    fn get_many(&self, keys: Vec<Vec<u8>>, level: Option<Level>) -> PyResult<Pending> {
        let (client, read) = (self.client()?, reading(level.as_ref())?);
        let keys = keys.into_iter().map(Bytes::from).collect();
        Ok(Pending::new(async move {
            let read = client.batch_get(keys, &read).await.into_iter();
            let entries = read.map(|versions| Ok(EntryFacts::from(Entry::from(versions?))));
            entries.collect::<Result<Vec<_>, Failure>>()
        }))
    }

    fn put(&self, key: Vec<u8>, value: Vec<u8>, writing: Writing) -> PyResult<Pending> {
        let (client, options) = (self.client()?, writing.options()?);
        Ok(Pending::new(async move {
            let written = client.put(key, value, &options).await?;
            Ok(WrittenFacts::from(written))
        }))
    }

    /// Keys without a value are deleted. The answer has the keys that were not written, each with its error.
    fn write_many(
        &self,
        values: Vec<(Vec<u8>, Option<Vec<u8>>)>,
        writing: Writing,
    ) -> PyResult<Pending> {
        let (client, options) = (self.client()?, writing.options()?);
        let values = values.into_iter();
        let values = values.map(|(key, value)| (Bytes::from(key), value.map(Bytes::from)));
        let values: Vec<_> = values.collect();
        Ok(Pending::new(async move {
            Ok(write_all(&client, values, &options).await)
        }))
    }

    fn delete(&self, key: Vec<u8>, writing: Writing) -> PyResult<Pending> {
        let (client, options) = (self.client()?, writing.options()?);
        Ok(Pending::new(async move {
            let written = client.delete(key, &options).await?;
            Ok(WrittenFacts::from(written))
        }))
    }

    /// The answer is the sum.
    fn add(&self, key: Vec<u8>, by: i64, writing: Writing) -> PyResult<Pending> {
        let (client, options) = (self.client()?, writing.options()?);
        Ok(Pending::new(async move {
            Ok(client.add(key, by, &options).await?.sum)
        }))
    }

    fn count(&self, key: Vec<u8>) -> PyResult<Pending> {
        let keyspace = meridian_client::Keyspace::from(self.client()?);
        Ok(Pending::new(async move { Ok(keyspace.count(key).await?) }))
    }

    /// The answer is whether the key was there.
    fn expire(&self, key: Vec<u8>, writing: Writing) -> PyResult<Pending> {
        let (client, options) = (self.client()?, writing.options()?);
        Ok(Pending::new(async move {
            match client.expire(key, options.ttl, &options).await {
                Ok(_written) => Ok(true),
                Err(error) if error.reason() == reason::KEY_NOT_FOUND => Ok(false),
                Err(error) => Err(error.into()),
            }
        }))
    }

    /// Names and values of a map.
    fn fields(&self, key: Vec<u8>, level: Option<Level>) -> PyResult<Pending> {
        let (client, read) = (self.client()?, reading(level.as_ref())?);
        Ok(Pending::new(async move {
            let entry = client.entry(key, &read).await?;
            let fields = entry
                .only_map()?
                .into_iter()
                .flat_map(|map| map.fields.clone());
            Ok(fields.collect::<Vec<_>>())
        }))
    }

    /// Fields get their values; those without one go.
    fn write_fields(
        &self,
        key: Vec<u8>,
        values: Vec<(Vec<u8>, Option<Vec<u8>>)>,
        writing: Writing,
    ) -> PyResult<Pending> {
        let fields = values
            .into_iter()
            .fold(Fields::new(), |fields, (name, value)| match value {
                Some(value) => fields.put(name, value),
                None => fields.delete(name),
            });
        self.change_fields(key, fields, writing)
    }

    fn add_to_field(
        &self,
        key: Vec<u8>,
        name: Vec<u8>,
        by: i64,
        writing: Writing,
    ) -> PyResult<Pending> {
        self.change_fields(key, Fields::new().add(name, by), writing)
    }

    /// Asks `change` what a key is to hold, until no other write came between. See `update`.
    fn update(&self, key: Vec<u8>, change: Py<PyAny>) -> PyResult<Pending> {
        Ok(update(self.client()?.into(), key, change))
    }
}

async fn write_all(
    client: &Client,
    values: Vec<(Bytes, Option<Bytes>)>,
    options: &WriteOptions,
) -> Vec<(Bytes, Told)> {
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
        .filter_map(|(key, written)| Some((key, Told(written.err()?))))
        .collect()
}

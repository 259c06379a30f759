//! Reads and writes of single keys: one, or many at once.
//!
//! Keys and values are whatever is bytes, borrowed or not. Options are copied before there is anything to wait for, so they may be
//! temporaries of a call that is awaited later.

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream;
use meridian_proto::kv::v1 as wire;
use wire::operation::Operation;
use wire::outcome::Outcome;

use crate::client::{Client, wrong_kind};
use crate::entry::Entry;
use crate::error::Error;
use crate::ids::OpId;
use crate::lease::LeaseRef;
use crate::options::{ReadOptions, WriteOptions, millis};
use crate::results::{Versions, Written};
use crate::routes::Reach;
use crate::session::Borne;

/// Operations of one batch in flight at once.
const BATCH_IN_FLIGHT: usize = 256;

/// One write of a batch, for [`Client::batch_write`].
#[derive(Clone, Debug)]
pub enum Write {
    /// Stores a value.
    Put {
        /// The key.
        key: Bytes,
        /// Its value.
        value: Bytes,
        /// What it replaces, and the rest.
        options: WriteOptions,
    },
    /// Removes a key.
    Delete {
        /// The key.
        key: Bytes,
        /// What it replaces, and the rest.
        options: WriteOptions,
    },
}

/// A copy of what a caller has lent.
pub(crate) fn bytes_of(text: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(text.as_ref())
}

impl Client {
    /// Reads all versions of a key. An absent key is not an error. [`Client::entry`] also says when they expire.
    pub fn get<K: Into<Bytes>>(
        &self,
        key: K,
        options: &ReadOptions,
    ) -> impl Future<Output = Result<Versions, Error>> + Send + use<'_, K> {
        let (key, options) = (key.into(), options.clone());
        async move { Ok(self.read(key, &options, false).await?.versions) }
    }

    /// Reads all versions of a key, with the time that each has left. An absent key is not an error.
    pub fn entry<K: AsRef<[u8]>>(
        &self,
        key: K,
        options: &ReadOptions,
    ) -> impl Future<Output = Result<Entry, Error>> + Send + use<'_, K> {
        let (key, options) = (bytes_of(key), options.clone());
        async move { self.read(key, &options, false).await }
    }

    pub(crate) async fn read(
        &self,
        key: Bytes,
        options: &ReadOptions,
        every_version: bool,
    ) -> Result<Entry, Error> {
        let borne = self.bear(&options.session);
        let get = wire::Get {
            key: key.clone(),
            level: options.level_to_wire(),
            session: borne.token.as_bytes().clone(),
            stamped: false,
            view: Bytes::new(),
            every_version,
        };
        let (outcome, served_by) = self.operate_named(Operation::Get(get)).await?;
        let Outcome::Get(mut get) = outcome else {
            return Err(wrong_kind());
        };
        get.served_by
            .get_or_insert_with(|| served_by.as_ref().clone());
        let entry = Entry::from_wire(key, get);
        self.brought(&borne, &entry.session);
        Ok(entry)
    }

    /// Stores a value, on the conditions and at the level that the options name.
    pub fn put<K: Into<Bytes>, V: Into<Bytes>>(
        &self,
        key: K,
        value: V,
        options: &WriteOptions,
    ) -> impl Future<Output = Result<Written, Error>> + Send + use<'_, K, V> {
        let (key, value, options) = (key.into(), value.into(), options.clone());
        async move { self.write(key, Some(value), &options, None).await }
    }

    /// Removes a key, on the conditions and at the level that the options name. An absent key is not an error.
    pub fn delete<K: Into<Bytes>>(
        &self,
        key: K,
        options: &WriteOptions,
    ) -> impl Future<Output = Result<Written, Error>> + Send + use<'_, K> {
        let (key, options) = (key.into(), options.clone());
        async move { self.write(key, None, &options, None).await }
    }

    /// Stores a value, or removes the key where there is none. It is tried within `reach`; without one, where the operation allows.
    pub(crate) async fn write(
        &self,
        key: Bytes,
        value: Option<Bytes>,
        options: &WriteOptions,
        reach: Option<Reach>,
    ) -> Result<Written, Error> {
        let borne = self.bear(&options.session);
        let operation = match value {
            Some(value) => Operation::Put(put_of(key.clone(), value, options, &borne)),
            None => Operation::Delete(delete_of(key.clone(), options, &borne)),
        };
        self.written(key, (operation, borne), reach).await
    }

    /// Stores a value that expires at a moment, in milliseconds since 1970. Nodes of earlier releases go by the time to live in the
    /// options, so give that, too.
    pub async fn put_until(
        &self,
        (key, value): (Bytes, Bytes),
        expires_at_ms: u64,
        options: &WriteOptions,
    ) -> Result<Written, Error> {
        if options.ttl.is_none() {
            return Err(Error::invalid(
                "put_until also requires a TTL, because nodes of earlier releases ignore the expiry time: set the option `ttl`",
            ));
        }
        let borne = self.bear(&options.session);
        let put = wire::Put {
            expires_at_ms,
            ..put_of(key.clone(), value, options, &borne)
        };
        self.written(key, (Operation::Put(put), borne), None).await
    }

    async fn written(
        &self,
        key: Bytes,
        (operation, borne): (Operation, Borne),
        reach: Option<Reach>,
    ) -> Result<Written, Error> {
        let reach = reach.unwrap_or_else(|| self.inner().reach(&operation));
        let Outcome::Write(write) = self.execute(operation, reach).await?.outcome else {
            return Err(wrong_kind());
        };
        let written = Written::from_wire(key, write);
        self.brought(&borne, &written.session);
        Ok(written)
    }

    /// Reads many keys. Not atomic: one result per key, in the order asked.
    pub fn batch_get(
        &self,
        keys: Vec<Bytes>,
        options: &ReadOptions,
    ) -> impl Future<Output = Vec<Result<Versions, Error>>> + Send + use<'_> {
        let options = options.clone();
        async move {
            let reads = keys.into_iter().map(|key| self.get(key, &options));
            let reads = stream::iter(reads).buffered(BATCH_IN_FLIGHT);
            reads.collect().await
        }
    }

    /// Makes many writes. Not atomic: one result per write, in the order given; writes of one batch to the same key
    /// take effect in any order.
    pub async fn batch_write(&self, writes: Vec<Write>) -> Vec<Result<Written, Error>> {
        let writes = writes.into_iter().map(|write| self.write_one(write));
        stream::iter(writes)
            .buffered(BATCH_IN_FLIGHT)
            .collect()
            .await
    }

    async fn write_one(&self, write: Write) -> Result<Written, Error> {
        let (key, value, options) = match write {
            Write::Put {
                key,
                value,
                options,
            } => (key, Some(value), options),
            Write::Delete { key, options } => (key, None, options),
        };
        self.write(key, value, &options, None).await
    }
}

fn put_of(key: Bytes, value: Bytes, options: &WriteOptions, borne: &Borne) -> wire::Put {
    let intent = options.intent.to_wire();
    wire::Put {
        key,
        value,
        intent: intent.intent,
        context: intent.context,
        level: options.level.to_wire(),
        op_id: options.op_id.map(OpId::to_wire),
        ttl_ms: options.ttl.map_or(0, |ttl| millis(ttl).max(1)),
        session: borne.token.as_bytes().clone(),
        expected: intent.expected,
        lease: options.lease.as_ref().map(LeaseRef::to_wire),
        expires_at_ms: 0,
    }
}

fn delete_of(key: Bytes, options: &WriteOptions, borne: &Borne) -> wire::Delete {
    let intent = options.intent.to_wire();
    wire::Delete {
        key,
        intent: intent.intent,
        context: intent.context,
        level: options.level.to_wire(),
        op_id: options.op_id.map(OpId::to_wire),
        session: borne.token.as_bytes().clone(),
        expected: intent.expected,
    }
}

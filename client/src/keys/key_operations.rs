//! Reads and writes of single keys, individually or in batches.
//!
//! The methods copy their options before they return a future, so a caller may pass a temporary and
//! await the future later.

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream;
use meridian_proto::kv::v1 as wire;
use wire::operation::Operation;
use wire::outcome::Outcome;

use crate::calls::client::{Client, wrong_result_type};
use crate::routing::routes::RoutingScope;
use crate::values::entry::Entry;
use crate::values::error::Error;
use crate::values::lease_ref::LeaseRef;
use crate::values::options::{ReadOptions, WriteOptions, millis};
use crate::values::results::{Versions, Written};
use crate::values::session::RequestTokens;
use crate::values::tokens_and_op_ids::OpId;

/// Maximum number of operations of one batch in flight.
pub(crate) const BATCH_IN_FLIGHT: usize = 256;

/// One write in a call to [`Client::batch_write`].
#[derive(Clone, Debug)]
pub enum Write {
    /// Stores a value.
    Put {
        /// The key to write.
        key: Bytes,
        /// The value to store.
        value: Bytes,
        /// The condition, durability level, TTL and other options of the put.
        options: WriteOptions,
    },
    /// Deletes a key.
    Delete {
        /// The key to delete.
        key: Bytes,
        /// The condition, durability level and other options of the delete.
        options: WriteOptions,
    },
}

/// Copies borrowed bytes into a `Bytes`.
pub(crate) fn copy_bytes(data: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(data.as_ref())
}

impl Client {
    /// Reads all versions of a key. An absent key is not an error. Use [`Client::entry`] to get
    /// expiry times too.
    pub fn get<K: Into<Bytes>>(
        &self,
        key: K,
        options: &ReadOptions,
    ) -> impl Future<Output = Result<Versions, Error>> + Send + use<'_, K> {
        let (key, options) = (key.into(), options.clone());
        async move { Ok(self.read(key, &options, false).await?.versions) }
    }

    /// Reads all versions of a key, with their expiry times and map fields. An absent key is not an
    /// error.
    pub fn entry<K: AsRef<[u8]>>(
        &self,
        key: K,
        options: &ReadOptions,
    ) -> impl Future<Output = Result<Entry, Error>> + Send + use<'_, K> {
        let (key, options) = (copy_bytes(key), options.clone());
        async move { self.read(key, &options, false).await }
    }

    pub(crate) async fn read(
        &self,
        key: Bytes,
        options: &ReadOptions,
        every_version: bool,
    ) -> Result<Entry, Error> {
        self.read_selected(key, options, every_version, None).await
    }

    pub(crate) async fn read_selected(
        &self,
        key: Bytes,
        options: &ReadOptions,
        every_version: bool,
        fields: Option<wire::FieldSelection>,
    ) -> Result<Entry, Error> {
        let tokens = self.request_tokens(&options.session);
        let get = wire::Get {
            key: key.clone(),
            level: options.level_to_wire(),
            session: tokens.token.as_bytes().clone(),
            stamped: false,
            view: Bytes::new(),
            every_version,
            fields,
            members: Vec::new(),
        };
        let (outcome, served_by) = self.operate_with_node(Operation::Get(get)).await?;
        let Outcome::Get(mut get) = outcome else {
            return Err(wrong_result_type());
        };
        get.served_by
            .get_or_insert_with(|| served_by.as_ref().clone());
        let entry = Entry::from_wire(key, get);
        self.update_session(&tokens, &entry.session);
        Ok(entry)
    }

    /// Stores a value, with the condition, durability level and TTL given in `options`.
    pub fn put<K: Into<Bytes>, V: Into<Bytes>>(
        &self,
        key: K,
        value: V,
        options: &WriteOptions,
    ) -> impl Future<Output = Result<Written, Error>> + Send + use<'_, K, V> {
        let (key, value, options) = (key.into(), value.into(), options.clone());
        async move { self.write(key, Some(value), &options, None).await }
    }

    /// Deletes a key, with the condition and durability level given in `options`. An absent key is
    /// not an error.
    pub fn delete<K: Into<Bytes>>(
        &self,
        key: K,
        options: &WriteOptions,
    ) -> impl Future<Output = Result<Written, Error>> + Send + use<'_, K> {
        let (key, options) = (key.into(), options.clone());
        async move { self.write(key, None, &options, None).await }
    }

    /// Stores a value, or deletes the key if `value` is `None`. `scope` overrides the zones to
    /// which the write may be sent.
    pub(crate) async fn write(
        &self,
        key: Bytes,
        value: Option<Bytes>,
        options: &WriteOptions,
        scope: Option<RoutingScope>,
    ) -> Result<Written, Error> {
        let tokens = self.request_tokens(&options.session);
        let operation = match value {
            Some(value) => Operation::Put(build_put(key.clone(), value, options, &tokens)),
            None => Operation::Delete(build_delete(key.clone(), options, &tokens)),
        };
        self.execute_write(key, operation, tokens, scope).await
    }

    /// Stores a value that expires at `expires_at_ms`, in milliseconds since the Unix epoch.
    /// It overrides `options.ttl`.
    pub async fn put_until(
        &self,
        (key, value): (Bytes, Bytes),
        expires_at_ms: u64,
        options: &WriteOptions,
    ) -> Result<Written, Error> {
        let tokens = self.request_tokens(&options.session);
        let put = wire::Put {
            expires_at_ms,
            ..build_put(key.clone(), value, options, &tokens)
        };
        self.execute_write(key, Operation::Put(put), tokens, None)
            .await
    }

    /// Like [`Client::put`], for a value that only merges the siblings that it replaces. If two zones do that
    /// concurrently, equal results are one version, whereas those of other writes with a context are a conflict.
    pub async fn resolve(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        options: &WriteOptions,
    ) -> Result<Written, Error> {
        let (key, tokens) = (key.into(), self.request_tokens(&options.session));
        let put = wire::Put {
            merges_if_equal: true,
            ..build_put(key.clone(), value.into(), options, &tokens)
        };
        self.execute_write(key, Operation::Put(put), tokens, None)
            .await
    }

    /// Stores a value that expires when the values in `read` do. `merges_if_equal` means that the value does
    /// not depend on them.
    pub(crate) async fn put_with_expiry_of(
        &self,
        read: &Entry,
        value: Bytes,
        merges_if_equal: bool,
        options: &WriteOptions,
        scope: Option<RoutingScope>,
    ) -> Result<Written, Error> {
        let tokens = self.request_tokens(&options.session);
        let mut put = build_put(read.key.clone(), value, options, &tokens);
        put.merges_if_equal = merges_if_equal;
        if let Some(expiry) = read.last_expiry() {
            (put.ttl_ms, put.expires_at_ms) = (millis(expiry.left).max(1), expiry.at_ms);
        }
        self.execute_write(read.key.clone(), Operation::Put(put), tokens, scope)
            .await
    }

    async fn execute_write(
        &self,
        key: Bytes,
        operation: Operation,
        tokens: RequestTokens,
        scope: Option<RoutingScope>,
    ) -> Result<Written, Error> {
        let scope = scope.unwrap_or_else(|| self.inner().scope_for(&operation));
        let Outcome::Write(write) = self.execute(operation, scope).await?.outcome else {
            return Err(wrong_result_type());
        };
        let written = Written::from_wire(key, write);
        self.update_session(&tokens, &written.session);
        Ok(written)
    }

    /// Reads several keys concurrently and returns one result per key, in the order of `keys`. The
    /// batch is not atomic.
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

    /// Executes several writes concurrently and returns one result per write, in the order of
    /// `writes`.
    ///
    /// The batch is not atomic, and writes to the same key may be applied in any order.
    pub async fn batch_write(&self, writes: Vec<Write>) -> Vec<Result<Written, Error>> {
        let client = self.waiting_for_rate_limit();
        let writes = writes.into_iter().map(|write| client.write_one(write));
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

fn build_put(
    key: Bytes,
    value: Bytes,
    options: &WriteOptions,
    tokens: &RequestTokens,
) -> wire::Put {
    let intent = options.intent.to_wire();
    wire::Put {
        key,
        value,
        intent: intent.intent,
        context: intent.context,
        level: options.level.to_wire(),
        op_id: options.op_id.map(OpId::to_wire),
        ttl_ms: options.ttl.map_or(0, |ttl| millis(ttl).max(1)),
        session: tokens.token.as_bytes().clone(),
        expected: intent.expected,
        lease: options.lease.as_ref().map(LeaseRef::to_wire),
        ..wire::Put::default()
    }
}

fn build_delete(key: Bytes, options: &WriteOptions, tokens: &RequestTokens) -> wire::Delete {
    let intent = options.intent.to_wire();
    wire::Delete {
        key,
        intent: intent.intent,
        context: intent.context,
        level: options.level.to_wire(),
        op_id: options.op_id.map(OpId::to_wire),
        session: tokens.token.as_bytes().clone(),
        expected: intent.expected,
        earlier_writes: Vec::new(),
    }
}

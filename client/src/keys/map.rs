//! Map values, which have named fields like a Redis hash. Different zones can write the fields
//! concurrently.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_proto::kv::v1 as wire;
use wire::field_change::Change;
use wire::operation::Operation;
use wire::outcome::Outcome;

use crate::calls::client::{Client, wrong_result_type};
use crate::keys::key_operations::copy_bytes;
use crate::keys::keyspace::Keyspace;
use crate::values::error::Error;
use crate::values::options::{WireIntent, WriteOptions, millis};
use crate::values::results::Written;
use crate::values::sum_bounds;
use crate::values::tokens_and_op_ids::OpId;

/// A set of changes to the fields of one map, applied atomically by [`Keyspace::change_fields`].
///
/// If a field is given more than once, the last change is used.
#[derive(Clone, Debug, Default, PartialEq)]
#[must_use]
pub struct Fields {
    pub(crate) changes: BTreeMap<Bytes, Change>,
    pub(crate) expires_at_ms: Option<u64>,
    pub(crate) bounds: Vec<wire::Bounds>,
}

impl Fields {
    /// Creates an empty set of changes.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets a field to `value`.
    pub fn put(self, name: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        self.with(name, Change::Put(copy_bytes(value)))
    }

    /// Sets a field that does not exist yet. If it exists, the whole write fails with
    /// `VERSION_MISMATCH` and has no effect.
    pub fn put_if_absent(self, name: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        self.with(name, Change::PutIfAbsent(copy_bytes(value)))
    }

    /// Deletes a field.
    pub fn delete(self, name: impl AsRef<[u8]>) -> Self {
        self.with(name, Change::Delete(true))
    }

    /// Adds `by` to a counter field. Adds in different zones are summed.
    pub fn add(self, name: impl AsRef<[u8]>, by: i64) -> Self {
        self.with(name, Change::Add(by))
    }

    /// Like [`Fields::add`], but the whole write fails with `OUT_OF_BOUNDS` unless the sum lies within `bounds`; see
    /// [`Client::add_within`].
    pub fn add_within(
        self,
        name: impl AsRef<[u8]>,
        by: i64,
        bounds: impl std::ops::RangeBounds<i64>,
    ) -> Self {
        let bounds = sum_bounds::to_wire(Some(copy_bytes(&name)), &bounds);
        let mut fields = self.add(name, by);
        fields
            .bounds
            .extend(Some(bounds).filter(|bounds| !sum_bounds::is_unbounded(bounds)));
        fields
    }

    /// Sets the expiry time of the map, in milliseconds since the Unix epoch. It takes precedence
    /// over the TTL in the write options.
    pub const fn until(mut self, expires_at_ms: Option<u64>) -> Self {
        self.expires_at_ms = expires_at_ms;
        self
    }

    fn with(mut self, name: impl AsRef<[u8]>, change: Change) -> Self {
        self.bounds
            .retain(|bounds| bounds.field.as_deref() != Some(name.as_ref()));
        self.changes.insert(copy_bytes(name), change);
        self
    }

    fn into_wire(self) -> Vec<wire::FieldChange> {
        let field = |(name, change)| wire::FieldChange {
            name,
            change: Some(change),
        };
        self.changes.into_iter().map(field).collect()
    }
}

/// Collects name-value pairs into changes that set each field.
impl<N: AsRef<[u8]>, V: AsRef<[u8]>> FromIterator<(N, V)> for Fields {
    fn from_iter<I: IntoIterator<Item = (N, V)>>(pairs: I) -> Self {
        let pairs = pairs.into_iter();
        pairs.fold(Self::new(), |fields, (name, value)| fields.put(name, value))
    }
}

/// The result of [`Client::change_fields`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FieldsChanged {
    /// The new value of the counter field if the changes include an increment, otherwise the number
    /// of fields created or deleted.
    ///
    /// With several increments, it is the value of the field whose name sorts last. The value is
    /// the one known in the zone that executed the write.
    pub number: i64,
    /// The acknowledgement of the write.
    pub written: Written,
}

impl Client {
    /// Changes fields of a map atomically. An absent key becomes a map, and a key with a plain
    /// value fails with `WRONG_TYPE`.
    ///
    /// If `options` has a TTL, it replaces the map's TTL; otherwise the map keeps its TTL. If
    /// `options.intent` is not the default, the versions that a put with the same options would
    /// replace are deleted first.
    ///
    /// This write fails over to another zone only in a `sync` keyspace.
    pub fn change_fields<K: AsRef<[u8]>>(
        &self,
        key: K,
        fields: Fields,
        options: &WriteOptions,
    ) -> impl Future<Output = Result<FieldsChanged, Error>> + Send + use<'_, K> {
        self.write_fields(copy_bytes(key), fields, options.clone(), false)
    }

    /// Like [`Client::change_fields`], but a put also replaces the values that its field has [lost](crate::Map::lost).
    pub async fn resolve_fields(
        &self,
        key: impl AsRef<[u8]>,
        fields: Fields,
        options: &WriteOptions,
    ) -> Result<FieldsChanged, Error> {
        self.write_fields(copy_bytes(key), fields, options.clone(), true)
            .await
    }

    async fn write_fields(
        &self,
        key: Bytes,
        fields: Fields,
        options: WriteOptions,
        resolves: bool,
    ) -> Result<FieldsChanged, Error> {
        if options.lease.is_some() {
            return Err(Error::invalid(
                "map fields cannot be attached to a lease: leave the option `lease` unset",
            ));
        }
        let tokens = self.request_tokens(&options.session);
        let WireIntent {
            intent,
            context,
            expected,
        } = options.intent.to_wire();
        let bounds = fields.bounds.clone();
        let change = wire::ChangeFields {
            key: key.clone(),
            expires_at_ms: fields.expires_at_ms.unwrap_or(0),
            renews: options.ttl.is_some() || fields.expires_at_ms.is_some(),
            fields: fields.into_wire(),
            intent,
            context,
            level: options.level.to_wire(),
            op_id: options.op_id.map(OpId::to_wire),
            ttl_ms: options.ttl.map_or(0, |ttl| millis(ttl).max(1)),
            session: tokens.token.as_bytes().clone(),
            expected,
            resolves,
            merges_if_equal: resolves,
        };
        let change = if bounds.is_empty() {
            Operation::ChangeFields(change)
        } else {
            let write = Some(wire::bounded_write::Write::ChangeFields(change));
            Operation::BoundedWrite(wire::BoundedWrite { write, bounds })
        };
        let Outcome::Write(write) = self.operate(change).await? else {
            return Err(wrong_result_type());
        };
        let number = write.number.ok_or_else(|| {
                Error::from(wire::Error {
                    code: tonic::Code::Internal.into(),
                    reason: crate::reason::RESULT_LOST.to_owned(),
                    message: "an earlier attempt updated the map fields, so do not repeat the update; only the number of changed \
                        fields is unknown".to_owned(),
                    effect: wire::Effect::Applied.into(),
                    ..wire::Error::default()
                })
            })?;
        let written = Written::from_wire(key, write);
        self.update_session(&tokens, &written.session);
        Ok(FieldsChanged { number, written })
    }
}

impl Keyspace {
    /// Changes fields of a map atomically; see [`Client::change_fields`].
    ///
    /// Returns the new value of the counter field if the changes include an add, otherwise the
    /// number of fields created or deleted.
    ///
    /// ```no_run
    /// # use meridian_client::Fields;
    /// # async fn example(users: meridian_client::Keyspace) -> Result<(), meridian_client::Error> {
    /// users.change_fields("ann", Fields::new().put("city", "Rome").delete("zip")).await?;
    /// let visits = users.change_fields("ann", Fields::new().add("visits", 1)).await?;
    /// println!("{visits} visits: {:?}", users.fields("ann").await?);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn change_fields(&self, key: impl AsRef<[u8]>, fields: Fields) -> Result<i64, Error> {
        let changed = self
            .client()
            .change_fields(key, fields, &WriteOptions::default());
        Ok(changed.await?.number)
    }

    /// Reads all fields of a map. The result is empty if the key is absent. Fails with `WRONG_TYPE`
    /// if the key holds a plain value, and with `MAP_TOO_LARGE` if the map needs
    /// [pages](Keyspace::read_fields).
    pub async fn fields(&self, key: impl AsRef<[u8]>) -> Result<BTreeMap<Bytes, Bytes>, Error> {
        self.get(key).await?.fields()
    }

    /// Reads all fields of a map like [`Keyspace::fields`], as text; see [`Entry::text_fields`](crate::Entry::text_fields).
    pub async fn text_fields(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<BTreeMap<String, String>, Error> {
        self.get(key).await?.text_fields()
    }
}

//! Maps: keys with fields that all zones write.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_proto::kv::v1 as wire;
use wire::field_change::Change;
use wire::operation::Operation;
use wire::outcome::Outcome;

use crate::client::{Client, wrong_kind};
use crate::error::Error;
use crate::ids::OpId;
use crate::keys::bytes_of;
use crate::keyspace::Keyspace;
use crate::options::{WireIntent, WriteOptions, millis};
use crate::results::Written;

/// What is to become of fields of one map, all or none. Of a name that is given twice the last counts.
#[derive(Clone, Debug, Default, PartialEq)]
#[must_use]
pub struct Fields {
    changes: BTreeMap<Bytes, Change>,
    expires_at_ms: Option<u64>,
}

impl Fields {
    /// None yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// The field gets this value.
    pub fn put(self, name: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        self.with(name, Change::Put(bytes_of(value)))
    }

    /// The same if it has none; else nothing at all is done, and the write fails with `VERSION_MISMATCH`.
    pub fn put_if_absent(self, name: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        self.with(name, Change::PutIfAbsent(bytes_of(value)))
    }

    /// The field goes.
    pub fn delete(self, name: impl AsRef<[u8]>) -> Self {
        self.with(name, Change::Delete(true))
    }

    /// This is added to the field's number; what all zones add sums up.
    pub fn add(self, name: impl AsRef<[u8]>, by: i64) -> Self {
        self.with(name, Change::Add(by))
    }

    /// The map expires at this moment, in milliseconds since 1970, whatever time to live the options name.
    pub const fn until(mut self, expires_at_ms: Option<u64>) -> Self {
        self.expires_at_ms = expires_at_ms;
        self
    }

    fn with(mut self, name: impl AsRef<[u8]>, change: Change) -> Self {
        self.changes.insert(bytes_of(name), change);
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

/// Each field gets its value.
impl<N: AsRef<[u8]>, V: AsRef<[u8]>> FromIterator<(N, V)> for Fields {
    fn from_iter<I: IntoIterator<Item = (N, V)>>(pairs: I) -> Self {
        let pairs = pairs.into_iter();
        pairs.fold(Self::new(), |fields, (name, value)| fields.put(name, value))
    }
}

/// An acknowledged change of fields.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FieldsChanged {
    /// After an add the sum, as the zone knows it; of several, that of the last name. Else how many fields came or went.
    pub number: i64,
    /// Its acknowledgement.
    pub written: Written,
}

impl Client {
    /// Changes fields of a map; a key that holds nothing becomes one. With a time to live in the options the map gets it, else it keeps its own.
    /// With an intent, what a put would replace goes first. A key that holds a value is refused with `WRONG_TYPE`.
    ///
    /// It is never tried in another zone.
    pub fn change_fields<K: AsRef<[u8]>>(
        &self,
        key: K,
        fields: Fields,
        options: &WriteOptions,
    ) -> impl Future<Output = Result<FieldsChanged, Error>> + Send + use<'_, K> {
        let (key, options) = (bytes_of(key), options.clone());
        async move {
            if options.lease.is_some() {
                return Err(Error::invalid(
                    "map fields cannot be attached to a lease: leave the option `lease` unset",
                ));
            }
            let borne = self.bear(&options.session);
            let WireIntent {
                intent,
                context,
                expected,
            } = options.intent.to_wire();
            let change = Operation::ChangeFields(wire::ChangeFields {
                key: key.clone(),
                expires_at_ms: fields.expires_at_ms.unwrap_or(0),
                renews: options.ttl.is_some() || fields.expires_at_ms.is_some(),
                fields: fields.into_wire(),
                intent,
                context,
                level: options.level.to_wire(),
                op_id: options.op_id.map(OpId::to_wire),
                ttl_ms: options.ttl.map_or(0, |ttl| millis(ttl).max(1)),
                session: borne.token.as_bytes().clone(),
                expected,
            });
            let Outcome::Write(write) = self.operate(change).await? else {
                return Err(wrong_kind());
            };
            let number = write.number.ok_or_else(|| {
                Error::bad_answer(
                    "an earlier attempt already applied this map update, and the number of changed fields is no longer available",
                )
            })?;
            let written = Written::from_wire(key, write);
            self.brought(&borne, &written.session);
            Ok(FieldsChanged { number, written })
        }
    }
}

impl Keyspace {
    /// Changes fields of a map, and returns the sum of an add, or else how many fields came or went ([`Client::change_fields`]).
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

    /// Reads a map; no fields where the key holds nothing. Fails with `WRONG_TYPE` where it holds a value.
    pub async fn fields(&self, key: impl AsRef<[u8]>) -> Result<BTreeMap<Bytes, Bytes>, Error> {
        let entry = self.get(key).await?;
        Ok(entry
            .only_map()?
            .map(|map| map.fields.clone())
            .unwrap_or_default())
    }
}

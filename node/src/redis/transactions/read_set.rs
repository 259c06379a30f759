//! The keys that one attempt of a transaction has read, each with its version stamp: an opaque
//! token with which the commit detects whether the key has changed.
//!
//! A key's value is read only if a command needs it. For scripts, values are read in batches of
//! bounded size.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_core::limits::VALUE_SIZE_BYTES_MAX;
use meridian_core::reads::metadata::omitted_length;
use meridian_proto::kv::v1 as kv;

use crate::convert::ApiError;
use crate::limits::{REDIS_READ_BATCH_BYTES_MAX, REDIS_SCRIPT_MEMORY_MAX};
use crate::redis::backend::KeyspaceClient;
use crate::redis::overlay::StoredValue;
use crate::redis::protocol::errors;
use crate::redis::protocol::reply::Reply;
use crate::service::{ShardOp, WireResponse};

/// The version of a key that a client watches, or that a transaction has read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::redis) struct KeyVersion {
    /// An opaque token that changes when the key is written. Empty if the key was read from a
    /// read-only mirror of the keyspace.
    pub(super) stamp: Bytes,
    /// Whether the key exists. This is compared in addition to `stamp`, which does not change when
    /// a key expires until the expiry is written to the log.
    exists: bool,
}

/// The keys that a client watches, each with its version at the time of `WATCH`.
pub(in crate::redis) type WatchedKeys = BTreeMap<Bytes, KeyVersion>;

/// The keys that one attempt of a transaction has read, each with its stored value and its version
/// stamp (a token with which the commit detects changes).
#[derive(Debug, Default)]
pub(in crate::redis) struct ReadSet(BTreeMap<Bytes, (StoredValue, Bytes)>);

impl ReadSet {
    pub(in crate::redis) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(in crate::redis) fn contains(&self, key: &Bytes) -> bool {
        self.0.contains_key(key)
    }

    pub(in crate::redis) fn version(&self, key: &Bytes) -> Option<KeyVersion> {
        let (stored, stamp) = self.0.get(key)?;
        Some(KeyVersion {
            stamp: stamp.clone(),
            exists: *stored != StoredValue::Absent,
        })
    }

    /// Returns an upper bound on the bytes needed to read the key's value, or `None` if the value
    /// has already been read.
    pub(super) fn unread_bytes(&self, key: &Bytes) -> Option<usize> {
        let entry = self.0.get(key);
        entry.map_or(Some(VALUE_SIZE_BYTES_MAX), |(stored, _)| {
            stored.omitted_bytes()
        })
    }

    pub(super) fn contents(&self) -> BTreeMap<Bytes, StoredValue> {
        let contents = self.0.iter();
        contents
            .map(|(key, (stored, _))| (key.clone(), stored.clone()))
            .collect()
    }

    /// Reads `keys` concurrently, including their values.
    pub(super) async fn read_values(
        &mut self,
        backend: &KeyspaceClient<'_>,
        keys: &[Bytes],
    ) -> Result<(), Reply> {
        self.0.extend(read_keys(backend, keys, ShardOp::Get).await?);
        Ok(())
    }

    /// Reads the values of `keys` for a script, in batches. Fails as soon as the values exceed the
    /// script's memory limit.
    pub(super) async fn read_script_values(
        &mut self,
        backend: &KeyspaceClient<'_>,
        keys: &[Bytes],
    ) -> Result<(), Reply> {
        if self.first_batch(keys).len() < keys.len() {
            // Read the lengths first. Most values are small, so all of them usually fit into one
            // batch.
            self.read_metadata(backend, keys.iter()).await?;
        }
        let unread = keys.iter().filter(|key| self.unread_bytes(key).is_some());
        let mut unread: Vec<Bytes> = unread.cloned().collect();
        while !unread.is_empty() {
            let batch: Vec<Bytes> = unread.drain(..self.first_batch(&unread).len()).collect();
            self.read_values(backend, &batch).await?;
            let bytes: usize = self.0.values().map(|(stored, _)| stored.size_bytes()).sum();
            if bytes > REDIS_SCRIPT_MEMORY_MAX {
                let message = errors::script_memory();
                return Err(Reply::error(format!("ERR {message}; nothing was done")));
            }
        }
        Ok(())
    }

    /// Returns the longest prefix of `keys` whose unread values total at most
    /// `REDIS_READ_BATCH_BYTES_MAX`, but at least one key.
    pub(super) fn first_batch<'k>(&self, keys: &'k [Bytes]) -> &'k [Bytes] {
        let mut bytes = 0;
        let fits = |key: &&Bytes| {
            bytes += self.unread_bytes(key).unwrap_or(0);
            bytes <= REDIS_READ_BATCH_BYTES_MAX
        };
        let count = keys.iter().take_while(fits).count();
        keys.get(..count.max(1)).unwrap_or(keys)
    }

    /// Reads those of `keys` that are not in this read set yet, omitting long values.
    pub(super) async fn read_metadata(
        &mut self,
        backend: &KeyspaceClient<'_>,
        keys: impl Iterator<Item = &Bytes>,
    ) -> Result<(), Reply> {
        let keys: BTreeSet<&Bytes> = keys.filter(|key| !self.contains(key)).collect();
        let keys: Vec<Bytes> = keys.into_iter().cloned().collect();
        if backend.mirror_read_level().is_none()
            && backend.has_feature_level(FeatureLevel::METADATA_READS)
        {
            self.insert_omitting(
                read_keys(backend, &keys, ShardOp::Metadata).await?,
                omitted_length,
            );
            return Ok(());
        }
        // Mirrors and nodes of earlier releases return complete values, so read only a few keys at
        // a time to bound memory use.
        for batch in keys.chunks(REDIS_SCRIPT_MEMORY_MAX / VALUE_SIZE_BYTES_MAX) {
            let found = read_keys(backend, batch, ShardOp::Get).await?;
            self.insert_omitting(found, |value| Some(value.len()));
        }
        Ok(())
    }

    fn insert_omitting(
        &mut self,
        found: Vec<(Bytes, (StoredValue, Bytes))>,
        omitted_length: fn(&[u8]) -> Option<usize>,
    ) {
        for (key, (stored, stamp)) in found {
            self.0
                .insert(key, (stored.omit_content(omitted_length), stamp));
        }
    }
}

/// Reads `keys` concurrently, and returns each key's stored value and its version stamp (a token
/// with which the commit detects changes).
async fn read_keys(
    backend: &KeyspaceClient<'_>,
    keys: &[Bytes],
    operation: fn(kv::Get) -> ShardOp,
) -> Result<Vec<(Bytes, (StoredValue, Bytes))>, Reply> {
    if keys.is_empty() {
        return Ok(Vec::new());
    }
    let level = backend.mirror_read_level();
    let get = |key: &Bytes| {
        operation(kv::Get {
            key: key.clone(),
            stamped: level.is_none(),
            level,
            ..kv::Get::default()
        })
    };
    let gets: Vec<ShardOp> = keys.iter().map(get).collect();
    let results = backend.execute_all(&gets).await;
    let found = keys.iter().zip(results).map(|(key, result)| {
        let WireResponse::Get(mut get) = result.map_err(|error| errors::from_service(&error))?
        else {
            return Err(errors::from_service(
                &ApiError::unexpected_response().into_wire(),
            ));
        };
        let stamp = std::mem::take(&mut get.stamp);
        Ok((key.clone(), (StoredValue::from_response(get), stamp)))
    });
    found.collect()
}

//! The keys that one attempt of a transaction has read, each with its version stamp: an opaque
//! token with which the commit detects whether the key has changed.
//!
//! A key's value is read only if a command needs it. Values are read in batches of bounded size, and the
//! memory budget is checked after each.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use meridian_core::limits::{FIELD_READ_BYTES_MAX, VALUE_SIZE_BYTES_MAX};
use meridian_core::reads::metadata::omitted_length;
use meridian_node_server::api_error::ApiError;
use meridian_node_server::limits::REDIS_SCRIPT_MEMORY_MAX;
use meridian_node_server::service::{ShardOp, WireResponse};
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::operation::Operation;

use super::injected_bugs::INJECTED_BUGS;
use crate::backend::{KeyspaceClient, OpResult, check_memory, memory_budget};
use crate::limits::{REDIS_MEMBER_OVERHEAD_BYTES, REDIS_READ_BATCH_BYTES_MAX};
use crate::overlay::{FieldRequest, RedisValue, StoredValue};
use crate::protocol::errors;
use crate::protocol::reply::Reply;

/// The version of a key that a client watches, or that a transaction has read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyVersion {
    /// An opaque token that changes when the key is written. Empty if the key was read from a
    /// read-only mirror of the keyspace.
    pub(super) stamp: Bytes,
    /// Whether the key exists. This is compared in addition to `stamp`, which does not change when
    /// a key expires until the expiry is written to the log.
    pub(super) exists: bool,
}

/// The consistency of an attempt's reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ReadMode {
    #[default]
    Linearizable,
    /// The zone's replica serves them. They may be stale, so even a single one must be validated.
    Tentative,
}

/// The keys that one attempt of a transaction has read, each with its stored value and its version
/// stamp (a token with which the commit detects changes).
#[derive(Debug, Default)]
pub(crate) struct ReadSet {
    entries: BTreeMap<Bytes, (StoredValue, Bytes)>,
    /// The fields to read of the keys that are hashes.
    fields: BTreeMap<Bytes, Arc<FieldRequest>>,
    pub(super) member_results: crate::overlay::FetchedResults,
    mode: ReadMode,
    /// Whether a read has been sent, even if it has failed.
    has_read: bool,
    /// The distinct sources of the reads: a mirror's snapshot, or `None` for the keyspace's groups.
    sources: Vec<Option<kv::MirrorStamp>>,
}

impl ReadSet {
    pub(super) fn new(mode: ReadMode) -> Self {
        Self {
            mode,
            ..Self::default()
        }
    }

    pub(super) fn has_tentative_reads(&self) -> bool {
        self.mode == ReadMode::Tentative && self.has_read
    }

    /// Returns whether all keys come from one snapshot of a mirror, and are therefore consistent.
    pub(super) fn is_one_snapshot(&self) -> bool {
        matches!(*self.sources, [Some(_)])
    }

    /// Returns whether a mirror has served some of the reads, but not all of them from one snapshot.
    pub(super) const fn has_mixed_sources(&self) -> bool {
        self.sources.len() > 1
    }

    /// Returns whether a key that was read as present has its expiry time in `period_ms`. Its stamp does
    /// not show that it has expired.
    pub(super) fn has_expiry_in(&self, period_ms: &RangeInclusive<u64>) -> bool {
        self.entries.values().any(|(stored, _)| {
            matches!(stored, StoredValue::Present(RedisValue { expires_at_ms: Some(at_ms), .. }) if period_ms.contains(at_ms))
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(crate) fn contains(&self, key: &Bytes) -> bool {
        self.entries.contains_key(key)
    }

    pub(crate) fn version(&self, key: &Bytes) -> Option<KeyVersion> {
        let (stored, stamp) = self.entries.get(key)?;
        Some(KeyVersion {
            stamp: stamp.clone(),
            exists: *stored != StoredValue::Absent,
        })
    }

    /// Returns an upper bound on the bytes needed to read the key's value, or `None` if the value
    /// has already been read.
    pub(super) fn unread_bytes(&self, key: &Bytes) -> Option<usize> {
        let entry = self.entries.get(key);
        entry.map_or(Some(VALUE_SIZE_BYTES_MAX), |(stored, _)| {
            stored.omitted_bytes()
        })
    }

    pub(super) fn contents(&self) -> BTreeMap<Bytes, StoredValue> {
        let contents = self.entries.iter();
        contents
            .map(|(key, (stored, _))| (key.clone(), stored.clone()))
            .collect()
    }

    /// Returns whether the key is a hash of which only some fields were read, although one read can
    /// return all of them.
    pub(super) fn fits_whole(&self, key: &Bytes) -> bool {
        self.entries
            .get(key)
            .and_then(|(stored, _)| stored.partial())
            .is_some_and(|partial| partial.fits_whole)
    }

    /// Sets the fields that the next read of each key returns, and discards what was read of those keys.
    pub(super) fn request_fields(&mut self, requests: &BTreeMap<Bytes, FieldRequest>) {
        for (key, request) in requests {
            self.entries.remove(key);
            self.member_results.remove(key);
            self.fields.insert(key.clone(), Arc::new(request.clone()));
        }
    }

    /// Reads `keys` concurrently, including their values and the requested fields.
    async fn read_batch(
        &mut self,
        backend: &KeyspaceClient<'_>,
        keys: &[Bytes],
    ) -> Result<(), Reply> {
        self.has_read |= !keys.is_empty();
        let template = self.get_template(backend);
        let requests: Vec<Arc<FieldRequest>> = keys
            .iter()
            .map(|key| self.fields.get(key).cloned().unwrap_or_default())
            .collect();
        let get = |(key, request): (&Bytes, &Arc<FieldRequest>)| {
            ShardOp::Client(Operation::Get(if request.ops.is_empty() {
                get_op(
                    &template,
                    key,
                    (!request.wants_all).then(|| by_name(request)),
                )
            } else {
                kv::Get {
                    members: request.ops.clone(),
                    ..get_op(&template, key, None)
                }
            }))
        };
        let gets: Vec<ShardOp> = keys.iter().zip(&requests).map(get).collect();
        for ((key, request), result) in keys
            .iter()
            .zip(requests)
            .zip(backend.execute_all(&gets).await)
        {
            let is_large = result
                .as_ref()
                .is_err_and(|error| error.reason == "MAP_TOO_LARGE");
            let mut get = if is_large {
                Box::pin(read_large_hash(backend, &template, key, &request)).await?
            } else {
                into_get(result)?
            };
            if !request.ops.is_empty() && get.siblings.iter().any(|sibling| sibling.map.is_some()) {
                // The key is a hash, so the read has returned none of the requested fields.
                get = Box::pin(read_large_hash(backend, &template, key, &request)).await?;
            }
            let results = std::mem::take(&mut get.results);
            if !results.is_empty() {
                self.member_results
                    .insert(key.clone(), (Arc::clone(&request), results.into()));
            }
            let (mut stored, stamp) = self.unpack(get);
            if let StoredValue::Present(RedisValue {
                partial: Some(partial),
                ..
            }) = &mut stored
            {
                partial.request = request;
            }
            self.entries.insert(key.clone(), (stored, stamp));
            if is_large {
                self.check_memory(backend, true)?;
            }
        }
        Ok(())
    }

    /// Checks what has been read against the node's budget for one command, and against that of scripts if `is_strict`.
    fn check_memory(&self, backend: &KeyspaceClient<'_>, is_strict: bool) -> Result<(), Reply> {
        let results = self
            .member_results
            .values()
            .flat_map(|(_, results)| results.iter());
        let values = self.entries.values().map(|(stored, _)| stored.size_bytes());
        let bytes: usize = values
            .chain(results.clone().map(prost::Message::encoded_len))
            .sum();
        if is_strict && bytes > REDIS_SCRIPT_MEMORY_MAX {
            return Err(errors::script_limit(errors::script_memory()));
        }

        let members: usize = results.map(|result| result.members.len()).sum();
        check_memory(
            backend.service,
            bytes + members * REDIS_MEMBER_OVERHEAD_BYTES,
        )
    }

    /// Reads the values of `keys` and their requested fields, in batches. Fails as soon as they exceed the budget.
    pub(super) async fn read_values(
        &mut self,
        backend: &KeyspaceClient<'_>,
        keys: &[Bytes],
        is_script: bool,
    ) -> Result<(), Reply> {
        let batch_bytes = if is_script {
            REDIS_READ_BATCH_BYTES_MAX
        } else {
            memory_budget(backend.service)
        };
        if self.fitting(keys, batch_bytes) < keys.len() {
            // Read the lengths first. Most values are small, so all of them usually fit into one
            // batch.
            self.read_metadata(backend, keys.iter()).await?;
        }

        let unread = keys.iter().filter(|key| self.unread_bytes(key).is_some());
        let mut unread: Vec<Bytes> = unread.cloned().collect();
        while !unread.is_empty() {
            let count = self
                .fitting(&unread, batch_bytes)
                .min(self.fitting_collections(backend, &unread));
            let batch: Vec<Bytes> = unread.drain(..count).collect();
            self.read_batch(backend, &batch).await?;
            self.check_memory(backend, is_script || !self.member_results.is_empty())?;
        }
        Ok(())
    }

    /// Returns the longest prefix of `keys` that a script reads in one batch.
    pub(super) fn first_batch<'k>(&self, keys: &'k [Bytes]) -> &'k [Bytes] {
        keys.get(..self.fitting(keys, REDIS_READ_BATCH_BYTES_MAX))
            .unwrap_or(keys)
    }

    /// Returns the length of the longest prefix of `keys` whose unread values total at most `bytes_max`, but at least 1.
    fn fitting(&self, keys: &[Bytes], bytes_max: usize) -> usize {
        let mut bytes = 0;
        let fits = |key: &&Bytes| {
            bytes += self.unread_bytes(key).unwrap_or(0);
            bytes <= bytes_max
        };
        keys.iter().take_while(fits).count().max(1)
    }

    /// Likewise for reads of members, whose size is unknown until they return.
    fn fitting_collections(&self, backend: &KeyspaceClient<'_>, keys: &[Bytes]) -> usize {
        let mut bytes = 0;
        let fits = |key: &&Bytes| {
            let has_members = self
                .fields
                .get(*key)
                .is_some_and(|request| !request.ops.is_empty());
            bytes += usize::from(has_members) * FIELD_READ_BYTES_MAX;
            bytes <= memory_budget(backend.service) / 2
        };
        keys.iter().take_while(fits).count().max(1)
    }

    /// Reads those of `keys` that are not in this read set yet, omitting long values.
    pub(super) async fn read_metadata(
        &mut self,
        backend: &KeyspaceClient<'_>,
        keys: impl Iterator<Item = &Bytes>,
    ) -> Result<(), Reply> {
        let keys: BTreeSet<&Bytes> = keys.filter(|key| !self.contains(key)).collect();
        let keys: Vec<Bytes> = keys.into_iter().cloned().collect();
        self.has_read |= !keys.is_empty();
        let template = self.get_template(backend);
        if template.stamped {
            self.insert_omitting(
                read_keys(backend, &template, &keys, ShardOp::Metadata).await?,
                omitted_length,
            );
            return Ok(());
        }
        // Mirrors return complete values, so read only a few keys at
        // a time to bound memory use.
        for batch in keys.chunks(REDIS_SCRIPT_MEMORY_MAX / VALUE_SIZE_BYTES_MAX) {
            let found = read_keys(backend, &template, batch, |get| {
                ShardOp::Client(Operation::Get(get))
            })
            .await?;
            self.insert_omitting(found, |value| Some(value.len()));
        }
        Ok(())
    }

    /// Returns the options that all reads share.
    fn get_template(&self, backend: &KeyspaceClient<'_>) -> kv::Get {
        let mirror_level = backend.mirror_read_level();
        let tentative_level = (self.mode == ReadMode::Tentative).then(|| kv::ReadLevel {
            kind: kv::read_level::Kind::Eventual.into(),
            ..kv::ReadLevel::default()
        });
        kv::Get {
            stamped: mirror_level.is_none(),
            level: mirror_level.or(tentative_level),
            ..kv::Get::default()
        }
    }

    fn insert_omitting(
        &mut self,
        found: Vec<(Bytes, kv::GetResponse)>,
        omitted_length: fn(&[u8]) -> Option<usize>,
    ) {
        for (key, get) in found {
            let (stored, stamp) = self.unpack(get);
            self.entries
                .insert(key, (stored.omit_content(omitted_length), stamp));
        }
    }

    /// Records the source of `get`, and returns its value and its stamp.
    fn unpack(&mut self, mut get: kv::GetResponse) -> (StoredValue, Bytes) {
        if INJECTED_BUGS.mix_mirror_snapshots.is_on() {
            self.sources.clear();
        }
        if !self.sources.contains(&get.mirror) {
            self.sources.push(get.mirror);
        }

        let stamp = std::mem::take(&mut get.stamp);
        (StoredValue::from_response(get), stamp)
    }
}

/// Reads `keys` concurrently, and returns each key with its response.
async fn read_keys(
    backend: &KeyspaceClient<'_>,
    template: &kv::Get,
    keys: &[Bytes],
    operation: fn(kv::Get) -> ShardOp,
) -> Result<Vec<(Bytes, kv::GetResponse)>, Reply> {
    if keys.is_empty() {
        return Ok(Vec::new());
    }
    let get = |key: &Bytes| operation(get_op(template, key, Some(kv::FieldSelection::default())));
    let gets: Vec<ShardOp> = keys.iter().map(get).collect();
    let results = backend.execute_all(&gets).await;
    keys.iter()
        .zip(results)
        .map(|(key, result)| Ok((key.clone(), into_get(result)?)))
        .collect()
}

/// Reads all fields of a hash that is too large for one value. If they exceed the limits of a page too,
/// reads only the named ones.
async fn read_large_hash(
    backend: &KeyspaceClient<'_>,
    template: &kv::Get,
    key: &Bytes,
    request: &FieldRequest,
) -> Result<kv::GetResponse, Reply> {
    let all = kv::FieldSelection {
        limit: u32::MAX,
        ..kv::FieldSelection::default()
    };
    let mut get = into_get(
        backend
            .execute_one(ShardOp::Client(Operation::Get(get_op(
                template,
                key,
                Some(all),
            ))))
            .await,
    )?;
    let extent = get
        .siblings
        .iter_mut()
        .find_map(|sibling| sibling.map.as_mut()?.extent.take());
    if extent.is_none_or(|extent| extent.next.is_none()) {
        return Ok(get);
    }
    drop(get);
    into_get(
        backend
            .execute_one(ShardOp::Client(Operation::Get(get_op(
                template,
                key,
                Some(by_name(request)),
            ))))
            .await,
    )
}

fn by_name(request: &FieldRequest) -> kv::FieldSelection {
    kv::FieldSelection {
        names: request.names.iter().cloned().collect(),
        ..kv::FieldSelection::default()
    }
}

fn get_op(template: &kv::Get, key: &Bytes, fields: Option<kv::FieldSelection>) -> kv::Get {
    kv::Get {
        key: key.clone(),
        fields,
        ..template.clone()
    }
}

fn into_get(result: OpResult) -> Result<kv::GetResponse, Reply> {
    let WireResponse::Get(get) = result.map_err(|error| errors::from_service(&error))? else {
        return Err(errors::from_service(
            &ApiError::unexpected_response().into_wire(),
        ));
    };
    Ok(get)
}

//! One attempt of an interactive transaction, with consistent reads and buffered writes.
//!
//! Each read returns a *version stamp*, an opaque value that changes when the key does. After each
//! read, one request validates the stamps of the earlier reads, unless the responses already prove
//! consistency (see `read_interval`). One validation is sufficient because an existing key never
//! returns to an earlier stamp. If all earlier reads are still valid after the newest read has
//! returned, they were all valid when it was served.
//!
//! The exception is an absent key that is written, deleted and garbage-collected: it then has its
//! original stamp again. This is harmless for a transaction that writes. A read-only transaction
//! should use a snapshot (`View`) instead.

mod commit;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_proto::kv::v1 as wire;
use wire::operation::Operation;
use wire::outcome::Outcome;

use super::buffered_write::{BufferedWrite, absent_entry};
use super::contention::Contention;
use super::field_changes::FieldChanges;
use super::key_range::KeyRange;
use super::op_id_lookup::EarlierCall;
use super::options::TxnOptions;
use super::read_set::{ReadSet, range_size_bytes, read_conflict_error};
use super::ttl_change::TtlChange;
use super::write_set::WriteSet;
use crate::calls::client::{Client, wrong_result_type};
use crate::collections::{self, MemberOp};
use crate::keys::key_operations::copy_bytes;
use crate::keys::map::Fields;
use crate::reason;
use crate::values::entry::{Entry, Expiry};
use crate::values::error::{Error, ErrorKind};
use crate::values::options::{ScanQuery, WriteLevel};
use crate::values::results::{Versions, parse_scan_response};
use crate::values::sum_bounds;
use crate::values::tokens_and_op_ids::SessionToken;

/// Page size of a transactional scan. It is the maximum that a node allows, because each page adds
/// ranges that the commit must validate.
const PAGE_KEYS: u32 = 1000;

/// An interactive, optimistic transaction, which buffers its writes until the commit.
///
/// Get one from [`Client::txn`] or [`Client::begin`]. Clones refer to the same transaction.
/// Dropping it without a commit has no effect on the data.
#[derive(Clone)]
pub struct Txn {
    client: Client,
    shared: Arc<TxnShared>,
}

struct TxnShared {
    options: TxnOptions,
    deadline: Instant,
    state: Mutex<TxnState>,
}

#[derive(Default)]
struct TxnState {
    reads: ReadSet,
    writes: WriteSet,
    level: WriteLevel,
    contention: Contention,
    earlier: EarlierCall,
    /// The error that every further call returns once the transaction has ended.
    end_error: Option<Error>,
}

impl Txn {
    pub(super) fn new(client: Client, options: TxnOptions, deadline: Instant) -> Self {
        let state = Mutex::default();
        let shared = TxnShared {
            options,
            deadline,
            state,
        };
        Self {
            client,
            shared: Arc::new(shared),
        }
    }

    fn state(&self) -> MutexGuard<'_, TxnState> {
        let state = self.shared.state.lock();
        state.unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the state, or fails if the transaction has ended or exceeded its time limit.
    fn lock_if_active(&self) -> Result<MutexGuard<'_, TxnState>, Error> {
        let state = self.state();
        if let Some(error) = &state.end_error {
            return Err(error.clone());
        }
        if Instant::now() >= self.shared.deadline + self.client.rate_limit_waited() {
            let message = format!(
                "the transaction exceeded its time limit of {:?} and was not committed",
                self.shared.options.duration_max
            );
            let error = Error::new(ErrorKind::Unavailable, reason::TXN_TOO_OLD, message);
            return Err(error.for_retry_of(state.earlier.op_id));
        }
        Ok(state)
    }

    /// Reads a key, taking the transaction's own writes into account. An absent key is not an
    /// error.
    ///
    /// Fails with `CONFLICT` if data that the transaction read earlier has changed.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Versions, Error> {
        let entry = self.read(copy_bytes(key)).await?;
        Ok(entry.versions)
    }

    /// Reads a key like [`Txn::get`], but includes expiry times and map fields.
    pub async fn entry(&self, key: impl AsRef<[u8]>) -> Result<Entry, Error> {
        self.read(copy_bytes(key)).await
    }

    /// Reads all fields of a map, taking the transaction's own writes into account.
    pub async fn fields(&self, key: impl AsRef<[u8]>) -> Result<BTreeMap<Bytes, Bytes>, Error> {
        self.entry(key).await?.fields()
    }

    async fn read(&self, key: Bytes) -> Result<Entry, Error> {
        let is_replaced = self.lock_if_active()?.writes.replaces(&key);
        let stored = if is_replaced {
            absent_entry(key)
        } else {
            self.read_stored(key).await?
        };
        self.state().writes.apply(stored)
    }

    /// Reads a key without the transaction's own writes.
    async fn read_stored(&self, key: Bytes) -> Result<Entry, Error> {
        let known = self.lock_if_active()?.reads.entry(&key).cloned();
        if let Some(entry) = known {
            return Ok(entry);
        }
        let get = self.stamped_get(&key, Vec::new()).await?;
        let entry = Entry::from_wire(key, get);
        self.state()
            .reads
            .record_entries(std::slice::from_ref(&entry));
        Ok(entry)
    }

    /// Reads a key, or evaluates operations on its `members`. Adds the key to the read set, and validates the earlier reads.
    async fn stamped_get(
        &self,
        key: &Bytes,
        members: Vec<MemberOp>,
    ) -> Result<wire::GetResponse, Error> {
        Box::pin(self.check_op_id()).await?;
        let reserved = Box::pin(self.get_in_turn(key)).await?;
        let mut get = if let Some(get) = reserved.filter(|_| members.is_empty()) {
            get
        } else {
            let get = wire::Get {
                key: key.clone(),
                stamped: true,
                members,
                ..wire::Get::default()
            };
            let (Outcome::Get(mut get), via) =
                self.reviewed(self.client.operate_with_node(Operation::Get(get)).await)?
            else {
                return Err(wrong_result_type());
            };
            get.served_by.get_or_insert_with(|| via.as_ref().clone());
            get
        };
        let (stamp, span) = (std::mem::take(&mut get.stamp), get.span.take());
        if stamp.is_empty() {
            return Err(Error::bad_response(
                "invalid response from the node: a read did not return the key's version, which the transaction needs to detect \
                 conflicts",
            ));
        }

        let earlier = {
            let mut state = self.lock_if_active()?;
            state.check_read(&self.shared.options, 1, key.len())?;
            let earlier = state.reads.comparisons();
            let added = state.reads.add_key(key.clone(), stamp, span);
            added.map_err(|conflict| state.end(conflict))?;
            if state.reads.is_proven_consistent() {
                Vec::new()
            } else {
                earlier
            }
        };
        self.validate_reads(earlier).await?;
        Ok(get)
    }

    /// Reads `key` with a reservation, if the previous attempt may have lost because of it.
    async fn get_in_turn(&self, key: &Bytes) -> Result<Option<wire::GetResponse>, Error> {
        let op_id = {
            let contention = &mut self.state().contention;
            if !contention.keys.remove(key) {
                return Ok(None);
            }
            contention.op_id
        };
        let op_id = self.client.op_id_or_fresh(op_id, key).await?;
        let op_id = *self.state().contention.op_id.get_or_insert(op_id);

        let reserved = self
            .client
            .reserve(key.clone(), true, op_id, &SessionToken::default())
            .await;
        Ok(self.reviewed(reserved)?.map(|(get, turn)| {
            self.state().contention.turns.insert(key.clone(), turn);
            get
        }))
    }

    /// Runs an operation on a set, a sorted set or a list, and returns its result. A change is applied at the commit.
    ///
    /// This reads the key, so any concurrent change of the collection causes a conflict. [`Txn::change_members`] does not.
    pub async fn run<T>(
        &self,
        key: impl AsRef<[u8]>,
        operation: collections::Operation<T>,
    ) -> Result<T, Error> {
        let (key, (op, decode)) = (copy_bytes(key), operation.into_parts());
        let mut ops = self.lock_if_active()?.writes.member_ops(&key)?;
        ops.push(op.clone());

        let result = self.stamped_get(&key, ops).await?.results.pop();
        let result = result.ok_or_else(|| {
            Error::bad_response("the node runs a release without sets, sorted sets and lists")
        })?;
        if !result.failure.is_empty() {
            let message = "the operation does not apply to what the key holds";
            return Err(Error::new(ErrorKind::Refused, &result.failure, message));
        }
        if op.is_write() {
            self.write(
                key,
                BufferedWrite::Members(vec![op], wire::Intent::Blind, TtlChange::Keep),
            )?;
        }
        Ok(decode(result))
    }

    /// Buffers a change of a set, a sorted set or a list, whose result the transaction does not need. Concurrent changes
    /// cause no conflict.
    pub fn change_members<T>(
        &self,
        key: impl AsRef<[u8]>,
        operation: collections::Operation<T>,
    ) -> Result<(), Error> {
        let (op, _) = operation.into_parts();
        if !op.is_write() {
            return Err(Error::invalid(
                "the operation changes nothing: use `run` to read a collection",
            ));
        }
        self.write(
            key,
            BufferedWrite::Members(vec![op], wire::Intent::Blind, TtlChange::Keep),
        )
    }

    /// Reads the last `limit` keys of a range in descending order, taking the transaction's own writes into account.
    ///
    /// Only changes from the last returned key on cause a conflict, unless the range has fewer keys.
    pub async fn last_entries(&self, range: &KeyRange, limit: usize) -> Result<Vec<Entry>, Error> {
        let mut wanted = limit;
        while wanted > 0 {
            // This scan only proposes the start of the range, which is then read with stamps.
            let KeyRange { prefix, from, to } = range.clone();
            let mut query = ScanQuery {
                prefix,
                from,
                to,
                keys_only: true,
                ..ScanQuery::default()
            };
            query.read.level = crate::values::options::ReadLevel::Linearizable;
            let keys = self
                .client
                .scan(query)
                .with_descending(true)
                .with_limit(wanted)
                .into_entries();
            let keys: Vec<Entry> = self.reviewed(futures::TryStreamExt::try_collect(keys).await)?;

            let first = keys.get(wanted - 1).map(|entry| entry.key.clone());
            let tail = KeyRange {
                from: first.clone().unwrap_or_else(|| range.from.clone()),
                ..range.clone()
            };
            let entries = self.entries(&tail).await?;
            if entries.len() >= limit || first.is_none() {
                return Ok(entries.into_iter().rev().take(limit).collect());
            }
            wanted = wanted.saturating_mul(2);
        }
        Ok(Vec::new())
    }

    /// Reads all keys of a range in order, taking the transaction's own writes into account.
    ///
    /// The commit fails if a key in the range has been created, deleted or changed since the scan.
    /// The scan itself fails with `CONFLICT` if data that the transaction read earlier has changed.
    pub async fn scan(&self, range: &KeyRange) -> Result<Vec<Versions>, Error> {
        let entries = self.entries(range).await?;
        Ok(entries.into_iter().map(Versions::from).collect())
    }

    /// Reads a range like [`Txn::scan`], but includes expiry times and map fields.
    pub async fn entries(&self, range: &KeyRange) -> Result<Vec<Entry>, Error> {
        drop(self.lock_if_active()?);
        Box::pin(self.check_op_id()).await?;
        let (entries, ranges) = self.reviewed(self.stamped_scan(range).await)?;
        let earlier = {
            let mut state = self.lock_if_active()?;
            let bytes = ranges.iter().map(range_size_bytes).sum();
            state.check_read(&self.shared.options, ranges.len(), bytes)?;
            let has_several_ranges = ranges.len() > 1;
            let mut earlier = state.reads.comparisons();
            state.reads.add_ranges(ranges);
            if has_several_ranges {
                // The shards and pages of this scan were read at different times, so its own ranges
                // must be validated too.
                earlier = state.reads.comparisons();
            }
            earlier
        };
        self.validate_reads(earlier).await?;
        let mut state = self.state();
        state.reads.record_entries(&entries);
        state.writes.merge_into_scan(entries, range)
    }

    async fn stamped_scan(
        &self,
        range: &KeyRange,
    ) -> Result<(Vec<Entry>, Vec<wire::RangeStamp>), Error> {
        let mut scan = wire::Scan {
            prefix: range.prefix.clone(),
            from: range.from.clone(),
            to: range.to.clone(),
            limit: PAGE_KEYS,
            stamped: true,
            ..wire::Scan::default()
        };
        let (mut entries, mut ranges) = (Vec::new(), Vec::new());
        loop {
            let mut response = self
                .client
                .scan_page(Operation::Scan(scan.clone()), None)
                .await?;
            ranges.append(&mut response.range_stamps);
            let (page, next) = parse_scan_response(response);
            entries.extend(page);
            if next.is_empty() {
                return Ok((entries, ranges));
            }
            if next == scan.page_token {
                return Err(Error::bad_response(
                    "invalid response from the node: the scan returned the same page token twice",
                ));
            }
            // Fail as soon as the scan exceeds the transaction's limits, instead of after its last
            // page.
            self.lock_if_active()?
                .check_read(&self.shared.options, ranges.len(), 0)?;
            scan.page_token = next;
        }
    }

    /// Buffers a put, which is applied at the commit. It removes the TTL of the key.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), Error> {
        self.write(
            key,
            BufferedWrite::Put(copy_bytes(value), TtlChange::Remove),
        )
    }

    /// Buffers a put of a value that expires `ttl` after the commit.
    pub fn put_for(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<(), Error> {
        self.write(
            key,
            BufferedWrite::Put(copy_bytes(value), TtlChange::After(ttl)),
        )
    }

    /// Buffers a put that keeps the expiry time of the key. The commit reads the key, unless the transaction already has.
    pub fn put_keeping_ttl(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<(), Error> {
        self.write(key, BufferedWrite::Put(copy_bytes(value), TtlChange::Keep))
    }

    /// Buffers an increment of a counter, which is applied at the commit. The counter keeps its TTL.
    ///
    /// Unless the transaction also reads the key, concurrent increments do not cause a conflict.
    pub fn add(&self, key: impl AsRef<[u8]>, by: i64) -> Result<(), Error> {
        self.write(key, BufferedWrite::Add(by, TtlChange::Keep))
    }

    /// Like [`Txn::add`], but the commit fails with `OUT_OF_BOUNDS`, without effect, unless the sum lies within `bounds`; see
    /// [`Client::add_within`]. The transaction cannot change the counter a second time.
    pub fn add_within(
        &self,
        key: impl AsRef<[u8]>,
        by: i64,
        bounds: impl std::ops::RangeBounds<i64>,
    ) -> Result<(), Error> {
        let bounds = Some(sum_bounds::to_wire(None, &bounds))
            .filter(|bounds| !sum_bounds::is_unbounded(bounds));
        self.write_within(
            key,
            BufferedWrite::Add(by, TtlChange::Keep),
            Vec::from_iter(bounds),
        )
    }

    /// Buffers changes to fields of a map. The map keeps its other fields and its TTL.
    pub fn change_fields(&self, key: impl AsRef<[u8]>, fields: Fields) -> Result<(), Error> {
        if fields.changes.is_empty() {
            return Err(Error::invalid(
                "a map update must specify at least one field",
            ));
        }
        let ttl = fields
            .expires_at_ms
            .map_or(TtlChange::Keep, |at_ms| TtlChange::At(Expiry::at(at_ms)));
        self.write_within(
            key,
            BufferedWrite::Fields(FieldChanges(fields.changes), ttl),
            fields.bounds,
        )
    }

    /// Buffers a change of the key's TTL, or its removal if `ttl` is `None`.
    ///
    /// The commit fails with `KEY_NOT_FOUND` if the key is absent and the transaction does not create it.
    pub fn expire(&self, key: impl AsRef<[u8]>, ttl: Option<Duration>) -> Result<(), Error> {
        self.write(key, BufferedWrite::Expire(TtlChange::replacing(ttl)))
    }

    /// Buffers a delete, which is applied at the commit.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<(), Error> {
        self.write(key, BufferedWrite::Delete)
    }

    fn write(&self, key: impl AsRef<[u8]>, write: BufferedWrite) -> Result<(), Error> {
        self.write_within(key, write, Vec::new())
    }

    fn write_within(
        &self,
        key: impl AsRef<[u8]>,
        write: BufferedWrite,
        bounds: Vec<wire::Bounds>,
    ) -> Result<(), Error> {
        let key = copy_bytes(key);
        if key.is_empty() {
            return Err(Error::invalid("the key must not be empty"));
        }
        let mut state = self.lock_if_active()?;
        state.writes.check_bounds(&key, &write, &bounds)?;
        let write = state.writes.combine(&key, write)?;
        let (keys, bytes) = state.writes.size_with(&key, &write);
        let operations = state.reads.len() + keys;
        let bytes = state.reads.size_bytes() + bytes;
        self.shared.options.check(operations, bytes)?;
        state.writes.add_bounds(&key, bounds);
        state.writes.set(key, write);
        Ok(())
    }

    /// Validates earlier reads, and ends the transaction with `CONFLICT` if any of them has
    /// changed.
    async fn validate_reads(&self, earlier: Vec<wire::Compare>) -> Result<(), Error> {
        if earlier.is_empty() {
            return Ok(());
        }
        let validate = Operation::Validate(wire::Validate { compare: earlier });
        let Outcome::Validate(response) = self.reviewed(self.client.operate(validate).await)?
        else {
            return Err(wrong_result_type());
        };
        if response.holds {
            return Ok(());
        }
        self.state().end(read_conflict_error());
        Err(read_conflict_error())
    }
}

impl TxnState {
    /// Ends the transaction with an error. If it has already ended, the earlier error is kept and
    /// returned.
    fn end(&mut self, error: Error) -> Error {
        self.contention.end_turns(false);
        self.end_error.get_or_insert(error).clone()
    }

    /// Rejects a read that would make the transaction exceed its size limits.
    fn check_read(
        &self,
        options: &TxnOptions,
        extra_operations: usize,
        bytes: usize,
    ) -> Result<(), Error> {
        let operations = self.reads.len() + self.writes.len() + extra_operations;
        let bytes = self.reads.size_bytes() + self.writes.size_bytes() + bytes;
        options.check(operations, bytes)
    }
}

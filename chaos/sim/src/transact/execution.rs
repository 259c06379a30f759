//! The client-side state machine of one transaction. It produces the next request and processes the
//! responses.
//!
//! An interactive transaction reads one key at a time. After each read except the first, it
//! validates that its earlier reads are still current, so that all of its reads are consistent with
//! one point in time. All reads are validated again when it commits.
//!
//! Some transactions read *tentatively*, as the Redis front end does: from any replica, with one validation at the end.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use meridian_causal::{Content, OpId, SiblingSet};
use meridian_core::Error;
use meridian_core::api::request::{
    LocalRequest, Query, Read, ReadLevel, ReadResult, Request, Response, ScanFilter, Write,
};
use meridian_core::api::transaction::{
    ActionResult, KeyChangeIndex, Transaction, TransactionAction, TransactionComparison, ViewHandle,
};
use meridian_core::api::write::WriteIntent;
use meridian_core::error::EffectStatus;
use meridian_core::ids::{KeyspaceId, ShardId};

use super::program::{self, TxnProgram, TxnReadMode};
use super::read_stamps::{self, ShardLogIds, UnchangedLogRange};
use super::value_encoding;
use crate::client::should_retry;
use crate::serializability::OperationStatus;

/// The next step that the client must take for a transaction.
#[derive(Clone, Debug, PartialEq)]
pub enum NextTxnStep {
    /// Send this request.
    Send(Box<Request>),
    /// Send the same request again after a pause.
    Retry,
    /// The transaction has finished with this status.
    Done(OperationStatus),
}

/// The result of reading one key in a transaction.
#[derive(Clone, Debug, PartialEq)]
pub struct TxnRead {
    /// The key that was read.
    pub key: Bytes,
    /// The versions that the key had.
    pub set: SiblingSet,
    stamp: KeyChangeIndex,
    span: Option<UnchangedLogRange>,
}

impl TxnRead {
    /// Creates the result of a read that returned no stamp (the log index of the key's last change,
    /// which is used to validate the read at commit).
    pub(crate) fn unstamped(key: Bytes, set: SiblingSet) -> Self {
        Self {
            key,
            set,
            stamp: None,
            span: None,
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
enum PendingRead {
    Key(Bytes),
    Range(ShardId, Bytes, Bytes),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TxnPhase {
    Opening,
    Reading,
    Validating,
    Committing,
}

/// The state of one transaction in progress.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct TxnExecution {
    /// The operations that the transaction is to perform.
    pub program: TxnProgram,
    /// The results of the transaction's reads, in order.
    pub reads: Vec<TxnRead>,
    /// Whether all conditions (comparisons) of the transaction held. This is known once the
    /// transaction has finished.
    pub succeeded: bool,
    /// Whether the commit was a retry of an attempt that had already taken effect, and returned the
    /// reads of that attempt.
    pub has_stored_reads: bool,
    ranges: Vec<TransactionComparison>,
    pending_reads: VecDeque<PendingRead>,
    validations: VecDeque<(ShardId, Vec<TransactionComparison>)>,
    phase: TxnPhase,
    /// Whether the reads may be stale, so that only a successful transaction can rely on them.
    is_tentative: bool,
    has_final_validation: bool,
    request: Option<Request>,
    /// The view that the transaction reads from, if any. It must be closed at the end.
    pub view: Option<ViewHandle>,
    shards: u16,
    key_zone: usize,
    op_id: OpId,
    may_have_effect: bool,
    /// The keyspace that the last request was sent to.
    sent_to: Option<KeyspaceId>,
    newest: Option<KeyspaceId>,
    /// The oldest keyspace in which an attempt before the last one may have taken effect. A retry
    /// can reach another keyspace, because a change of the replication policy replaces the keyspace
    /// with a new one.
    oldest_in_doubt: Option<KeyspaceId>,
    /// The ids of the shards' Raft logs in the keyspace `sent_to`, according to the node that
    /// received the request.
    logs: ShardLogIds,
    /// The time after which no new attempt is started.
    pub give_up_at: u64,
}

impl TxnExecution {
    /// Creates a transaction that has not sent any request.
    pub fn new(
        program: TxnProgram,
        key_zone: usize,
        shards: u16,
        op_id: OpId,
        give_up_at: u64,
    ) -> Self {
        let mut pending_reads: VecDeque<PendingRead> = program
            .read_keys(key_zone)
            .into_iter()
            .map(PendingRead::Key)
            .collect();
        if let Some(prefix) = program.scan_prefix(key_zone) {
            let mut end = prefix.to_vec();
            if let Some(last) = end.last_mut() {
                *last += 1;
            }
            let end = Bytes::from(end);
            pending_reads.extend(
                (0..shards)
                    .map(|shard| PendingRead::Range(ShardId(shard), prefix.clone(), end.clone())),
            );
        }
        let phase = match program.read_mode() {
            TxnReadMode::View => TxnPhase::Opening,
            TxnReadMode::Interactive if !pending_reads.is_empty() => TxnPhase::Reading,
            TxnReadMode::Interactive | TxnReadMode::OneShot => TxnPhase::Committing,
        };
        Self {
            is_tentative: phase == TxnPhase::Reading
                && op_id.id.is_multiple_of(3)
                && program.scan_prefix(key_zone).is_none(),
            has_final_validation: false,
            program,
            reads: Vec::new(),
            succeeded: false,
            has_stored_reads: false,
            ranges: Vec::new(),
            pending_reads,
            validations: VecDeque::new(),
            phase,
            request: None,
            view: None,
            shards,
            key_zone,
            op_id,
            may_have_effect: false,
            sent_to: None,
            newest: None,
            oldest_in_doubt: None,
            logs: ShardLogIds::default(),
            give_up_at,
        }
    }

    /// Removes and returns the reads that an application would have seen, if the transaction ends with `status`.
    pub fn take_reads(&mut self, status: OperationStatus) -> Vec<TxnRead> {
        let mut reads = std::mem::take(&mut self.reads);
        reads.retain(|_| !self.is_tentative || status == OperationStatus::Ok);
        reads
    }

    /// Returns the current request, and builds the next one if there is none.
    pub fn request(&mut self) -> Option<Request> {
        if self.request.is_none() {
            self.request = self.next_request();
        }
        self.request.clone()
    }

    fn next_request(&mut self) -> Option<Request> {
        match self.phase {
            TxnPhase::Opening => Some(Request::Local(LocalRequest::ViewOpen {
                keyspace: KeyspaceId::DEFAULT,
            })),
            TxnPhase::Reading => self.read_request(),
            TxnPhase::Validating => self.validations.front().map(|(shard, compare)| {
                build_read(
                    ReadLevel::Linearizable,
                    Query::Validate {
                        shard: *shard,
                        compare: compare.clone(),
                    },
                )
            }),
            TxnPhase::Committing => self.commit_request(),
        }
    }

    fn read_request(&self) -> Option<Request> {
        let pending = self.pending_reads.front()?;
        let level = |shard: ShardId| match &self.view {
            Some(view) => ReadLevel::View {
                id: view.id,
                node: view
                    .pins
                    .get(usize::from(shard.0))
                    .copied()
                    .unwrap_or_default(),
            },
            None if self.is_tentative => ReadLevel::Eventual,
            None => ReadLevel::Linearizable,
        };
        let view = self.view.is_some();
        Some(match pending {
            PendingRead::Key(key) => {
                let level = level(program::shard(key, self.shards));
                let key = key.clone();
                build_read(
                    level,
                    if view {
                        Query::Get { key }
                    } else {
                        Query::StampedGet { key }
                    },
                )
            }
            PendingRead::Range(shard, from, to) => {
                let (from, to) = (from.clone(), Some(to.clone()));
                let query = if view {
                    Query::Scan {
                        shard: *shard,
                        from,
                        to,
                        limit: 100,
                        filter: ScanFilter::Live,
                        keys_only: false,
                    }
                } else {
                    Query::Range {
                        shard: *shard,
                        from,
                        to,
                        limit: 100,
                    }
                };
                build_read(level(*shard), query)
            }
        })
    }

    /// Returns the keyspace that the last request was sent to, if the transaction may have taken
    /// effect by now.
    pub fn in_doubt_at(&self) -> Option<KeyspaceId> {
        self.sent_to.filter(|_| self.may_have_effect)
    }

    /// Returns whether the transaction is still reading, and has planned its reads for another shard
    /// count. A real client does not address shards: one node reads all of them for each page.
    pub fn reads_other_shards(&self, shards: u16) -> bool {
        self.phase != TxnPhase::Committing && self.shards != shards
    }

    /// Records that a request is about to be sent to `keyspace`, whose shards have the Raft logs
    /// identified by `logs`.
    pub fn record_target(&mut self, keyspace: KeyspaceId, logs: ShardLogIds) {
        self.oldest_in_doubt = self
            .oldest_in_doubt
            .into_iter()
            .chain(self.in_doubt_at())
            .min();
        self.logs = logs;
        self.sent_to = Some(keyspace);
        self.newest = self.newest.max(self.sent_to);
    }

    /// Returns the oldest keyspace in which the transaction may have taken effect, and the newest
    /// keyspace that it was sent to. They can differ because a change of the replication policy
    /// replaces the keyspace with a new one.
    pub fn keyspaces(&self) -> (KeyspaceId, KeyspaceId) {
        let oldest = self.oldest_in_doubt.into_iter().chain(self.sent_to).min();
        (oldest.unwrap_or_default(), self.newest.unwrap_or_default())
    }

    /// Handles the response to the current request.
    pub fn on_response(&mut self, now: u64, result: Result<Response, Error>) -> NextTxnStep {
        match result {
            Ok(response) => self.on_success(response),
            Err(error) => self.on_error(now, &error),
        }
    }

    /// Handles a timeout of the current request.
    pub fn on_timeout(&mut self, now: u64) -> NextTxnStep {
        self.may_have_effect |= self.phase == TxnPhase::Committing && !self.program.is_read_only();
        if now < self.give_up_at && self.can_retry() {
            NextTxnStep::Retry
        } else {
            self.give_up()
        }
    }

    /// Returns whether the current request may be sent again after a timeout. If it opened a view
    /// and only the response was lost, the client simply requests a new view.
    fn can_retry(&self) -> bool {
        match self.phase {
            TxnPhase::Opening | TxnPhase::Reading | TxnPhase::Validating => true,
            TxnPhase::Committing => self.op_id.id != 0,
        }
    }

    fn give_up(&self) -> NextTxnStep {
        NextTxnStep::Done(if self.may_have_effect {
            OperationStatus::Info
        } else {
            OperationStatus::Fail
        })
    }

    fn on_error(&mut self, now: u64, error: &Error) -> NextTxnStep {
        let is_committing = self.phase == TxnPhase::Committing && !self.program.is_read_only();
        self.may_have_effect |= is_committing && error.effect() != EffectStatus::None;
        if should_retry(error) && now < self.give_up_at {
            return NextTxnStep::Retry;
        }
        self.give_up()
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "no step of a transaction gets another response"
    )]
    fn on_success(&mut self, response: Response) -> NextTxnStep {
        self.request = None;
        match response {
            Response::ViewOpened(view) => {
                self.view = Some(view);
                self.phase = TxnPhase::Reading;
                self.advance()
            }
            Response::Read(ReadResult::Validated(true)) => {
                self.validations.pop_front();
                self.advance()
            }
            Response::Read(ReadResult::Validated(false)) => {
                NextTxnStep::Done(OperationStatus::Fail)
            }
            Response::Read(read) => self.on_read_result(read),
            Response::Written(_) => {
                self.succeeded = true;
                NextTxnStep::Done(OperationStatus::Ok)
            }
            Response::Transacted(transacted) => {
                self.succeeded = transacted.succeeded;
                self.has_stored_reads = transacted.repeated && !transacted.results.is_empty();
                let keys = self.result_keys();
                for (key, result) in keys.into_iter().zip(transacted.results) {
                    if let ActionResult::Read(set) = result {
                        self.reads.push(TxnRead::unstamped(key, set));
                    }
                }
                NextTxnStep::Done(OperationStatus::Ok)
            }
            _ => NextTxnStep::Done(OperationStatus::Info),
        }
    }

    fn on_read_result(&mut self, result: ReadResult) -> NextTxnStep {
        let is_one_shot = self.phase == TxnPhase::Committing;
        let key = match self.pending_reads.pop_front() {
            Some(PendingRead::Key(key)) => key,
            Some(PendingRead::Range(..)) | None => Bytes::new(),
        };
        let validations = self.build_validations();
        match result {
            ReadResult::Key(set) => self.reads.push(TxnRead::unstamped(key, set)),
            ReadResult::StampedKey {
                set,
                stamp,
                unchanged_through: held_through,
            } => {
                let shard = program::shard(&key, self.shards);
                self.reads.push(TxnRead {
                    key,
                    set,
                    stamp: self.logs.mask_key(shard, stamp),
                    span: self.logs.span(shard, stamp, held_through),
                });
            }
            ReadResult::Page { keys, .. } => self.record_reads(keys),
            ReadResult::Range {
                keys, end, stamp, ..
            } => {
                let shard = ShardId(u16::try_from(self.ranges.len()).unwrap_or(0));
                let from = self.program.scan_prefix(self.key_zone).unwrap_or_default();
                self.ranges.push(TransactionComparison::RangeUnchanged {
                    shard,
                    from,
                    to: end,
                    stamp: self.logs.mask_range(shard, stamp),
                });
                self.record_reads(keys);
            }
            ReadResult::Digest(_)
            | ReadResult::DigestPage(..)
            | ReadResult::Count(_)
            | ReadResult::Invalidation(_)
            | ReadResult::Changes(_)
            | ReadResult::Validated(_)
            | ReadResult::Leases(_)
            | ReadResult::LeasePage(_)
            | ReadResult::BackupDelta(_)
            | ReadResult::RecoveredWrites { .. }
            | ReadResult::Annotated(_)
            | ReadResult::Mirrored(..) => {}
        }
        if is_one_shot {
            return NextTxnStep::Done(OperationStatus::Ok);
        }
        let is_validated = self.view.is_none() && !self.is_tentative;
        if is_validated && !validations.is_empty() && !self.has_consistent_reads() {
            self.validations = validations;
            self.phase = TxnPhase::Validating;
        }
        self.advance()
    }

    fn record_reads(&mut self, keys: Vec<(Bytes, SiblingSet)>) {
        let reads = keys
            .into_iter()
            .map(|(key, set)| TxnRead::unstamped(key, set));
        self.reads.extend(reads);
    }

    /// Returns whether the responses alone prove that all reads are consistent with one point in
    /// time. This holds if the intervals in which the keys did not change belong to one shard's log
    /// and have an index in common.
    fn has_consistent_reads(&self) -> bool {
        let spans: Vec<_> = self.reads.iter().map(|read| read.span).collect();
        self.ranges.is_empty() && read_stamps::spans_overlap(&spans)
    }

    /// Returns the comparisons that validate the reads so far, grouped by shard.
    fn build_validations(&self) -> VecDeque<(ShardId, Vec<TransactionComparison>)> {
        let mut by_shard: BTreeMap<ShardId, Vec<TransactionComparison>> = BTreeMap::new();
        for compare in self.compares() {
            let shard = compare.shard(|key| program::shard(key, self.shards));
            by_shard.entry(shard).or_default().push(compare);
        }
        by_shard.into_iter().collect()
    }

    fn compares(&self) -> Vec<TransactionComparison> {
        if !self.ranges.is_empty() {
            return self.ranges.clone();
        }
        self.reads
            .iter()
            .map(|read| TransactionComparison::Unchanged {
                key: read.key.clone(),
                stamp: read.stamp,
            })
            .collect()
    }

    fn advance(&mut self) -> NextTxnStep {
        if self.phase == TxnPhase::Validating && self.validations.is_empty() {
            self.phase = TxnPhase::Reading;
        }
        if self.phase == TxnPhase::Reading && self.pending_reads.is_empty() {
            self.succeeded = true;
            if self.program.is_read_only() {
                return self.finish_without_writes();
            }
            self.phase = TxnPhase::Committing;
        }
        match self.request() {
            Some(request) => NextTxnStep::Send(Box::new(request)),
            // The transaction has nothing to write.
            None => self.finish_without_writes(),
        }
    }

    fn finish_without_writes(&mut self) -> NextTxnStep {
        if !self.is_tentative || std::mem::replace(&mut self.has_final_validation, true) {
            return NextTxnStep::Done(OperationStatus::Ok);
        }

        (self.validations, self.phase) = (self.build_validations(), TxnPhase::Validating);
        self.advance()
    }

    fn commit_request(&mut self) -> Option<Request> {
        match (&self.program, self.program.read_mode()) {
            (TxnProgram::Registers(TxnReadMode::OneShot, steps), _) if steps.len() == 1 => {
                let step = steps.first()?;
                let key = program::register_key(self.key_zone, step.key);
                return Some(match step.write {
                    None => build_read(ReadLevel::Linearizable, Query::Get { key }),
                    Some(value) => self.plain_write(key, value),
                });
            }
            (TxnProgram::ForkWrite { group, key }, _) => {
                return Some(self.plain_write(program::fork_key(self.key_zone, *group, *key), 1));
            }
            (_, _) => {}
        }
        let (compare, then, otherwise) = self.commit_branches()?;
        Some(Request::from(Transaction {
            keyspace: KeyspaceId::DEFAULT,
            op_id: self.op_id,
            compare,
            then,
            otherwise,
        }))
    }

    fn plain_write(&self, key: Bytes, value: u64) -> Request {
        Request::from(Write {
            keyspace: KeyspaceId::DEFAULT,
            key,
            content: Content::Value(value_encoding::encode_number(value)),
            intent: WriteIntent::Overwrite,
            op_id: self.op_id,
            expires_at_ms: None,
        })
    }

    fn commit_branches(
        &self,
    ) -> Option<(
        Vec<TransactionComparison>,
        Vec<TransactionAction>,
        Vec<TransactionAction>,
    )> {
        if let TxnProgram::Swap {
            key,
            expected,
            other,
            writes: [first, second],
        } = self.program
        {
            let key = program::register_key(self.key_zone, key);
            let other = program::register_key(self.key_zone, other);
            let compare = TransactionComparison::Value {
                key: key.clone(),
                value: value_encoding::encode_number(expected),
            };
            let get = |key: &Bytes| TransactionAction::Get { key: key.clone() };
            let put = |key: &Bytes, value| write_action(key, value_encoding::encode_number(value));
            return Some((
                vec![compare],
                vec![put(&key, first), put(&other, second)],
                vec![get(&key), get(&other)],
            ));
        }
        if let TxnProgram::Registers(TxnReadMode::OneShot, steps) = &self.program {
            let actions = steps.iter().map(|step| {
                let key = program::register_key(self.key_zone, step.key);
                match step.write {
                    None => TransactionAction::Get { key },
                    Some(value) => write_action(&key, value_encoding::encode_number(value)),
                }
            });
            return Some((Vec::new(), actions.collect(), Vec::new()));
        }
        let writes = value_encoding::build_writes(&self.program, self.key_zone, &self.reads)?;
        Some((self.compares(), writes, Vec::new()))
    }

    /// Returns the keys of the actions that the commit executed, in the order of their results.
    /// These are the `then` actions if the transaction's conditions held, and the `otherwise`
    /// actions if not.
    fn result_keys(&self) -> Vec<Bytes> {
        let Some((_, then, otherwise)) = self.commit_branches() else {
            return Vec::new();
        };
        let branch = if self.succeeded { then } else { otherwise };
        branch.iter().map(|action| action.key().clone()).collect()
    }
}

/// Returns a write action for a transaction. It overwrites any existing version, because the
/// transaction's reads are validated separately.
pub fn write_action(key: &Bytes, value: Bytes) -> TransactionAction {
    TransactionAction::Write {
        key: key.clone(),
        content: Content::Value(value),
        intent: WriteIntent::Overwrite,
        expires_at_ms: None,
    }
}

fn build_read(level: ReadLevel, query: Query) -> Request {
    Request::from(Read {
        keyspace: KeyspaceId::DEFAULT,
        level,
        query,
        session: None,
    })
}

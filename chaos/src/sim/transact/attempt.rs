//! The client-side state machine of one transaction. It produces the next request and processes the
//! responses.
//!
//! An interactive transaction reads one key at a time. After each read except the first, it
//! validates that its earlier reads are still current, so that all of its reads are consistent with
//! one point in time. All reads are validated again when it commits.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use meridian_causal::{Content, OpId, SiblingSet};
use meridian_core::Error;
use meridian_core::api::request::{
    Answer, Filter, Query, Read, ReadLevel, Request, Response, Write,
};
use meridian_core::api::transaction::{
    Action, ActionResult, Compare, OpenView, Stamp, Transaction,
};
use meridian_core::api::write::WriteIntent;
use meridian_core::error::EffectOf;
use meridian_core::ids::{KeyspaceId, ShardId};

use super::program::{self, How, Program};
use super::stamped::{self, HeldSpan, Logs};
use super::values;
use crate::serial::Status;
use crate::sim::client::may_be_tried_again;

/// The next step that the client must take for a transaction.
#[derive(Clone, Debug, PartialEq)]
pub enum Next {
    /// Send this request.
    Send(Box<Request>),
    /// Send the same request again after a pause.
    Again,
    /// The transaction has finished with this status.
    Done(Status),
}

/// The result of reading one key in a transaction.
#[derive(Clone, Debug, PartialEq)]
pub struct Found {
    /// The key that was read.
    pub key: Bytes,
    /// The versions that the key had.
    pub set: SiblingSet,
    stamp: Stamp,
    span: Option<HeldSpan>,
}

impl Found {
    /// Creates the result of a read that returned no stamp.
    pub(crate) fn plain(key: Bytes, set: SiblingSet) -> Self {
        Self {
            key,
            set,
            stamp: None,
            span: None,
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
enum Want {
    Key(Bytes),
    Range(ShardId, Bytes, Bytes),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Opening,
    Reading,
    Checking,
    Committing,
}

/// The state of one transaction in progress.
#[derive(Clone, Debug)]
pub struct Attempt {
    /// The program that the transaction runs.
    pub program: Program,
    /// The results of its reads, in order.
    pub found: Vec<Found>,
    /// Whether all comparisons held. This is known once the transaction has finished.
    pub succeeded: bool,
    /// Whether the commit was a retry of an attempt that had already taken effect. The results of
    /// reads inside the commit request are then unknown.
    pub repeated: bool,
    ranges: Vec<Compare>,
    wants: VecDeque<Want>,
    checks: VecDeque<(ShardId, Vec<Compare>)>,
    phase: Phase,
    request: Option<Request>,
    /// The view that the transaction reads from. It must be closed at the end.
    pub view: Option<OpenView>,
    shards: u16,
    zone: usize,
    op_id: OpId,
    may_have_effect: bool,
    /// The keyspace that the last request was sent to.
    sent_to: Option<KeyspaceId>,
    newest: Option<KeyspaceId>,
    /// The oldest keyspace that a request was sent to without a definite outcome, not counting the
    /// last attempt.
    oldest_in_doubt: Option<KeyspaceId>,
    /// The logs of the keyspace `sent_to`, according to the node that received the request.
    logs: Logs,
    /// The time after which no new attempt is started.
    pub give_up_at: u64,
}

impl Attempt {
    /// Creates a transaction that has not sent any request.
    pub fn new(program: Program, zone: usize, shards: u16, op_id: OpId, give_up_at: u64) -> Self {
        let mut wants: VecDeque<Want> = program.reads(zone).into_iter().map(Want::Key).collect();
        if let Some(prefix) = program.scans(zone) {
            let mut end = prefix.to_vec();
            if let Some(last) = end.last_mut() {
                *last += 1;
            }
            let end = Bytes::from(end);
            wants.extend(
                (0..shards).map(|shard| Want::Range(ShardId(shard), prefix.clone(), end.clone())),
            );
        }
        let phase = match program.how() {
            How::View => Phase::Opening,
            How::Interactive if !wants.is_empty() => Phase::Reading,
            How::Interactive | How::OneShot => Phase::Committing,
        };
        Self {
            program,
            found: Vec::new(),
            succeeded: false,
            repeated: false,
            ranges: Vec::new(),
            wants,
            checks: VecDeque::new(),
            phase,
            request: None,
            view: None,
            shards,
            zone,
            op_id,
            may_have_effect: false,
            sent_to: None,
            newest: None,
            oldest_in_doubt: None,
            logs: Logs::default(),
            give_up_at,
        }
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
            Phase::Opening => Some(Request::ViewOpen {
                keyspace: KeyspaceId::DEFAULT,
            }),
            Phase::Reading => self.read_request(),
            Phase::Checking => self.checks.front().map(|(shard, compare)| {
                read(
                    ReadLevel::Linearizable,
                    Query::Validate {
                        shard: *shard,
                        compare: compare.clone(),
                    },
                )
            }),
            Phase::Committing => self.commit_request(),
        }
    }

    fn read_request(&self) -> Option<Request> {
        let want = self.wants.front()?;
        let level = |shard: ShardId| match &self.view {
            Some(view) => ReadLevel::View {
                id: view.id,
                node: view
                    .pins
                    .get(usize::from(shard.0))
                    .copied()
                    .unwrap_or_default(),
            },
            None => ReadLevel::Linearizable,
        };
        let view = self.view.is_some();
        Some(match want {
            Want::Key(key) => {
                let level = level(program::shard(key, self.shards));
                let key = key.clone();
                read(
                    level,
                    if view {
                        Query::Get { key }
                    } else {
                        Query::Examine { key }
                    },
                )
            }
            Want::Range(shard, from, to) => {
                let (from, to) = (from.clone(), Some(to.clone()));
                let query = if view {
                    Query::Scan {
                        shard: *shard,
                        from,
                        to,
                        limit: 100,
                        filter: Filter::Live,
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
                read(level(*shard), query)
            }
        })
    }

    /// Returns the keyspace that the last request was sent to, if the transaction may have taken
    /// effect by now.
    pub fn in_doubt_at(&self) -> Option<KeyspaceId> {
        self.sent_to.filter(|_| self.may_have_effect)
    }

    /// Returns the keyspace in which the transaction's op id may have committed. A read-only
    /// transaction has no effect, but it also commits.
    pub fn may_have_committed_at(&self) -> Option<KeyspaceId> {
        let is_committing_read = self.phase == Phase::Committing && self.program.is_read();
        self.sent_to
            .filter(|_| self.may_have_effect || is_committing_read)
    }

    /// Records that a request is about to be sent to `keyspace`, whose shards have the given logs.
    pub fn goes_to(&mut self, keyspace: KeyspaceId, logs: Logs) {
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
    /// keyspace that it was sent to.
    pub fn keyspaces(&self) -> (KeyspaceId, KeyspaceId) {
        let oldest = self.oldest_in_doubt.into_iter().chain(self.sent_to).min();
        (oldest.unwrap_or_default(), self.newest.unwrap_or_default())
    }

    /// Handles the response to the current request.
    pub fn take(&mut self, now: u64, result: Result<Response, Error>) -> Next {
        match result {
            Ok(response) => self.answered(response),
            Err(error) => self.failed(now, &error),
        }
    }

    /// Handles a timeout of the current request.
    pub fn silence(&mut self, now: u64) -> Next {
        self.may_have_effect |= self.phase == Phase::Committing && !self.program.is_read();
        if now < self.give_up_at && self.may_ask_again() {
            Next::Again
        } else {
            self.over()
        }
    }

    /// Returns whether the current request may be sent again after a timeout. A view may have been
    /// opened although the response was lost. In that case the client simply requests a new view.
    fn may_ask_again(&self) -> bool {
        match self.phase {
            Phase::Opening | Phase::Reading | Phase::Checking => true,
            Phase::Committing => self.op_id.id != 0,
        }
    }

    fn over(&self) -> Next {
        Next::Done(if self.may_have_effect {
            Status::Info
        } else {
            Status::Fail
        })
    }

    fn failed(&mut self, now: u64, error: &Error) -> Next {
        let committing = self.phase == Phase::Committing && !self.program.is_read();
        self.may_have_effect |= committing && error.effect() != EffectOf::None;
        if may_be_tried_again(error) && now < self.give_up_at {
            return Next::Again;
        }
        self.over()
    }

    fn answered(&mut self, response: Response) -> Next {
        self.request = None;
        match response {
            Response::ViewOpened(view) => {
                self.view = Some(view);
                self.phase = Phase::Reading;
                self.go_on()
            }
            Response::Read(Answer::Holds(true)) => {
                self.checks.pop_front();
                self.go_on()
            }
            Response::Read(Answer::Holds(false)) => Next::Done(Status::Fail),
            Response::Read(answer) => self.took(answer),
            Response::Written(_) => {
                self.succeeded = true;
                Next::Done(Status::Ok)
            }
            Response::Transacted(transacted) => {
                self.succeeded = transacted.succeeded;
                self.repeated = transacted.repeated;
                let keys = self.result_keys();
                for (key, result) in keys.into_iter().zip(transacted.results) {
                    if let ActionResult::Got(set) = result {
                        self.found.push(Found::plain(key, set));
                    }
                }
                Next::Done(Status::Ok)
            }
            Response::KeyspaceCreated(_)
            | Response::NodeChanged(_)
            | Response::ZoneAdded(_)
            | Response::UsersChanged(_)
            | Response::KeyspaceDeleted(_)
            | Response::KeyspaceAltered { .. }
            | Response::Lag(_)
            | Response::Groups(_)
            | Response::Backup(_)
            | Response::Copies(_)
            | Response::ViewClosed
            | Response::LeaseHeld(_)
            | Response::LeaseEnded
            | Response::Mirror(_)
            | Response::MirrorShown(_)
            | Response::Counted(..)
            | Response::LeasesFreed(_)
            | Response::Inner(_) => Next::Done(Status::Info),
        }
    }

    fn took(&mut self, answer: Answer) -> Next {
        let plain = self.phase == Phase::Committing;
        let key = match self.wants.pop_front() {
            Some(Want::Key(key)) => key,
            Some(Want::Range(..)) | None => Bytes::new(),
        };
        let checks = self.checks_of_earlier();
        match answer {
            Answer::Key(set) => self.found.push(Found::plain(key, set)),
            Answer::Examined {
                set,
                stamp,
                held_through,
            } => {
                let shard = program::shard(&key, self.shards);
                self.found.push(Found {
                    key,
                    set,
                    stamp: self.logs.key(shard, stamp),
                    span: self.logs.span(shard, stamp, held_through),
                });
            }
            Answer::Page { keys, .. } => self.found_all(keys),
            Answer::Range {
                keys, end, stamp, ..
            } => {
                let shard = ShardId(u16::try_from(self.ranges.len()).unwrap_or(0));
                let from = self.program.scans(self.zone).unwrap_or_default();
                self.ranges.push(Compare::RangeUnchanged {
                    shard,
                    from,
                    to: end,
                    stamp: self.logs.range(shard, stamp),
                });
                self.found_all(keys);
            }
            Answer::Digest(_)
            | Answer::Count(_)
            | Answer::Touched(_)
            | Answer::Holds(_)
            | Answer::Leases(_)
            | Answer::Changed(_)
            | Answer::Returned { .. }
            | Answer::Shown(_)
            | Answer::Mirrored(..) => {}
        }
        if plain {
            return Next::Done(Status::Ok);
        }
        if self.view.is_none() && !checks.is_empty() && !self.stood_together() {
            self.checks = checks;
            self.phase = Phase::Checking;
        }
        self.go_on()
    }

    fn found_all(&mut self, keys: Vec<(Bytes, SiblingSet)>) {
        let found = keys.into_iter().map(|(key, set)| Found::plain(key, set));
        self.found.extend(found);
    }

    /// Returns whether the responses alone prove that all reads are consistent with one point in
    /// time. This holds if the intervals in which the keys did not change belong to one shard's log
    /// and have an index in common.
    fn stood_together(&self) -> bool {
        let spans: Vec<_> = self.found.iter().map(|found| found.span).collect();
        self.ranges.is_empty() && stamped::overlap(&spans)
    }

    /// Returns the comparisons that validate the reads so far, grouped by shard.
    fn checks_of_earlier(&self) -> VecDeque<(ShardId, Vec<Compare>)> {
        let mut by_shard: BTreeMap<ShardId, Vec<Compare>> = BTreeMap::new();
        for compare in self.compares() {
            let shard = match &compare {
                Compare::RangeUnchanged { shard, .. } => *shard,
                Compare::Unchanged { key, .. }
                | Compare::Absent { key }
                | Compare::Exists { key }
                | Compare::Value { key, .. }
                | Compare::Context { key, .. } => program::shard(key, self.shards),
            };
            by_shard.entry(shard).or_default().push(compare);
        }
        by_shard.into_iter().collect()
    }

    fn compares(&self) -> Vec<Compare> {
        if !self.ranges.is_empty() {
            return self.ranges.clone();
        }
        self.found
            .iter()
            .map(|found| Compare::Unchanged {
                key: found.key.clone(),
                stamp: found.stamp,
            })
            .collect()
    }

    fn go_on(&mut self) -> Next {
        if self.phase == Phase::Checking && self.checks.is_empty() {
            self.phase = Phase::Reading;
        }
        if self.phase == Phase::Reading && self.wants.is_empty() {
            self.succeeded = true;
            if self.program.is_read() {
                return Next::Done(Status::Ok);
            }
            self.phase = Phase::Committing;
        }
        match self.request() {
            Some(request) => Next::Send(Box::new(request)),
            // The transaction has nothing to write.
            None => Next::Done(Status::Ok),
        }
    }

    fn commit_request(&mut self) -> Option<Request> {
        match (&self.program, self.program.how()) {
            (Program::Registers(How::OneShot, steps), _) if steps.len() == 1 => {
                let step = steps.first()?;
                let key = program::register(self.zone, step.key);
                return Some(match step.write {
                    None => read(ReadLevel::Linearizable, Query::Get { key }),
                    Some(value) => self.plain_write(key, value),
                });
            }
            (Program::ForkWrite { group, key }, _) => {
                return Some(self.plain_write(program::fork(self.zone, *group, *key), 1));
            }
            (_, _) => {}
        }
        let (compare, then, otherwise) = self.lists()?;
        Some(Request::Transact(Box::new(Transaction {
            keyspace: KeyspaceId::DEFAULT,
            op_id: self.op_id,
            compare,
            then,
            otherwise,
        })))
    }

    fn plain_write(&self, key: Bytes, value: u64) -> Request {
        Request::Write(Write {
            keyspace: KeyspaceId::DEFAULT,
            key,
            content: Content::Value(values::number(value)),
            intent: WriteIntent::Overwrite,
            op_id: self.op_id,
            expires_at_ms: None,
        })
    }

    fn lists(&self) -> Option<(Vec<Compare>, Vec<Action>, Vec<Action>)> {
        if let Program::Swap {
            key,
            expected,
            other,
            writes: [first, second],
        } = self.program
        {
            let key = program::register(self.zone, key);
            let other = program::register(self.zone, other);
            let compare = Compare::Value {
                key: key.clone(),
                value: values::number(expected),
            };
            let get = |key: &Bytes| Action::Get { key: key.clone() };
            let put = |key: &Bytes, value| write(key, values::number(value));
            return Some((
                vec![compare],
                vec![put(&key, first), put(&other, second)],
                vec![get(&key), get(&other)],
            ));
        }
        if let Program::Registers(How::OneShot, steps) = &self.program {
            let actions = steps.iter().map(|step| {
                let key = program::register(self.zone, step.key);
                match step.write {
                    None => Action::Get { key },
                    Some(value) => write(&key, values::number(value)),
                }
            });
            return Some((Vec::new(), actions.collect(), Vec::new()));
        }
        let writes = values::writes(&self.program, self.zone, &self.found)?;
        Some((self.compares(), writes, Vec::new()))
    }

    /// Returns the keys of the actions in the branch that was executed, in the order of their
    /// results.
    fn result_keys(&self) -> Vec<Bytes> {
        let Some((_, then, otherwise)) = self.lists() else {
            return Vec::new();
        };
        let list = if self.succeeded { then } else { otherwise };
        list.iter().map(|action| action.key().clone()).collect()
    }
}

/// Returns a write action for a transaction. It overwrites any existing version, because the
/// transaction's reads are validated separately.
pub fn write(key: &Bytes, value: Bytes) -> Action {
    Action::Write {
        key: key.clone(),
        content: Content::Value(value),
        intent: WriteIntent::Overwrite,
        expires_at_ms: None,
    }
}

fn read(level: ReadLevel, query: Query) -> Request {
    Request::Read(Read {
        keyspace: KeyspaceId::DEFAULT,
        level,
        query,
        session: None,
    })
}

//! The `Operate` stream, which keeps many operations in flight and returns each outcome as soon as
//! it is ready. Outcomes that are ready together share one message.
//!
//! A reader task receives the request messages and submits the operations of each as one batch. The
//! response side encodes all results that the cores have produced since it was last polled.
//!
//! Backpressure: the reader task stops reading while the number of operations in flight is at its
//! limit.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use futures::Stream;
use meridian_proto::kv::v1 as kv;
use tokio::sync::{Notify, watch};
use tonic::{Request, Status, Streaming};

use super::scan::Caller;
use super::serving::{Form, Single, Slot, Worded};
use super::size::Page;
use super::transact::validation;
use super::{KvService, deadline, size};
use crate::access::{Bearer, Rights};
use crate::calls::Ask;
use crate::connections::Remote;
use crate::convert::Failure;
use crate::convert::scope::Scope;
use crate::convert::transactions::ShardCompare;
use crate::cores::Replies;
use crate::limits::{BATCH_OPERATIONS_MAX, STREAM_IN_FLIGHT_MAX};
use crate::task::AbortOnDrop;

pub(super) type OperateStream =
    Pin<Box<dyn Stream<Item = Result<kv::OperateResponse, Status>> + Send>>;

/// The state that the reader task and the response side of a stream share.
#[derive(Debug, Default)]
struct State {
    /// The size in bytes of the largest response that the client accepts.
    limit: usize,
    /// Becomes `true` when the connection is about to close.
    parts: Option<watch::Receiver<bool>>,
    /// The principal that opened the stream.
    bearer: Option<Bearer>,
    replies: Arc<Replies>,
    /// Outcomes that are ready to send, because they needed no core or a separate task has encoded
    /// them.
    worded: Mutex<Vec<kv::Outcome>>,
    /// The number of operations whose outcome has not been sent yet.
    open: AtomicUsize,
    room: Notify,
    /// Set when the client must be sent a fresh timestamp. A message without operations requests
    /// one.
    stamp_wanted: AtomicBool,
    /// Set when the client has stopped sending: `Some(Ok)` after a clean end, `Some(Err)` after an
    /// invalid message.
    ended: Mutex<Option<Result<(), Status>>>,
}

impl State {
    fn is_parting(&self) -> bool {
        self.parts.as_ref().is_some_and(|parts| *parts.borrow())
    }

    /// Rejects new operations while the connection is closing. The client can retry them
    /// immediately on another connection.
    fn admit(&self) -> Result<(), Failure> {
        if self.is_parting() {
            return Err(Failure::parting());
        }
        Ok(())
    }

    /// Returns the principal's current permissions, which may have changed since the stream was
    /// opened.
    fn rights(&self) -> Arc<Rights> {
        let bearer = self.bearer.as_ref();
        bearer.map_or_else(Arc::default, Bearer::rights)
    }

    fn answer(&self, outcome: kv::Outcome) {
        self.worded
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(outcome);
        self.replies.wake();
    }

    fn end(&self, how: Result<(), Status>) {
        *self.ended.lock().unwrap_or_else(PoisonError::into_inner) = Some(how);
        self.replies.wake();
    }

    async fn wait_for_room(&self) {
        while self.open.load(Ordering::Relaxed) >= STREAM_IN_FLIGHT_MAX {
            self.room.notified().await;
        }
    }
}

impl KvService {
    /// Spawns the reader task of an `Operate` call, and returns the stream of responses.
    pub(super) fn operate_on(
        &self,
        request: Request<Streaming<kv::OperateRequest>>,
    ) -> OperateStream {
        let limit = size::of_call(request.metadata()).saturating_sub(size::ENVELOPE_BYTES);
        let remote = request.extensions().get::<Remote>();
        let parts = remote.map(|remote| remote.parts.clone());
        let bearer = request.extensions().get::<Bearer>().cloned();
        let mut incoming = request.into_inner();
        let state = Arc::new(State {
            limit,
            parts: parts.clone(),
            bearer,
            ..State::default()
        });
        let (service, reading) = (self.clone(), Arc::clone(&state));
        let reader = tokio::spawn(async move {
            loop {
                reading.wait_for_room().await;
                match incoming.message().await {
                    Ok(Some(message)) => service.accept(message, &reading),
                    Ok(None) => break reading.end(Ok(())),
                    Err(status) => break reading.end(Err(status)),
                }
            }
        });
        let answering = Answering {
            service: self.clone(),
            state,
            backlog: VecDeque::new(),
            closing: self.calls.shared.watch_closing(),
            parts,
            stamp_jumps: self.calls.shared.clock.watch_jumps(),
            over: false,
            _reader: AbortOnDrop(reader),
        };
        Box::pin(futures::stream::unfold(
            answering,
            |mut answering| async move { answering.next().await.map(|message| (message, answering)) },
        ))
    }

    /// Validates the operations of one request message, and submits them to the cores as a batch.
    fn accept(&self, message: kv::OperateRequest, state: &Arc<State>) {
        let count = message.operations.len();
        if count == 0 {
            state.stamp_wanted.store(true, Ordering::Release);
            state.replies.wake();
            return;
        }
        state.open.fetch_add(count, Ordering::Relaxed);
        let catalog = self.calls.shared.catalog();
        let rights = state.rights();
        let admitted = self.admit().and_then(|()| state.admit());
        let scope = admitted.and_then(|()| {
            Scope::find(
                &catalog,
                &message.keyspace,
                self.calls.shared.zone,
                self.calls.shared.clock.times(),
            )
        });
        let scope = scope.map(|scope| scope.by(&rights));
        let scope = if count > BATCH_OPERATIONS_MAX {
            Err(too_many(count))
        } else {
            scope
        };
        let mut batch = Vec::with_capacity(count);
        for operation in message.operations {
            let id = operation.id;
            let accepted = match &scope {
                Ok(scope) => self.accept_one(scope, operation, state),
                Err(failure) => Err(failure.clone()),
            };
            match accepted {
                Ok(submission) => batch.extend(submission),
                Err(failure) => state.answer(refused(id, failure)),
            }
        }
        self.calls.cores.submit(batch);
    }

    /// Prepares one operation for submission to a core. Returns `None` if the operation runs in a
    /// separate task instead.
    fn accept_one(
        &self,
        scope: &Scope<'_>,
        operation: kv::Operation,
        state: &Arc<State>,
    ) -> Result<Option<crate::cores::Submission>, Failure> {
        use kv::operation::Operation;
        let timeout = deadline::from_ms(operation.deadline_ms);
        let slot = Slot {
            replies: &state.replies,
            id: operation.id,
            timeout,
            forward: operation.forward,
        };
        let single = match operation.operation {
            Some(Operation::Get(get)) => Single::Get(get),
            Some(Operation::Put(put)) => Single::Put(put),
            Some(Operation::Delete(delete)) => Single::Delete(delete),
            Some(Operation::Add(add)) => Single::Add(add),
            Some(Operation::Expire(expire)) => Single::Expire(expire),
            Some(Operation::ChangeFields(change)) => Single::ChangeFields(change),
            Some(Operation::Scan(scan)) => {
                self.scan_apart(scope, scan, &slot, state);
                return Ok(None);
            }
            Some(Operation::Transact(transact)) => Single::Transact(transact),
            Some(Operation::Validate(validate)) => {
                let mut parts = scope.validate(validate)?;
                match (parts.pop(), parts.is_empty()) {
                    (Some(only), true) => Single::Validate(only),
                    (last, _) => {
                        parts.extend(last);
                        self.validate_apart(scope, parts, &slot, state)?;
                        return Ok(None);
                    }
                }
            }
            None => return Err(Failure::missing("operation")),
        };
        self.submission(scope, single, &slot).map(Some)
    }

    /// Runs a scan in a separate task, because it sends requests to many cores and waits for all of
    /// them.
    fn scan_apart(&self, scope: &Scope<'_>, scan: kv::Scan, slot: &Slot<'_>, state: &Arc<State>) {
        let (service, state, name) = (self.clone(), Arc::clone(state), scope.keyspace.name.clone());
        let (id, timeout) = (slot.id, slot.timeout);
        let caller = Caller {
            within: None,
            form: Form::Stream,
            forward: slot.forward,
            limit: state.limit,
        };
        let rights = state.rights();
        tokio::spawn(async move {
            let page = service.scan_page(&name, &rights, scan, timeout, caller);
            let outcome = match page.await {
                Ok(page) => kv::Outcome {
                    id,
                    outcome: Some(kv::outcome::Outcome::Scan(page)),
                },
                Err(failure) => refused(id, failure),
            };
            state.answer(outcome);
        });
    }

    /// Runs a validation that does not involve exactly one shard in a separate task. Like a scan,
    /// it waits for all its shards.
    fn validate_apart(
        &self,
        scope: &Scope<'_>,
        parts: Vec<ShardCompare>,
        slot: &Slot<'_>,
        state: &Arc<State>,
    ) -> Result<(), Failure> {
        let forward = slot.forward;
        let asks = parts.into_iter().map(|part| {
            let ask = validation(scope, part)?;
            Ok(ask.forwardable(forward))
        });
        let asks: Vec<Ask> = asks.collect::<Result<_, Failure>>()?;
        let (service, state) = (self.clone(), Arc::clone(state));
        let (id, timeout) = (slot.id, slot.timeout);
        tokio::spawn(async move {
            let outcome = match service.all_hold(asks, timeout).await {
                Ok(holds) => kv::Outcome {
                    id,
                    outcome: Some(kv::outcome::Outcome::Validate(kv::ValidateResponse {
                        holds,
                    })),
                },
                Err(failure) => refused(id, failure),
            };
            state.answer(outcome);
        });
        Ok(())
    }
}

/// Completes when the connection is about to close.
async fn parting(parts: &mut Option<watch::Receiver<bool>>) {
    let parting = match parts {
        Some(parts) => parts.wait_for(|parts| *parts).await.is_ok(),
        None => false,
    };
    if !parting {
        // The signal can no longer arrive, so never complete.
        std::future::pending::<()>().await;
    }
}

fn refused(id: u64, failure: Failure) -> kv::Outcome {
    kv::Outcome {
        id,
        outcome: Some(kv::outcome::Outcome::Error(failure.into_wire())),
    }
}

fn too_many(count: usize) -> Failure {
    Failure::invalid(
        "BATCH_TOO_LARGE",
        format!(
            "the message contains {count} operations, which exceeds the limit of {BATCH_OPERATIONS_MAX}"
        ),
    )
}

/// The response side of an `Operate` stream.
struct Answering {
    service: KvService,
    state: Arc<State>,
    /// Outcomes that did not fit in the previous message, with their encoded sizes.
    backlog: VecDeque<(kv::Outcome, usize)>,
    closing: watch::Receiver<bool>,
    parts: Option<watch::Receiver<bool>>,
    /// Signals a jump of the clock, after which the client is sent a new timestamp immediately. The
    /// client may stay idle for hours, and would otherwise stamp its next op id from an outdated
    /// time.
    stamp_jumps: watch::Receiver<()>,
    over: bool,
    _reader: AbortOnDrop,
}

impl Answering {
    async fn next(&mut self) -> Option<Result<kv::OperateResponse, Status>> {
        loop {
            if self.over {
                return None;
            }
            self.take_ready();
            let stamp_wanted = self.state.stamp_wanted.swap(false, Ordering::AcqRel);
            if stamp_wanted || !self.backlog.is_empty() {
                return Some(Ok(self.message()));
            }
            if let Some(last) = self.last_word() {
                self.over = true;
                return last.err().map(Err);
            }
            tokio::select! {
                () = self.state.replies.changed() => {}
                Ok(()) = self.stamp_jumps.changed() => {
                    self.state.stamp_wanted.store(true, Ordering::Release);
                }
                _ = self.closing.wait_for(|closing| *closing), if !*self.closing.borrow() => {}
                () = parting(&mut self.parts), if !self.state.is_parting() => {}
            }
        }
    }

    /// Encodes the results that the cores have produced, and moves all ready outcomes to the
    /// backlog.
    fn take_ready(&mut self) {
        let mut worded = Vec::new();
        let ready = self.state.replies.take_ready();
        if !ready.is_empty() {
            let catalog = self.service.calls.shared.catalog();
            for done in ready {
                self.service.calls.count(&done);
                let id = done.ticket.slot;
                let outcome = match self.service.word(&catalog, done, Form::Stream) {
                    Ok(Worded::Get(get)) => kv::outcome::Outcome::Get(get),
                    Ok(Worded::Write(write)) => kv::outcome::Outcome::Write(write),
                    Ok(Worded::Transact(done)) => kv::outcome::Outcome::Transact(done),
                    Ok(Worded::Validate(done)) => kv::outcome::Outcome::Validate(done),
                    Err(failure) => kv::outcome::Outcome::Error(failure.into_wire()),
                };
                worded.push(kv::Outcome {
                    id,
                    outcome: Some(outcome),
                });
            }
        }
        let others = &self.state.worded;
        worded.append(&mut others.lock().unwrap_or_else(PoisonError::into_inner));
        let limit = self.state.limit;
        let sized = worded
            .into_iter()
            .map(|outcome| size::outcome(outcome, limit));
        self.backlog.extend(sized);
    }

    /// Removes as many outcomes from the backlog as fit in one message, and returns that message.
    fn message(&mut self) -> kv::OperateResponse {
        let mut outcomes = Vec::with_capacity(self.backlog.len());
        let mut page = Page::new(self.state.limit, 0);
        while let Some((outcome, _)) = self.backlog.pop_front_if(|(_, bytes)| page.takes(*bytes)) {
            outcomes.push(outcome);
        }
        self.state.open.fetch_sub(outcomes.len(), Ordering::Relaxed);
        self.state.room.notify_one();
        kv::OperateResponse {
            outcomes,
            stamp_ms: self.service.calls.shared.clock.stamp_ms(),
            served_by: Some(self.service.calls.shared.served_by()),
        }
    }

    /// Returns the stream's final status if the stream should end now. It ends cleanly only when
    /// all outcomes have been sent and no more operations will arrive.
    fn last_word(&self) -> Option<Result<(), Status>> {
        let ended = self
            .state
            .ended
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        let idle = self.state.open.load(Ordering::Relaxed) == 0;
        match ended {
            Some(Err(status)) => Some(Err(status)),
            Some(Ok(())) if idle => Some(Ok(())),
            None if idle && (*self.closing.borrow() || self.state.is_parting()) => Some(Ok(())),
            Some(Ok(())) | None => None,
        }
    }
}

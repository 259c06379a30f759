//! The gRPC handlers of the `Kv` service: the unary RPCs, and the entry points of the `Operate` and
//! `Watch` streams.

use std::collections::BTreeMap;
use std::time::Instant;

use az::SaturatingAs;
use meridian_core::error::EffectStatus;
use meridian_core::reads::merge_scan_pages::ScanOrder;
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::kv_server::Kv;
use meridian_proto::kv::v1::operation::Operation;
use meridian_proto::trace::ACCEPTS_TRACEPARENT_KEY;
use tonic::{Request, Response, Status, Streaming};

use super::dispatch::{ReplyDestination, ResponseMode, ShardOp, WireResponse};
use super::operate_stream::OperateStream;
use super::scan::{PageOptions, PageRequest};
use super::write_order::split_into_rounds;
use crate::access::Principal;
use crate::api_error::ApiError;
use crate::cores::{CompletedRequest, ResponseQueue};
use crate::limits::{BATCH_OPERATIONS_MAX, DEADLINE_DEFAULT};
use crate::service::keyspace_lookup::find_scope;
use crate::service::request_body::RequestMessages;
use crate::service::watch::WatchStream;
use crate::service::{
    CallContext, KvService, account_of, deadline, permissions_of, response_body, size_limit,
};

/// Returns whether a call's metadata has a mirror zone forward it to the home zone.
fn is_forwarded<T>(request: &Request<T>) -> bool {
    let value = request.metadata().get(meridian_proto::FORWARD_KEY);
    value.is_some_and(|value| value == "1")
}

impl KvService {
    /// Serves a call for one page. `split` returns the keyspace and the page of its message.
    async fn unary_page<T>(
        &self,
        request: Request<T>,
        split: fn(T) -> (String, PageRequest),
    ) -> Result<Response<kv::ScanResponse>, Status> {
        let timeout = deadline::from_header(request.metadata(), DEADLINE_DEFAULT);
        let limit = size_limit::from_header(request.metadata());
        let permissions = permissions_of(&request);
        let (keyspace, request) = split(request.into_inner());
        self.admit().map_err(|error| error.to_status())?;

        let options = PageOptions {
            dir_len: None,
            mode: ResponseMode::Unary,
            forward: false,
            size_limit: limit,
        };
        let page = self.scan_page(&keyspace, &permissions, request, timeout, options);
        size_limit::check_response(page.await, limit, size_limit::no_effect)
    }

    /// Executes the operations of one call, and returns one result for each, in request order.
    pub async fn execute_batch(
        &self,
        keyspace: &str,
        ops: Vec<ShardOp>,
        ctx: CallContext<'_>,
    ) -> Result<Vec<Result<WireResponse, ApiError>>, ApiError> {
        let mut results: Vec<Option<Result<WireResponse, ApiError>>> = Vec::new();
        results.resize_with(ops.len(), || None);
        let store = |index: usize, result| {
            if let Some(entry) = results.get_mut(index) {
                *entry = Some(result);
            }
        };
        self.execute_each(keyspace, ops, ctx, store).await?;
        let results = results.into_iter();
        let results =
            results.map(|result| result.unwrap_or_else(|| Err(ApiError::no_response(None))));
        Ok(results.collect())
    }

    /// Executes the operations of one call, and passes each result to `on_result` as soon as it is
    /// ready, together with the operation's index.
    pub async fn execute_each(
        &self,
        keyspace: &str,
        ops: Vec<ShardOp>,
        CallContext {
            permissions,
            timeout,
        }: CallContext<'_>,
        mut on_result: impl FnMut(usize, Result<WireResponse, ApiError>) + Send,
    ) -> Result<(), ApiError> {
        self.admit()?;
        let count = ops.len();
        if count > BATCH_OPERATIONS_MAX {
            let message = format!(
                "the batch contains {count} operations, which exceeds the limit of {BATCH_OPERATIONS_MAX}"
            );
            return Err(ApiError::invalid("BATCH_TOO_LARGE", message));
        }
        let catalog = self.calls.cluster.catalog();
        let scope = find_scope(&self.calls, &catalog, keyspace)?.with_permissions(permissions);
        let replies = ResponseQueue::new();
        let mut batch = Vec::new();
        let mut pending = BTreeMap::new();
        for (position, op) in ops.into_iter().enumerate() {
            let slot = ReplyDestination {
                replies: &replies,
                id: position.saturating_as::<u64>(),
                timeout,
                forward: false,
            };
            match self.prepare_submission(&scope, op, &slot) {
                Ok(submission) => {
                    pending.insert(position, submission.ticket.op_id);
                    batch.push(submission);
                }
                Err(error) => on_result(position, Err(error)),
            }
        }
        let mut encode = |done: Vec<CompletedRequest>| {
            let catalog = self.calls.cluster.catalog();
            for done in done {
                let position = done.ticket.slot.saturating_as::<usize>();
                if pending.remove(&position).is_some() {
                    on_result(
                        position,
                        self.encode_result(&catalog, done, ResponseMode::Unary),
                    );
                }
            }
        };
        let (started, mut remaining) = (Instant::now(), timeout);
        for round in split_into_rounds(batch) {
            let submitted = round.len();
            self.submit(&scope, round);
            self.calls
                .for_each_response_batch(&replies, submitted, remaining, &mut encode)
                .await;
            remaining = timeout.saturating_sub(started.elapsed());
            if remaining.is_zero() {
                break;
            }
        }
        for (position, op_id) in pending {
            on_result(position, Err(ApiError::no_response(op_id)));
        }
        Ok(())
    }

    /// Counts the operations of a batch toward the user's rate limit. The call itself has counted as one.
    fn count_batch<T>(&self, request: &Request<T>, operations: usize) {
        let principal = request.extensions().get::<Principal>();
        if let Some(limit) = principal.and_then(|user| self.calls.usage.rate_limits.of(user)) {
            limit.overdraw(operations.clamp(1, BATCH_OPERATIONS_MAX) - 1);
        }
    }

    async fn execute_one<T>(
        &self,
        keyspace: &str,
        op: ShardOp,
        request: &Request<T>,
    ) -> Result<WireResponse, Status>
    where
        T: Sync,
    {
        let timeout = deadline::from_header(request.metadata(), DEADLINE_DEFAULT);
        let permissions = permissions_of(request);
        let ctx = CallContext::new(&permissions, timeout);
        let results = self.execute_batch(keyspace, vec![op], ctx).await;
        let result = results.and_then(|mut results| {
            results
                .pop()
                .unwrap_or_else(|| Err(ApiError::no_response(None)))
        });
        result.map_err(|error| error.to_status())
    }

    async fn execute_write<T: Sync>(
        &self,
        keyspace: &str,
        op: ShardOp,
        request: &Request<T>,
    ) -> Result<Response<kv::WriteResponse>, Status> {
        match self.execute_one(keyspace, op, request).await? {
            WireResponse::Write(write) => Ok(Response::new(write)),
            WireResponse::Get(_) | WireResponse::Transact(_) | WireResponse::Validate(_) => {
                Err(ApiError::unexpected_response().to_status())
            }
        }
    }
}

#[tonic::async_trait]
impl Kv for KvService {
    type OperateStream = OperateStream;
    type WatchStream = WatchStream;

    async fn hello(
        &self,
        _request: Request<kv::HelloRequest>,
    ) -> Result<Response<kv::HelloResponse>, Status> {
        Ok(Response::new(kv::HelloResponse {
            cluster: self.calls.cluster.name.clone(),
            cluster_id: if self.calls.status.is_member() {
                format!("{:032x}", self.calls.cluster.catalog().cluster_id)
            } else {
                String::new()
            },
            served_by: Some(self.calls.cluster.local.served_by()),
            stamp_ms: self.calls.cluster.clock.stamp_ms(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            keyspace_settings: crate::convert::keyspace_settings::names(),
        }))
    }

    async fn get(
        &self,
        mut request: Request<kv::GetRequest>,
    ) -> Result<Response<kv::GetResponse>, Status> {
        let kv::GetRequest { keyspace, get } = std::mem::take(request.get_mut());
        match self
            .execute_one(
                &keyspace,
                ShardOp::Client(Operation::Get(get.unwrap_or_default())),
                &request,
            )
            .await?
        {
            WireResponse::Get(get) => size_limit::check_response(
                Ok(get),
                size_limit::from_header(request.metadata()),
                size_limit::no_effect,
            ),
            WireResponse::Write(_) | WireResponse::Transact(_) | WireResponse::Validate(_) => {
                Err(ApiError::unexpected_response().to_status())
            }
        }
    }

    async fn put(
        &self,
        mut request: Request<kv::PutRequest>,
    ) -> Result<Response<kv::WriteResponse>, Status> {
        let kv::PutRequest { keyspace, put } = std::mem::take(request.get_mut());
        self.execute_write(
            &keyspace,
            ShardOp::Client(Operation::Put(put.unwrap_or_default())),
            &request,
        )
        .await
    }

    async fn delete(
        &self,
        mut request: Request<kv::DeleteRequest>,
    ) -> Result<Response<kv::WriteResponse>, Status> {
        let kv::DeleteRequest { keyspace, delete } = std::mem::take(request.get_mut());
        self.execute_write(
            &keyspace,
            ShardOp::Client(Operation::Delete(delete.unwrap_or_default())),
            &request,
        )
        .await
    }

    async fn add(
        &self,
        mut request: Request<kv::AddRequest>,
    ) -> Result<Response<kv::WriteResponse>, Status> {
        let kv::AddRequest { keyspace, add } = std::mem::take(request.get_mut());
        self.execute_write(
            &keyspace,
            ShardOp::Client(Operation::Add(add.unwrap_or_default())),
            &request,
        )
        .await
    }

    async fn expire(
        &self,
        mut request: Request<kv::ExpireRequest>,
    ) -> Result<Response<kv::WriteResponse>, Status> {
        let kv::ExpireRequest { keyspace, expire } = std::mem::take(request.get_mut());
        let expire = ShardOp::Client(Operation::Expire(expire.unwrap_or_default()));
        self.execute_write(&keyspace, expire, &request).await
    }

    async fn change_fields(
        &self,
        mut request: Request<kv::ChangeFieldsRequest>,
    ) -> Result<Response<kv::WriteResponse>, Status> {
        let message = std::mem::take(request.get_mut());
        let change = ShardOp::Client(Operation::ChangeFields(
            message.change_fields.unwrap_or_default(),
        ));
        self.execute_write(&message.keyspace, change, &request)
            .await
    }

    async fn change_members(
        &self,
        mut request: Request<kv::ChangeMembersRequest>,
    ) -> Result<Response<kv::WriteResponse>, Status> {
        let message = std::mem::take(request.get_mut());
        let change = ShardOp::Client(Operation::ChangeMembers(
            message.change_members.unwrap_or_default(),
        ));
        self.execute_write(&message.keyspace, change, &request)
            .await
    }

    async fn batch_get(
        &self,
        request: Request<kv::BatchGetRequest>,
    ) -> Result<Response<kv::BatchGetResponse>, Status> {
        let timeout = deadline::from_header(request.metadata(), DEADLINE_DEFAULT);
        let limit = size_limit::from_header(request.metadata());
        let permissions = permissions_of(&request);
        self.count_batch(&request, request.get_ref().keys.len());
        let kv::BatchGetRequest {
            keyspace,
            keys,
            level,
            session,
        } = request.into_inner();
        let get = |key: &bytes::Bytes| {
            ShardOp::Client(Operation::Get(kv::Get {
                members: Vec::new(),
                key: key.clone(),
                level,
                session: session.clone(),
                stamped: false,
                view: bytes::Bytes::new(),
                every_version: false,
                fields: None,
            }))
        };
        let ops = keys.iter().map(get).collect();
        let results = self
            .execute_batch(&keyspace, ops, CallContext::new(&permissions, timeout))
            .await
            .map_err(|error| error.to_status())?;
        let mut budget = size_limit::BatchBudget::new(limit, &keys);
        let outcomes = keys.into_iter().zip(results).map(|(key, result)| {
            let read = result.and_then(|result| match result {
                WireResponse::Get(get) => budget.try_add(get),
                WireResponse::Write(_) | WireResponse::Transact(_) | WireResponse::Validate(_) => {
                    Err(ApiError::unexpected_response())
                }
            });
            let outcome = match read {
                Ok(get) => kv::get_outcome::Outcome::Get(get),
                Err(error) => kv::get_outcome::Outcome::Error(error.into_wire()),
            };
            kv::GetOutcome {
                key,
                outcome: Some(outcome),
            }
        });
        let response = kv::BatchGetResponse {
            outcomes: outcomes.collect(),
            served_by: Some(self.calls.cluster.local.served_by()),
            stamp_ms: self.calls.cluster.clock.stamp_ms(),
        };
        size_limit::check_response(Ok(response), limit, size_limit::no_effect)
    }

    async fn batch_write(
        &self,
        request: Request<kv::BatchWriteRequest>,
    ) -> Result<Response<kv::BatchWriteResponse>, Status> {
        let timeout = deadline::from_header(request.metadata(), DEADLINE_DEFAULT);
        let limit = size_limit::from_header(request.metadata());
        let permissions = permissions_of(&request);
        self.count_batch(&request, request.get_ref().writes.len());
        let kv::BatchWriteRequest { keyspace, writes } = request.into_inner();
        let ops: Vec<ShardOp> = writes.into_iter().map(write_to_op).collect();
        let keys = ops.iter().map(|op| op.key().cloned());
        let keys: Vec<bytes::Bytes> = keys.map(Option::unwrap_or_default).collect();
        let results = self
            .execute_batch(&keyspace, ops, CallContext::new(&permissions, timeout))
            .await
            .map_err(|error| error.to_status())?;
        let outcomes = keys.into_iter().zip(results).map(|(key, result)| {
            let outcome = match result {
                Ok(WireResponse::Write(write)) => kv::write_outcome::Outcome::Write(write),
                Ok(
                    WireResponse::Get(_) | WireResponse::Transact(_) | WireResponse::Validate(_),
                ) => kv::write_outcome::Outcome::Error(ApiError::unexpected_response().into_wire()),
                Err(error) => kv::write_outcome::Outcome::Error(error.into_wire()),
            };
            kv::WriteOutcome {
                key,
                outcome: Some(outcome),
            }
        });
        let response = kv::BatchWriteResponse {
            outcomes: outcomes.collect(),
            served_by: Some(self.calls.cluster.local.served_by()),
            stamp_ms: self.calls.cluster.clock.stamp_ms(),
        };
        size_limit::check_response(Ok(response), limit, |_| EffectStatus::Unknown)
    }

    async fn scan(
        &self,
        request: Request<kv::ScanRequest>,
    ) -> Result<Response<kv::ScanResponse>, Status> {
        self.unary_page(request, |kv::ScanRequest { keyspace, scan }| {
            (
                keyspace,
                PageRequest::Scan(scan.unwrap_or_default(), ScanOrder::Ascending),
            )
        })
        .await
    }

    async fn query(
        &self,
        request: Request<kv::QueryRequest>,
    ) -> Result<Response<kv::ScanResponse>, Status> {
        self.unary_page(request, |kv::QueryRequest { keyspace, query }| {
            (keyspace, PageRequest::Query(query.unwrap_or_default()))
        })
        .await
    }

    async fn transact(
        &self,
        mut request: Request<kv::TransactRequest>,
    ) -> Result<Response<kv::TransactResponse>, Status> {
        let message = std::mem::take(request.get_mut());
        let timeout = deadline::from_header_and_ms(request.metadata(), message.deadline_ms);
        let transact = message.transact.unwrap_or_default();
        let permissions = permissions_of(&request);
        let ctx = CallContext::new(&permissions, timeout);
        let done = self.transact_once(&message.keyspace, transact, ctx);
        let limit = size_limit::from_header(request.metadata());
        size_limit::check_response(done.await, limit, size_limit::transaction_effect)
    }

    async fn view_open(
        &self,
        request: Request<kv::ViewOpenRequest>,
    ) -> Result<Response<kv::ViewOpenResponse>, Status> {
        let timeout =
            deadline::from_header_and_ms(request.metadata(), request.get_ref().deadline_ms);
        let permissions = permissions_of(&request);
        let ctx = CallContext::new(&permissions, timeout);
        let opened = self.open_view(&request.get_ref().keyspace, is_forwarded(&request), ctx);
        opened
            .await
            .map(Response::new)
            .map_err(|error| error.to_status())
    }

    async fn view_close(
        &self,
        request: Request<kv::ViewCloseRequest>,
    ) -> Result<Response<kv::ViewCloseResponse>, Status> {
        let timeout = deadline::from_header(request.metadata(), DEADLINE_DEFAULT);
        let permissions = permissions_of(&request);
        let ctx = CallContext::new(&permissions, timeout);
        let closed = self.close_view(&request.get_ref().view, ctx).await;
        closed
            .map(|()| Response::new(kv::ViewCloseResponse {}))
            .map_err(|error| error.to_status())
    }

    async fn lease_acquire(
        &self,
        request: Request<kv::LeaseAcquireRequest>,
    ) -> Result<Response<kv::LeaseResponse>, Status> {
        let timeout = deadline::from_header(request.metadata(), DEADLINE_DEFAULT);
        let principal = request.extensions().get::<Principal>().cloned();
        let result = self
            .acquire_lease(
                is_forwarded(&request),
                request.into_inner(),
                principal,
                timeout,
            )
            .await;
        result.map(Response::new).map_err(|error| error.to_status())
    }

    async fn lease_renew(
        &self,
        request: Request<kv::LeaseRenewRequest>,
    ) -> Result<Response<kv::LeaseResponse>, Status> {
        let timeout = deadline::from_header(request.metadata(), DEADLINE_DEFAULT);
        let result = {
            let permissions = permissions_of(&request);
            self.renew_lease(
                request.into_inner(),
                CallContext::new(&permissions, timeout),
            )
            .await
        };
        result.map(Response::new).map_err(|error| error.to_status())
    }

    async fn lease_end(
        &self,
        request: Request<kv::LeaseEndRequest>,
    ) -> Result<Response<kv::LeaseEndResponse>, Status> {
        let timeout = deadline::from_header(request.metadata(), DEADLINE_DEFAULT);
        let ended = {
            let permissions = permissions_of(&request);
            self.end_lease(
                request.into_inner(),
                CallContext::new(&permissions, timeout),
            )
            .await
        };
        ended.map(Response::new).map_err(|error| error.to_status())
    }

    async fn lease_get(
        &self,
        request: Request<kv::LeaseGetRequest>,
    ) -> Result<Response<kv::LeaseGetResponse>, Status> {
        let timeout = deadline::from_header(request.metadata(), DEADLINE_DEFAULT);
        let lease = {
            let permissions = permissions_of(&request);
            self.get_lease(
                is_forwarded(&request),
                request.into_inner(),
                CallContext::new(&permissions, timeout),
            )
            .await
        };
        lease.map(Response::new).map_err(|error| error.to_status())
    }

    async fn operate(
        &self,
        request: Request<Streaming<kv::OperateRequest>>,
    ) -> Result<Response<Self::OperateStream>, Status> {
        self.admit().map_err(|error| error.to_status())?;
        let account = account_of(&request).map_err(|error| error.to_status())?;
        let messages = RequestMessages::take_from(request.extensions())?;

        let mut response = response_body::streamed(self.serve_operate(&request, messages, account));
        response
            .metadata_mut()
            .insert(ACCEPTS_TRACEPARENT_KEY, 1.into());
        Ok(response)
    }

    async fn watch(
        &self,
        request: Request<kv::WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let stream = self.serve_watch(is_forwarded(&request), request).await;
        stream
            .map(response_body::streamed)
            .map_err(|error| error.to_status())
    }
}

fn write_to_op(write: kv::Write) -> ShardOp {
    match write.write {
        Some(kv::write::Write::Put(put)) => ShardOp::Client(Operation::Put(put)),
        Some(kv::write::Write::Delete(delete)) => ShardOp::Client(Operation::Delete(delete)),
        None => ShardOp::Unknown,
    }
}

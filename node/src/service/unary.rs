//! The gRPC handlers of the `Kv` service: the unary RPCs, and the entry points of the `Operate` and
//! `Watch` streams.

use std::collections::BTreeMap;

use meridian_core::error::EffectOf;
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::kv_server::Kv;
use tonic::{Request, Response, Status, Streaming};

use super::CallContext;
use super::operate::OperateStream;
use super::scan::Caller;
use super::serving::{Form, Single, Slot, Worded};
use super::watch::WatchStream;
use super::{KvService, deadline, rights, size};
use crate::access::Bearer;
use crate::convert::Failure;
use crate::convert::scope::Scope;
use crate::cores::{Done, Replies};
use crate::limits::{BATCH_OPERATIONS_MAX, DEADLINE_DEFAULT};

impl KvService {
    /// Executes the operations of one call, and returns one result for each, in request order.
    pub(crate) async fn singles(
        &self,
        keyspace: &str,
        singles: Vec<Single>,
        by: CallContext<'_>,
    ) -> Result<Vec<Result<Worded, Failure>>, Failure> {
        let mut answers: Vec<Option<Result<Worded, Failure>>> = Vec::new();
        answers.resize_with(singles.len(), || None);
        let take = |place: usize, answer| {
            if let Some(empty) = answers.get_mut(place) {
                *empty = Some(answer);
            }
        };
        self.each_single(keyspace, singles, by, take).await?;
        let answers = answers.into_iter();
        let answers =
            answers.map(|answer| answer.unwrap_or_else(|| Err(Failure::unanswered(None))));
        Ok(answers.collect())
    }

    /// Executes the operations of one call, and passes each result to `on_result` as soon as it is
    /// ready, together with the operation's index.
    pub(crate) async fn each_single(
        &self,
        keyspace: &str,
        singles: Vec<Single>,
        CallContext { rights, timeout }: CallContext<'_>,
        mut tell: impl FnMut(usize, Result<Worded, Failure>) + Send,
    ) -> Result<(), Failure> {
        self.admit()?;
        let count = singles.len();
        if count > BATCH_OPERATIONS_MAX {
            let message = format!(
                "the batch contains {count} operations, which exceeds the limit of {BATCH_OPERATIONS_MAX}"
            );
            return Err(Failure::invalid("BATCH_TOO_LARGE", message));
        }
        let catalog = self.calls.shared.catalog();
        let (zone, times) = (self.calls.shared.zone, self.calls.shared.clock.times());
        let scope = Scope::find(&catalog, keyspace, zone, times)?.by(rights);
        let replies = Replies::new();
        let mut batch = Vec::new();
        let mut awaited = BTreeMap::new();
        for (place, single) in singles.into_iter().enumerate() {
            let slot = Slot {
                replies: &replies,
                id: u64::try_from(place).unwrap_or(u64::MAX),
                timeout,
                forward: false,
            };
            match self.submission(&scope, single, &slot) {
                Ok(submission) => {
                    awaited.insert(place, submission.ticket.op_id);
                    batch.push(submission);
                }
                Err(failure) => tell(place, Err(failure)),
            }
        }
        let submitted = batch.len();
        self.calls.cores.submit(batch);
        let word = |done: Vec<Done>| {
            let catalog = self.calls.shared.catalog();
            for done in done {
                let place = usize::try_from(done.ticket.slot).unwrap_or(usize::MAX);
                if awaited.remove(&place).is_some() {
                    tell(place, self.word(&catalog, done, Form::Unary));
                }
            }
        };
        let gathered = self.calls.gather_each(&replies, submitted, timeout, word);
        gathered.await;
        for (place, op_id) in awaited {
            tell(place, Err(Failure::unanswered(op_id)));
        }
        Ok(())
    }

    async fn single<T>(
        &self,
        keyspace: &str,
        single: Single,
        request: &Request<T>,
    ) -> Result<Worded, Status>
    where
        T: Sync,
    {
        let timeout = deadline::of_call(request.metadata(), DEADLINE_DEFAULT);
        let by = CallContext {
            rights: &rights(request),
            timeout,
        };
        let answers = self.singles(keyspace, vec![single], by).await;
        let answer = answers.and_then(|mut answers| {
            answers
                .pop()
                .unwrap_or_else(|| Err(Failure::unanswered(None)))
        });
        answer.map_err(|failure| failure.to_status())
    }

    async fn write<T: Sync>(
        &self,
        keyspace: &str,
        single: Single,
        request: &Request<T>,
    ) -> Result<Response<kv::WriteResponse>, Status> {
        match self.single(keyspace, single, request).await? {
            Worded::Write(write) => Ok(Response::new(write)),
            Worded::Get(_) | Worded::Transact(_) | Worded::Validate(_) => {
                Err(Failure::unexpected_answer().to_status())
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
            cluster: self.calls.shared.cluster.clone(),
            cluster_id: if self.calls.shared.is_member() {
                format!("{:032x}", self.calls.shared.catalog().cluster_id)
            } else {
                String::new()
            },
            served_by: Some(self.calls.shared.served_by()),
            stamp_ms: self.calls.shared.clock.stamp_ms(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
        }))
    }

    async fn get(
        &self,
        mut request: Request<kv::GetRequest>,
    ) -> Result<Response<kv::GetResponse>, Status> {
        let kv::GetRequest { keyspace, get } = std::mem::take(request.get_mut());
        match self
            .single(&keyspace, Single::Get(get.unwrap_or_default()), &request)
            .await?
        {
            Worded::Get(get) => {
                size::answer(Ok(get), size::of_call(request.metadata()), size::none)
            }
            Worded::Write(_) | Worded::Transact(_) | Worded::Validate(_) => {
                Err(Failure::unexpected_answer().to_status())
            }
        }
    }

    async fn put(
        &self,
        mut request: Request<kv::PutRequest>,
    ) -> Result<Response<kv::WriteResponse>, Status> {
        let kv::PutRequest { keyspace, put } = std::mem::take(request.get_mut());
        self.write(&keyspace, Single::Put(put.unwrap_or_default()), &request)
            .await
    }

    async fn delete(
        &self,
        mut request: Request<kv::DeleteRequest>,
    ) -> Result<Response<kv::WriteResponse>, Status> {
        let kv::DeleteRequest { keyspace, delete } = std::mem::take(request.get_mut());
        self.write(
            &keyspace,
            Single::Delete(delete.unwrap_or_default()),
            &request,
        )
        .await
    }

    async fn add(
        &self,
        mut request: Request<kv::AddRequest>,
    ) -> Result<Response<kv::WriteResponse>, Status> {
        let kv::AddRequest { keyspace, add } = std::mem::take(request.get_mut());
        self.write(&keyspace, Single::Add(add.unwrap_or_default()), &request)
            .await
    }

    async fn expire(
        &self,
        mut request: Request<kv::ExpireRequest>,
    ) -> Result<Response<kv::WriteResponse>, Status> {
        let kv::ExpireRequest { keyspace, expire } = std::mem::take(request.get_mut());
        let expire = Single::Expire(expire.unwrap_or_default());
        self.write(&keyspace, expire, &request).await
    }

    async fn change_fields(
        &self,
        mut request: Request<kv::ChangeFieldsRequest>,
    ) -> Result<Response<kv::WriteResponse>, Status> {
        let asked = std::mem::take(request.get_mut());
        let change = Single::ChangeFields(asked.change_fields.unwrap_or_default());
        self.write(&asked.keyspace, change, &request).await
    }

    async fn batch_get(
        &self,
        request: Request<kv::BatchGetRequest>,
    ) -> Result<Response<kv::BatchGetResponse>, Status> {
        let timeout = deadline::of_call(request.metadata(), DEADLINE_DEFAULT);
        let limit = size::of_call(request.metadata());
        let rights = rights(&request);
        let kv::BatchGetRequest {
            keyspace,
            keys,
            level,
            session,
        } = request.into_inner();
        let get = |key: &bytes::Bytes| {
            Single::Get(kv::Get {
                key: key.clone(),
                level,
                session: session.clone(),
                stamped: false,
                view: bytes::Bytes::new(),
                every_version: false,
            })
        };
        let singles = keys.iter().map(get).collect();
        let answers = self
            .singles(
                &keyspace,
                singles,
                CallContext {
                    rights: &rights,
                    timeout,
                },
            )
            .await
            .map_err(|failure| failure.to_status())?;
        let mut room = size::Room::new(limit, &keys);
        let outcomes = keys.into_iter().zip(answers).map(|(key, answer)| {
            let read = answer.and_then(|answer| match answer {
                Worded::Get(get) => room.take(get),
                Worded::Write(_) | Worded::Transact(_) | Worded::Validate(_) => {
                    Err(Failure::unexpected_answer())
                }
            });
            let outcome = match read {
                Ok(get) => kv::get_outcome::Outcome::Get(get),
                Err(failure) => kv::get_outcome::Outcome::Error(failure.into_wire()),
            };
            kv::GetOutcome {
                key,
                outcome: Some(outcome),
            }
        });
        let all = kv::BatchGetResponse {
            outcomes: outcomes.collect(),
            served_by: Some(self.calls.shared.served_by()),
            stamp_ms: self.calls.shared.clock.stamp_ms(),
        };
        size::answer(Ok(all), limit, size::none)
    }

    async fn batch_write(
        &self,
        request: Request<kv::BatchWriteRequest>,
    ) -> Result<Response<kv::BatchWriteResponse>, Status> {
        let timeout = deadline::of_call(request.metadata(), DEADLINE_DEFAULT);
        let limit = size::of_call(request.metadata());
        let rights = rights(&request);
        let kv::BatchWriteRequest { keyspace, writes } = request.into_inner();
        let singles: Vec<Single> = writes.into_iter().map(single_write).collect();
        let keys = singles.iter().map(|single| single.key().cloned());
        let keys: Vec<bytes::Bytes> = keys.map(Option::unwrap_or_default).collect();
        let answers = self
            .singles(
                &keyspace,
                singles,
                CallContext {
                    rights: &rights,
                    timeout,
                },
            )
            .await
            .map_err(|failure| failure.to_status())?;
        let outcomes = keys.into_iter().zip(answers).map(|(key, answer)| {
            let outcome = match answer {
                Ok(Worded::Write(write)) => kv::write_outcome::Outcome::Write(write),
                Ok(Worded::Get(_) | Worded::Transact(_) | Worded::Validate(_)) => {
                    kv::write_outcome::Outcome::Error(Failure::unexpected_answer().into_wire())
                }
                Err(failure) => kv::write_outcome::Outcome::Error(failure.into_wire()),
            };
            kv::WriteOutcome {
                key,
                outcome: Some(outcome),
            }
        });
        let all = kv::BatchWriteResponse {
            outcomes: outcomes.collect(),
            served_by: Some(self.calls.shared.served_by()),
            stamp_ms: self.calls.shared.clock.stamp_ms(),
        };
        size::answer(Ok(all), limit, |_| EffectOf::Unknown)
    }

    async fn scan(
        &self,
        request: Request<kv::ScanRequest>,
    ) -> Result<Response<kv::ScanResponse>, Status> {
        let timeout = deadline::of_call(request.metadata(), DEADLINE_DEFAULT);
        let limit = size::of_call(request.metadata());
        let rights = rights(&request);
        let kv::ScanRequest { keyspace, scan } = request.into_inner();
        self.admit().map_err(|failure| failure.to_status())?;
        let caller = Caller {
            within: None,
            form: Form::Unary,
            forward: false,
            limit,
        };
        let page = self.scan_page(
            &keyspace,
            &rights,
            scan.unwrap_or_default(),
            timeout,
            caller,
        );
        size::answer(page.await, limit, size::none)
    }

    async fn transact(
        &self,
        mut request: Request<kv::TransactRequest>,
    ) -> Result<Response<kv::TransactResponse>, Status> {
        let asked = std::mem::take(request.get_mut());
        let timeout = deadline::of_either(request.metadata(), asked.deadline_ms);
        let transact = asked.transact.unwrap_or_default();
        let by = CallContext {
            rights: &rights(&request),
            timeout,
        };
        let done = self.transact_once(&asked.keyspace, transact, by);
        let limit = size::of_call(request.metadata());
        size::answer(done.await, limit, size::of_transaction)
    }

    async fn view_open(
        &self,
        request: Request<kv::ViewOpenRequest>,
    ) -> Result<Response<kv::ViewOpenResponse>, Status> {
        let timeout = deadline::of_either(request.metadata(), request.get_ref().deadline_ms);
        let by = CallContext {
            rights: &rights(&request),
            timeout,
        };
        let opened = self.open_view(&request.get_ref().keyspace, by);
        opened
            .await
            .map(Response::new)
            .map_err(|failure| failure.to_status())
    }

    async fn view_close(
        &self,
        request: Request<kv::ViewCloseRequest>,
    ) -> Result<Response<kv::ViewCloseResponse>, Status> {
        let timeout = deadline::of_call(request.metadata(), DEADLINE_DEFAULT);
        let by = CallContext {
            rights: &rights(&request),
            timeout,
        };
        let closed = self.close_view(&request.get_ref().view, by).await;
        closed
            .map(|()| Response::new(kv::ViewCloseResponse {}))
            .map_err(|failure| failure.to_status())
    }

    async fn lease_acquire(
        &self,
        request: Request<kv::LeaseAcquireRequest>,
    ) -> Result<Response<kv::LeaseResponse>, Status> {
        let timeout = deadline::of_call(request.metadata(), DEADLINE_DEFAULT);
        let bearer = request.extensions().get::<Bearer>().cloned();
        let held = self.acquire(request.into_inner(), bearer, timeout).await;
        held.map(Response::new)
            .map_err(|failure| failure.to_status())
    }

    async fn lease_renew(
        &self,
        request: Request<kv::LeaseRenewRequest>,
    ) -> Result<Response<kv::LeaseResponse>, Status> {
        let timeout = deadline::of_call(request.metadata(), DEADLINE_DEFAULT);
        let held = {
            let rights = rights(&request);
            self.renew(
                request.into_inner(),
                CallContext {
                    rights: &rights,
                    timeout,
                },
            )
            .await
        };
        held.map(Response::new)
            .map_err(|failure| failure.to_status())
    }

    async fn lease_end(
        &self,
        request: Request<kv::LeaseEndRequest>,
    ) -> Result<Response<kv::LeaseEndResponse>, Status> {
        let timeout = deadline::of_call(request.metadata(), DEADLINE_DEFAULT);
        let ended = {
            let rights = rights(&request);
            self.end(
                request.into_inner(),
                CallContext {
                    rights: &rights,
                    timeout,
                },
            )
            .await
        };
        ended
            .map(Response::new)
            .map_err(|failure| failure.to_status())
    }

    async fn lease_get(
        &self,
        request: Request<kv::LeaseGetRequest>,
    ) -> Result<Response<kv::LeaseGetResponse>, Status> {
        let timeout = deadline::of_call(request.metadata(), DEADLINE_DEFAULT);
        let lease = {
            let rights = rights(&request);
            self.show(
                request.into_inner(),
                CallContext {
                    rights: &rights,
                    timeout,
                },
            )
            .await
        };
        lease
            .map(Response::new)
            .map_err(|failure| failure.to_status())
    }

    async fn operate(
        &self,
        request: Request<Streaming<kv::OperateRequest>>,
    ) -> Result<Response<Self::OperateStream>, Status> {
        self.admit().map_err(|failure| failure.to_status())?;
        Ok(Response::new(self.operate_on(request)))
    }

    async fn watch(
        &self,
        request: Request<kv::WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let bearer = request.extensions().get::<Bearer>().cloned();
        let stream = self.watch_on(request.into_inner(), bearer).await;
        stream
            .map(Response::new)
            .map_err(|failure| failure.to_status())
    }
}

fn single_write(write: kv::Write) -> Single {
    match write.write {
        Some(kv::write::Write::Put(put)) => Single::Put(put),
        Some(kv::write::Write::Delete(delete)) => Single::Delete(delete),
        None => Single::Unknown,
    }
}

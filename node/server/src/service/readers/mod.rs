//! The `Readers` service of `kv.v1`: parallel reads (scans of a keyspace that are split into parts,
//! which clients read concurrently), and invalidation of client caches.
//!
//! The service keeps no state per reader. A reader sends all its state with each call, so it can
//! call any node of its zone.
//!
//! See `docs/internals/parallel-reads-and-caches.md`. `read_point` fixes the point in time at which
//! all parts are read, `shard_page` reads one page of a part, `rate_limit` limits the load from
//! parallel reads, and `cache_invalidation` serves caches.

mod cache_invalidation;
mod call_context;
mod rate_limit;
mod read_point;
mod shard_page;

use std::sync::Arc;

use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::readers_server::Readers;
use tonic::{Request, Response, Status};

use super::{KvService, size_limit};
use call_context::ReadersCallContext;
use rate_limit::ParallelReadLimiter;

/// Implements the `Readers` service of `kv.v1`, which serves parallel scans of a keyspace and the
/// invalidation of client caches.
#[derive(Clone, Debug)]
pub struct ReadersService {
    kv: KvService,
    rate_limiter: Arc<ParallelReadLimiter>,
}

impl ReadersService {
    /// Creates the service. All parallel reads on this node together are limited to `bytes_per_s`.
    pub fn new(kv: KvService, bytes_per_s: u64) -> Self {
        let rate_limiter = Arc::new(ParallelReadLimiter::new(bytes_per_s));
        Self { kv, rate_limiter }
    }

    fn admit<T>(&self, request: Request<T>) -> Result<(ReadersCallContext, T), Status> {
        self.kv.admit().map_err(|error| error.to_status())?;
        Ok((
            ReadersCallContext::from_request(&request),
            request.into_inner(),
        ))
    }
}

#[tonic::async_trait]
impl Readers for ReadersService {
    async fn parts_open(
        &self,
        request: Request<kv::PartsOpenRequest>,
    ) -> Result<Response<kv::PartsOpenResponse>, Status> {
        let (caller, message) = self.admit(request)?;
        let opened = read_point::open(&self.kv, &caller, &message).await;
        size_limit::check_response(opened, caller.size_limit, size_limit::no_effect)
    }

    async fn parts_keep(
        &self,
        request: Request<kv::PartsKeepRequest>,
    ) -> Result<Response<kv::PartsKeepResponse>, Status> {
        let (caller, message) = self.admit(request)?;
        let renewed = read_point::renew(&self.kv, &caller, &message).await;
        size_limit::check_response(renewed, caller.size_limit, size_limit::no_effect)
    }

    async fn part_read(
        &self,
        request: Request<kv::PartReadRequest>,
    ) -> Result<Response<kv::PartReadResponse>, Status> {
        let (caller, message) = self.admit(request)?;
        let page = shard_page::read_page(&self.kv, &self.rate_limiter, &caller, &message).await;
        size_limit::check_response(page, caller.size_limit, size_limit::no_effect)
    }

    async fn touched(
        &self,
        request: Request<kv::TouchedRequest>,
    ) -> Result<Response<kv::TouchedResponse>, Status> {
        let (caller, message) = self.admit(request)?;
        let changed = cache_invalidation::poll_invalidations(&self.kv, &caller, &message).await;
        size_limit::check_response(changed, caller.size_limit, size_limit::no_effect)
    }
}

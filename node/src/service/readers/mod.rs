//! The service `Readers` of kv.v1: a keyspace in parts, and what a cache is to forget.
//!
//! What it is not: it remembers no reader. All that one has, it brings along with each call, to whichever node of its zone.
//!
//! Read `docs/internals/parallel-reads-and-caches.md`; then `moment` (what all parts are read of), `page`, `pace` (what readers may take), `touched`.

mod caller;
mod moment;
mod pace;
mod page;
mod touched;

use std::sync::Arc;

use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::readers_server::Readers;
use tonic::{Request, Response, Status};

use super::{KvService, size};
use caller::Caller;
use pace::Pace;

/// See the module.
#[derive(Clone, Debug)]
pub(crate) struct ReadersService {
    kv: KvService,
    pace: Arc<Pace>,
}

impl ReadersService {
    /// All readers of parts together take so much of this node at most.
    pub(crate) fn new(kv: KvService, bytes_per_s: u64) -> Self {
        let pace = Arc::new(Pace::new(bytes_per_s));
        Self { kv, pace }
    }

    fn admit<T>(&self, request: Request<T>) -> Result<(Caller, T), Status> {
        self.kv.admit().map_err(|failure| failure.to_status())?;
        Ok((Caller::of(&request), request.into_inner()))
    }
}

#[tonic::async_trait]
impl Readers for ReadersService {
    async fn parts_open(
        &self,
        request: Request<kv::PartsOpenRequest>,
    ) -> Result<Response<kv::PartsOpenResponse>, Status> {
        let (caller, asked) = self.admit(request)?;
        let opened = moment::open(&self.kv, &caller, &asked).await;
        size::answer(opened, caller.answer_bytes_max, size::none)
    }

    async fn parts_keep(
        &self,
        request: Request<kv::PartsKeepRequest>,
    ) -> Result<Response<kv::PartsKeepResponse>, Status> {
        let (caller, asked) = self.admit(request)?;
        let kept = moment::keep(&self.kv, &caller, &asked).await;
        size::answer(kept, caller.answer_bytes_max, size::none)
    }

    async fn part_read(
        &self,
        request: Request<kv::PartReadRequest>,
    ) -> Result<Response<kv::PartReadResponse>, Status> {
        let (caller, asked) = self.admit(request)?;
        let page = page::read(&self.kv, &self.pace, &caller, &asked).await;
        size::answer(page, caller.answer_bytes_max, size::none)
    }

    async fn touched(
        &self,
        request: Request<kv::TouchedRequest>,
    ) -> Result<Response<kv::TouchedResponse>, Status> {
        let (caller, asked) = self.admit(request)?;
        let touched = touched::tell(&self.kv, &caller, &asked).await;
        size::answer(touched, caller.answer_bytes_max, size::none)
    }
}

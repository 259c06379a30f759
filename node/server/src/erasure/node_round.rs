//! This node's part of one round of an erasure.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use meridian_core::Error;
use meridian_core::api::erasure::EraseRequest;
use meridian_core::api::mirror::MirrorRequest;
use meridian_core::api::request::{Response, ShardRequest};
use meridian_core::catalog::{Catalog, Keyspace, Mode};
use meridian_core::erasure::{
    ErasureStage, NodeSurvey, ShardSurvey, has_other_copies, is_stored_in, prefix_ranges,
    survey_logs, survey_shard,
};
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_core::limits::ERASURE_STALL_MS;
use meridian_core::store::keys::ShardPrefix;
use meridian_proto::peer::v1::EraseRoundRequest;
use meridian_storage::{Engine as _, StorageError};
use thiserror::Error;
use tokio::time::{sleep, timeout};

use super::keyspace_purge::RemovedKeyspaces;
use super::running_rounds::RoundStatus;
use super::{Eraser, PURGE_POLL_INTERVAL};
use crate::access::Authorized;
use crate::core_client::CoreCall;
use crate::limits::ERASURE_UNREACHABLE_TIMEOUT;
use crate::salvage;
use crate::support::task::read_blocking;
use crate::usage::RequestKind;

/// The shards that are processed at once, and the requests that each has in flight. More would delay clients.
const SHARDS_IN_FLIGHT: usize = 2;
const REQUESTS_IN_FLIGHT: usize = 4;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why a round has no survey.
#[derive(Debug, Error)]
enum RoundError {
    #[error(transparent)]
    Core(#[from] Error),
    #[error("cannot purge the store: {0}")]
    Purge(#[from] StorageError),
    #[error("invalid message between nodes: {0}")]
    Encoding(#[from] postcard::Error),
    #[error("it does not receive the cluster metadata")]
    StaleCatalog,
    #[error("it still has records of a keyspace that it no longer stores")]
    RemovalPending,
    #[error("cannot access the data directory: {0}")]
    DataDir(#[from] std::io::Error),
    #[error("its data directory has {0}, the store from before a salvage; delete that directory")]
    SalvagedStore(String),
}

pub(super) struct NodeRound {
    eraser: Arc<Eraser>,
    request: EraseRoundRequest,
    status: RoundStatus,
}

impl NodeRound {
    pub(super) const fn new(
        eraser: Arc<Eraser>,
        request: EraseRoundRequest,
        status: RoundStatus,
    ) -> Self {
        Self {
            eraser,
            request,
            status,
        }
    }

    /// Runs the round, and publishes its result.
    pub(super) async fn run(self) {
        let survey = self.execute().await;
        let survey = survey.and_then(|survey| Ok(postcard::to_stdvec(&survey)?));
        self.status.send_modify(|status| {
            status.has_ended = true;
            match survey {
                Ok(survey) => status.survey = Some(survey.into()),
                Err(error) => status.error = error.to_string(),
            }
        });
    }

    async fn execute(&self) -> Result<NodeSurvey, RoundError> {
        let stage = postcard::from_bytes(&self.request.stage)?;
        let catalog = self.await_catalog().await?;
        let lineage = KeyspaceId(self.request.lineage);
        let keyspace = catalog
            .open_keyspaces()
            .find(|found| found.lineage == lineage);
        let keyspace = keyspace.ok_or(Error::KeyspaceNotFound)?;

        if stage == ErasureStage::Files {
            self.purge(&catalog, keyspace).await?;
            return Ok(NodeSurvey::default());
        }
        Ok(self.survey(&catalog, keyspace, stage).await?)
    }

    async fn await_catalog(&self) -> Result<Arc<Catalog>, RoundError> {
        let mut catalogs = self.eraser.calls.cluster.watch_catalog();
        let current = catalogs.wait_for(|catalog| catalog.revision >= self.request.revision);
        match timeout(ERASURE_UNREACHABLE_TIMEOUT, current).await {
            Ok(Ok(catalog)) => Ok(Arc::clone(&catalog)),
            Ok(Err(_)) | Err(_) => Err(RoundError::StaleCatalog),
        }
    }

    async fn survey(
        &self,
        catalog: &Catalog,
        keyspace: &Keyspace,
        stage: ErasureStage,
    ) -> Result<NodeSurvey, Error> {
        let zone = self.eraser.calls.cluster.local.zone;
        let (store, copy) = (Arc::clone(&self.eraser.store), keyspace.clone());
        let logs = read_blocking(move || Ok(survey_logs(&*store.view()?, &copy, zone)));
        let mut survey = NodeSurvey {
            has_other_copies: has_other_copies(catalog, keyspace),
            logs: logs.await??,
            ..NodeSurvey::default()
        };

        let shards = stream::iter(0..keyspace.shards).map(|shard| {
            let (keyspace, shard) = (keyspace.id, ShardId(shard));
            self.clean_shard(ShardPrefix { keyspace, shard }, stage)
        });
        let mut shards = shards.buffer_unordered(SHARDS_IN_FLIGHT);
        while let Some((shard, found, barrier)) = shards.try_next().await? {
            let group = catalog.serving_group(keyspace.id, shard, zone);
            if let Some(log) = group.and_then(|group| survey.logs.get_mut(&group.id)) {
                log.barrier = barrier;
            }
            survey.shards.insert(shard, found);
        }

        if stage == ErasureStage::Keys && keyspace.policy.mode == Mode::Snapshot {
            self.refresh_mirrors(keyspace.id).await;
        }
        Ok(survey)
    }

    /// Surveys a shard, and removes its traces if this node leads it. Returns the index of a barrier, if it has
    /// committed one.
    async fn clean_shard(
        &self,
        shard: ShardPrefix,
        stage: ErasureStage,
    ) -> Result<(ShardId, ShardSurvey, Option<u64>), Error> {
        let (store, prefix) = (Arc::clone(&self.eraser.store), self.request.prefix.clone());
        let found = read_blocking(move || {
            Ok(survey_shard(
                &*store.uncached_view()?,
                shard,
                &prefix,
                stage,
            ))
        });
        let mut found = found.await??;

        let is_leader = self.leads(shard.keyspace, shard.shard);
        let requests = found.take_requests(shard, &self.request.prefix, stage, is_leader);
        let last_index = self
            .note_error(self.submit(shard.shard, requests).await)
            .flatten();
        let barrier = last_index.filter(|_| found.is_clean());
        Ok((shard.shard, found, barrier))
    }

    /// Returns the log index of the last request.
    async fn submit(
        &self,
        shard: ShardId,
        requests: Vec<EraseRequest>,
    ) -> Result<Option<u64>, Error> {
        let (mut requests, mut last_index) = (requests.into_iter().peekable(), None);
        while requests.peek().is_some() {
            let calls = requests.by_ref().take(REQUESTS_IN_FLIGHT);
            let calls = calls.map(|request| call(shard, ShardRequest::Erase(Box::new(request))));
            for response in self
                .eraser
                .calls
                .call_all(calls.collect(), REQUEST_TIMEOUT)
                .await
            {
                if let Response::Erased(index) = response? {
                    last_index = Some(index);
                }
            }
        }
        Ok(last_index)
    }

    /// Mirrors would otherwise keep the keys until their next scheduled snapshot.
    async fn refresh_mirrors(&self, keyspace: KeyspaceId) {
        if self.leads(keyspace, ShardId(0)) {
            let request = MirrorRequest::CutNow;
            let cut = call(ShardId(0), ShardRequest::Mirrors { keyspace, request });
            self.note_error(self.eraser.calls.call(cut, REQUEST_TIMEOUT).await);
        }
    }

    fn leads(&self, keyspace: KeyspaceId, shard: ShardId) -> bool {
        let cluster = &self.eraser.calls.cluster;
        cluster.leader_of(keyspace, shard) == Some(cluster.local.id)
    }

    /// The next round repeats a failed request. The coordinator reports the error if the erasure stalls.
    fn note_error<T>(&self, result: Result<T, Error>) -> Option<T> {
        let note = |error: Error| {
            self.status
                .send_modify(|status| status.error = error.to_string());
        };
        result.map_err(note).ok()
    }

    async fn purge(&self, catalog: &Catalog, keyspace: &Keyspace) -> Result<(), RoundError> {
        let (calls, prefix) = (&self.eraser.calls, &self.request.prefix);
        calls.usage.forget_keys(keyspace, prefix);
        let mut ranges = Vec::new();
        if is_stored_in(catalog, keyspace.id, calls.cluster.local.zone) {
            calls
                .status
                .scrub
                .forget_keys(prefix, calls.cluster.clock.now().wall_ms)
                .await?;
            ranges = prefix_ranges(keyspace, prefix);
        }

        // The keys may also have been in an earlier copy of the keyspace.
        let removed = self.await_removals().await?;
        let report = |awaits_views| {
            self.status
                .send_modify(|status| status.awaits_views = awaits_views);
        };
        removed.purge_with(&self.eraser, ranges, report).await?;

        let original = salvage::find_original(&self.eraser.data_dir)?;
        original.map_or(Ok(()), |name| Err(RoundError::SalvagedStore(name)))
    }

    async fn await_removals(&self) -> Result<RemovedKeyspaces, RoundError> {
        let deadline = Instant::now() + Duration::from_millis(ERASURE_STALL_MS);
        while Instant::now() < deadline {
            let removed = RemovedKeyspaces::find(&self.eraser).await?;
            if !removed.are_pending {
                return Ok(removed);
            }
            sleep(PURGE_POLL_INTERVAL).await;
        }
        Err(RoundError::RemovalPending)
    }
}

fn call(shard: ShardId, request: ShardRequest) -> CoreCall {
    CoreCall {
        kind: RequestKind::Probe,
        keyspace: request.keyspace(),
        shard,
        request: request.into(),
        authorized: Authorized::internal(),
    }
}

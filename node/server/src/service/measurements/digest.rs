//! Computes a digest (a hash) of the data that this zone stores for a keyspace.
//!
//! In a `sync` keyspace, whose Raft groups span zones, this zone's own replicas are read, once they
//! have all writes that were acknowledged before the call. A leader in another zone would return
//! the digest of its own copy instead.

use std::collections::BTreeMap;
use std::time::Instant;

use bytes::Bytes;
use meridian_causal::VersionVector;
use meridian_core::Error;
use meridian_core::api::read_levels::{AnnotatedRead, OnReplicaBehind, ShardSession};
use meridian_core::api::request::{Query, Read, ReadLevel, ReadResult, Response, ShardDigest};
use meridian_core::catalog::Mode;
use meridian_core::ids::ShardId;
use meridian_proto::admin::v1 as pb;

use super::{AdminCtx, AdminService, MeasuredKeyspace, unexpected_response};
use crate::api_error::ApiError;
use crate::core_client::CoreCall;
use crate::limits::DEADLINE_MAX;
use crate::usage::RequestKind;

impl AdminService {
    pub(in crate::service) async fn digest_rows(
        &self,
        name: &str,
        ctx: AdminCtx,
    ) -> Result<Vec<pb::DigestRow>, ApiError> {
        self.measure_keyspaces(name, ctx, |target| self.keyspace_digest(target))
            .await
    }

    async fn keyspace_digest(
        &self,
        mut target: MeasuredKeyspace,
    ) -> Result<Vec<pb::DigestRow>, Error> {
        let cluster = &self.calls.cluster;
        if !target.policy.zones.contains(&cluster.local.zone) {
            return Ok(Vec::new());
        }

        let total = self.hash_pages(&mut target).await?;
        Ok(vec![pb::DigestRow {
            zone: cluster.local.zone_name.clone(),
            keyspace: target.name.clone(),
            keys: total.keys,
            conflicts: total.conflicts,
            digest: format!("{:032x}", total.sum),
        }])
    }

    /// Hashes one page of each shard at a time, so that the work ends soon after the call's deadline.
    async fn hash_pages(&self, target: &mut MeasuredKeyspace) -> Result<ShardDigest, Error> {
        let deadline = Instant::now() + target.timeout;
        let mut cursors: BTreeMap<ShardId, Bytes> =
            target.shards().map(|shard| (shard, Bytes::new())).collect();
        let mut total = ShardDigest::default();

        while !cursors.is_empty() {
            target.timeout = deadline
                .saturating_duration_since(Instant::now())
                .min(DEADLINE_MAX);
            // A mirror keeps a generation only briefly, so each round selects the current one.
            let reads = match target.policy.mode {
                Mode::Async | Mode::Snapshot => self.zone_digest_reads(target).await?,
                Mode::Sync => self.replica_digest_reads(target).await?,
            };
            let pages = target.shards().zip(reads).filter_map(|(shard, mut read)| {
                let from = cursors.get(&shard)?.clone();
                read.query = Query::DigestPage { shard, from };
                Some((shard, read))
            });

            let results = self.read_shards(target, pages.collect()).await?;
            for (shard, result) in std::mem::take(&mut cursors).into_keys().zip(results) {
                let result = self.require_local_zone(result)?;
                let (ReadResult::Digest(digest) | ReadResult::DigestPage(digest, _)) = result
                else {
                    return Err(unexpected_response());
                };
                total = total.add(digest);
                if let ReadResult::DigestPage(_, Some(next)) = result {
                    cursors.insert(shard, next);
                }
            }
        }
        Ok(total)
    }

    /// Builds the reads that hash each shard of an `async` or `snapshot` keyspace. They go to this
    /// zone's shard leaders, or to the current snapshot if this zone has only a mirror.
    async fn zone_digest_reads(&self, target: &MeasuredKeyspace) -> Result<Vec<Read>, Error> {
        let keyspace = target.catalog.keyspaces.get(&target.id);
        let keyspace = keyspace.ok_or(Error::KeyspaceNotFound)?;
        let mirror = self
            .calls
            .visible_generation(keyspace, target.timeout)
            .await?;
        let level = mirror.map_or(ReadLevel::Linearizable, |stamp| ReadLevel::Mirror {
            generation: stamp.generation,
        });
        let read = |shard| digest_read(target, shard, level, None);
        Ok(target.shards().map(read).collect())
    }

    /// Builds the reads that hash this zone's replicas of a `sync` keyspace. Each read waits until
    /// the replica has all writes that its leader has now.
    async fn replica_digest_reads(&self, target: &MeasuredKeyspace) -> Result<Vec<Read>, Error> {
        let empty_read = |shard| Read {
            keyspace: target.id,
            level: ReadLevel::Linearizable,
            query: Query::Leases {
                shard,
                names: Vec::new(),
            },
            session: Some(Box::default()),
        };
        let probes = target
            .shards()
            .map(|shard| (shard, empty_read(shard)))
            .collect();
        let results = self.read_shards(target, probes).await?.into_iter();
        let read = |(shard, result)| {
            let ReadResult::Annotated(annotated) = result else {
                return Err(unexpected_response());
            };
            let session = session_waiting_for(annotated.seen);
            Ok(digest_read(
                target,
                shard,
                ReadLevel::Eventual,
                Some(session),
            ))
        };
        target.shards().zip(results).map(read).collect()
    }

    /// Executes the reads, and returns their results in order.
    async fn read_shards(
        &self,
        target: &MeasuredKeyspace,
        reads: Vec<(ShardId, Read)>,
    ) -> Result<Vec<ReadResult>, Error> {
        let requests = reads.into_iter().map(|(shard, read)| CoreCall {
            kind: RequestKind::Digest,
            keyspace: target.id,
            shard,
            request: read.into(),
            authorized: target.authorized,
        });
        let results = self
            .calls
            .call_all(requests.collect(), target.timeout)
            .await;
        let results = results.into_iter().map(|result| {
            let Response::Read(result) = result? else {
                return Err(unexpected_response());
            };
            Ok(result.without_mirror_stamp())
        });
        results.collect()
    }

    /// Unwraps a read result. Fails if a replica in another zone served it.
    fn require_local_zone(&self, result: ReadResult) -> Result<ReadResult, Error> {
        let ReadResult::Annotated(annotated) = result else {
            return Ok(result);
        };
        let AnnotatedRead {
            result,
            served_by: server,
            ..
        } = *annotated;
        let catalog = self.calls.cluster.catalog();
        let is_local = catalog
            .nodes
            .get(&server)
            .is_some_and(|node| node.zone == self.calls.cluster.local.zone);
        if is_local {
            Ok(result)
        } else {
            Err(Error::NoQuorum)
        }
    }
}

fn digest_read(
    target: &MeasuredKeyspace,
    shard: ShardId,
    level: ReadLevel,
    session: Option<ShardSession>,
) -> Read {
    Read {
        keyspace: target.id,
        level,
        query: Query::Digest { shard },
        session: session.map(Box::new),
    }
}

/// Returns a session that makes the read wait until the replica has all writes in `after`.
fn session_waiting_for(after: VersionVector) -> ShardSession {
    ShardSession {
        after,
        on_behind: OnReplicaBehind::Wait,
    }
}

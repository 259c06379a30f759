//! Computes a digest (a hash) of the data that this zone stores for a keyspace.
//!
//! If the keyspace's groups span zones, this zone's own replicas are read, once they have all
//! writes that were acknowledged before the call. A leader in another zone would return the digest
//! of its own copy instead.

use meridian_causal::VersionVector;
use meridian_core::Error;
use meridian_core::api::levels::{OnBehind, Session, Shown};
use meridian_core::api::request::{Answer, Query, Read, ReadLevel, Request, Response, ShardDigest};
use meridian_core::catalog::Mode;
use meridian_core::ids::ShardId;
use meridian_proto::admin::v1 as pb;

use super::{AdminService, By, Subject, odd};
use crate::calls::Ask;
use crate::convert::Failure;
use crate::cores::Kind;

impl AdminService {
    pub(in crate::service) async fn digest_rows(
        &self,
        name: &str,
        by: By,
    ) -> Result<Vec<pb::DigestRow>, Failure> {
        self.each(name, by, |subject| self.digest_of(subject)).await
    }

    async fn digest_of(&self, subject: Subject) -> Result<Vec<pb::DigestRow>, Error> {
        let shared = &self.calls.shared;
        if !subject.policy.zones.contains(&shared.zone) {
            return Ok(Vec::new());
        }
        let reads = match subject.policy.mode {
            Mode::Async | Mode::Snapshot => self.reads_of_zone(&subject).await?,
            Mode::Sync => self.reads_of_replicas(&subject).await?,
        };
        let mut total = ShardDigest::default();
        for answer in self.read(&subject, reads).await? {
            let answer = self.of_this_zone(answer)?;
            let Answer::Digest(digest) = answer else {
                return Err(odd());
            };
            total = total.add(digest);
        }
        Ok(vec![pb::DigestRow {
            zone: shared.zone_name.clone(),
            keyspace: subject.name.clone(),
            keys: total.keys,
            conflicts: total.conflicts,
            digest: format!("{:032x}", total.sum),
        }])
    }

    /// Builds the digest reads for the zone's leaders, or for the current generation if the zone
    /// has a mirror.
    async fn reads_of_zone(&self, subject: &Subject) -> Result<Vec<Read>, Error> {
        let keyspace = subject.catalog.keyspaces.get(&subject.id);
        let keyspace = keyspace.ok_or(Error::KeyspaceNotFound)?;
        let shown = self.calls.mirror_shown(keyspace, subject.timeout).await?;
        let level = shown.map_or(ReadLevel::Linearizable, |stamp| ReadLevel::Mirror {
            generation: stamp.generation,
        });
        let read = |shard| digest(subject, shard, level, None);
        Ok(subject.shards().map(read).collect())
    }

    /// Builds the digest reads for this zone's replicas of a `sync` keyspace. Each read waits until
    /// the replica has all writes that its leader has now.
    async fn reads_of_replicas(&self, subject: &Subject) -> Result<Vec<Read>, Error> {
        let nothing = |shard| Read {
            keyspace: subject.id,
            level: ReadLevel::Linearizable,
            query: Query::Leases {
                shard,
                names: Vec::new(),
            },
            session: Some(Box::default()),
        };
        let asked = subject.shards().map(nothing).collect();
        let answers = self.read(subject, asked).await?.into_iter();
        let read = |(shard, answer)| {
            let Answer::Shown(shown) = answer else {
                return Err(odd());
            };
            let session = having(shown.seen);
            Ok(digest(subject, shard, ReadLevel::Eventual, Some(session)))
        };
        subject.shards().zip(answers).map(read).collect()
    }

    /// Executes one read per shard, and returns the results in shard order.
    async fn read(&self, subject: &Subject, reads: Vec<Read>) -> Result<Vec<Answer>, Error> {
        let asks = subject.shards().zip(reads).map(|(shard, read)| Ask {
            kind: Kind::Digest,
            keyspace: subject.id,
            shard,
            request: Request::Read(read),
            verdict: subject.verdict,
        });
        let answers = self.calls.ask(asks.collect(), subject.timeout).await;
        let answers = answers.into_iter().map(|answer| {
            let Response::Read(answer) = answer? else {
                return Err(odd());
            };
            Ok(answer.unwrapped())
        });
        answers.collect()
    }

    /// Unwraps a read result. Fails if a replica in another zone served it.
    fn of_this_zone(&self, answer: Answer) -> Result<Answer, Error> {
        let Answer::Shown(shown) = answer else {
            return Ok(answer);
        };
        let Shown { answer, by, .. } = *shown;
        let catalog = self.calls.shared.catalog();
        let is_near = catalog
            .nodes
            .get(&by)
            .is_some_and(|node| node.zone == self.calls.shared.zone);
        if is_near {
            Ok(answer)
        } else {
            Err(Error::NoQuorum)
        }
    }
}

fn digest(subject: &Subject, shard: ShardId, level: ReadLevel, session: Option<Session>) -> Read {
    Read {
        keyspace: subject.id,
        level,
        query: Query::Digest { shard },
        session: session.map(Box::new),
    }
}

/// Returns a session that makes a read wait until the replica has all writes in `after`.
fn having(after: VersionVector) -> Session {
    Session {
        after,
        behind: OnBehind::Wait,
    }
}

//! Counts the keys of a keyspace in this zone by summing the counts of its shards, without a scan.

use bytes::Bytes;
use meridian_core::api::count::{Count, Counted};
use meridian_core::api::request::{Answer, Query, Read, ReadLevel, Request, Response};
use meridian_core::catalog::conflicts::Conflicts;
use meridian_core::catalog::level::Level;
use meridian_core::catalog::users::Right;
use meridian_core::ids::ShardId;

use super::CallContext;
use super::KvService;
use crate::access::What;
use crate::calls::Ask;
use crate::convert::Failure;
use crate::convert::scope::Scope;
use crate::cores::Kind;

impl KvService {
    /// Returns the number of keys that are visible to reads, or `None` if only a scan can determine
    /// it.
    pub(crate) async fn count_keys(
        &self,
        keyspace: &str,
        by: CallContext<'_>,
    ) -> Result<Option<u64>, Failure> {
        self.count(keyspace, Counted::Keys, ReadLevel::Linearizable, by)
            .await
    }

    /// Returns the number of key expiry times (TTLs), or `None` if only a scan can determine it.
    /// Counting them takes many pages, so this reads from the nearest replica.
    pub(crate) async fn count_ends(
        &self,
        keyspace: &str,
        by: CallContext<'_>,
    ) -> Result<Option<u64>, Failure> {
        let ends = |_| Counted::Ends { from: Bytes::new() };
        self.count(keyspace, ends, ReadLevel::Eventual, by).await
    }

    async fn count(
        &self,
        name: &str,
        first: fn(Conflicts) -> Counted,
        level: ReadLevel,
        CallContext { rights, timeout }: CallContext<'_>,
    ) -> Result<Option<u64>, Failure> {
        self.admit()?;
        let (shared, catalog) = (&self.calls.shared, self.calls.shared.catalog());
        let scope = Scope::find(&catalog, name, shared.zone, shared.clock.times())?;
        let verdict = rights.judge(Right::Read, What::Keyspace(scope.keyspace))?;
        if catalog.level < Level::SURVEYS || self.mirrors(name) {
            return Ok(None);
        }
        let keyspace = scope.keyspace.id;
        let ask = |shard, of| {
            let query = Query::Count { shard, of };
            let request = Request::Read(Read {
                keyspace,
                level,
                query,
                session: None,
            });
            Ask {
                kind: Kind::Admin,
                keyspace,
                shard,
                request,
                verdict,
            }
        };
        let shards = (0..scope.keyspace.shards).map(ShardId);
        let mut asks: Vec<Ask> = shards
            .map(|shard| ask(shard, first(scope.shows())))
            .collect();
        let mut sum = 0;
        while !asks.is_empty() {
            let shards: Vec<ShardId> = asks.iter().map(|ask| ask.shard).collect();
            let answers = self.calls.ask(std::mem::take(&mut asks), timeout).await;
            for (shard, answer) in shards.into_iter().zip(answers) {
                sum += match count_of(answer.map_err(|error| Failure::named(error, &catalog))?)? {
                    Count::All(count) => count,
                    Count::Page(count, from) => {
                        asks.push(ask(shard, Counted::Ends { from }));
                        count
                    }
                    Count::Doubtful => return Ok(None),
                };
            }
        }
        Ok(Some(sum))
    }
}

fn count_of(response: Response) -> Result<Count, Failure> {
    let Response::Read(Answer::Count(count)) = response else {
        return Err(Failure::unexpected_answer());
    };
    Ok(count)
}

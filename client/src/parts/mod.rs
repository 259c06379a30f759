//! A keyspace in parts, which many threads, processes or machines read side by side.
//!
//! **Invariants.** Every key of the range is in exactly one part. A page is of the point in time at which the parts were made, or says that
//! it is not.
//!
//! **What this is not.** A scan: there is no order over parts, and no context to write with.
//!
//! **What to read.** `docs/internals/parallel-reads-and-caches.md`; `part` (what travels), `rows` (reading one), `split` (several for each shard).

mod part;
mod rows;
mod split;

use meridian_proto::kv::v1 as wire;
use wire::readers_client::ReadersClient;

use crate::client::Client;
use crate::error::Error;
use crate::keyspace::Keyspace;
use crate::task::Task;
use crate::transaction::{KeyRange, close_view};
use crate::unary::{self, Attempt};

pub use part::{Moment, Part};
pub use rows::{PartRows, RowPage};

/// More parts of one shard would only wait for its node.
const PER_SHARD_MAX: u32 = 1024;

/// Which parts are wanted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartsQuery {
    /// Which keys.
    pub range: KeyRange,
    /// So many for each shard at most; 0 as 1. For more than one, the keys of one shard are read to find where they end.
    pub per_shard: u32,
    /// Whether they are of one point in time.
    pub moment: Moment,
}

/// The parts of a keyspace. Their point in time is kept while this lives or a part is read, and for 20 s after.
pub struct Parts {
    client: Client,
    moment: wire::Moment,
    all: Vec<Part>,
    _keeper: Task,
}

impl Keyspace {
    /// The keyspace in parts, for [`Client::read_part`]: all of one point in time, each at a node of this zone that holds it.
    pub async fn parts(&self, query: &PartsQuery) -> Result<Parts, Error> {
        if query.per_shard > PER_SHARD_MAX {
            let message = format!(
                "per_shard is {}, but a parallel read can split each shard into at most {PER_SHARD_MAX} parts",
                query.per_shard
            );
            return Err(Error::invalid(message));
        }
        let client = self.client().clone();
        let opened = match open(&client, query.moment == Moment::Any).await {
            Err(error) if query.moment == Moment::Preferred && error.may_pass() => {
                open(&client, true).await
            }
            opened => opened,
        }?;
        let moment = opened.moment.ok_or_else(|| {
            Error::bad_answer(
                "invalid response from the node: the parallel read has no snapshot description",
            )
        })?;
        let request = wire::PartReadRequest {
            keyspace: client.keyspace_name().to_owned(),
            moment: Some(moment.clone()),
            prefix: query.range.prefix.clone(),
            from: query.range.from.clone(),
            to: query.range.to.clone(),
            ..wire::PartReadRequest::default()
        };
        let keeper = Task::spawn(rows::keep(client.clone(), request.clone()));
        let shards = (0..).zip(opened.nodes);
        let shards = shards.map(|place| Part::new(&request, place, query.moment));
        let all = split::each(&client, shards.collect(), query.per_shard).await?;
        Ok(Parts {
            client,
            moment,
            all,
            _keeper: keeper,
        })
    }
}

impl Parts {
    /// All of them.
    pub fn all(&self) -> &[Part] {
        &self.all
    }

    /// Their point in time, in milliseconds since 1970; `None`: they have none.
    pub fn time_ms(&self) -> Option<u64> {
        Some(self.moment.time_ms).filter(|time_ms| *time_ms > 0)
    }

    /// Nobody reads them any more: nodes need not keep what has changed since.
    pub async fn close(self) -> Result<(), Error> {
        let view = self.moment.view;
        if view.is_empty() {
            return Ok(());
        }
        close_view(self.client.inner(), view).await
    }
}

async fn open(client: &Client, any_time: bool) -> Result<wire::PartsOpenResponse, Error> {
    let call = |attempt: Attempt| async move {
        let keyspace = client.keyspace_name().to_owned();
        let request = attempt.request(wire::PartsOpenRequest { keyspace, any_time });
        ReadersClient::new(attempt.channel)
            .parts_open(request)
            .await
    };
    unary::until_answered(client.inner(), "", call).await
}
